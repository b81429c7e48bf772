"""What a speaker assumes about speakers that are no members."""

from ipaddress import ip_address

from memberlist import effects
from memberlist.effects import Member, State
from speaker.decide.promises import KUBERNETES_NOTICES_S, PATIENCE_S
from speaker.gossip.member_view import MemberView
from speaker.gossip.outsiders import Outsiders


def outsiders_of(members, ready):
    view = MemberView("a")
    for name in members:
        view.handle(effects.Joined(Member(name, ip_address("192.0.2.1"), 7946, b"", State.ALIVE, 0)), 0)
    return Outsiders(view, lambda: ready)


def test_a_lost_speaker_may_advertise_for_the_length_of_a_pause():
    outsiders = outsiders_of(["c"], {"b", "c"})
    outsiders.lost("b", suspected_at=10)
    assert outsiders.update(10.5)
    assert (outsiders.may_advertise, outsiders.wake_at) == ({"b"}, 10 + PATIENCE_S)
    assert outsiders.update(outsiders.wake_at)
    assert not outsiders.may_advertise


def test_the_last_peer_counts_as_firewalled_once_kubernetes_could_have_noticed_its_death():
    outsiders = outsiders_of([], {"b"})
    outsiders.lost("b", suspected_at=10)
    outsiders.update(20)
    assert (outsiders.may_advertise, outsiders.wake_at) == (set(), 10 + KUBERNETES_NOTICES_S)
    outsiders.update(outsiders.wake_at)
    assert outsiders.may_advertise == {"b"}


def test_ready_speakers_that_were_never_joined_count_as_firewalled():
    outsiders = outsiders_of([], {"b", "c"})
    outsiders.update(0)
    assert outsiders.may_advertise == {"b", "c"}


def test_a_speaker_counts_as_stopped_only_if_its_pod_was_ready_at_its_loss():
    ready = {"b"}
    outsiders = outsiders_of([], ready)
    outsiders.lost("b", suspected_at=0)
    outsiders.lost("crashed", suspected_at=0)
    outsiders.update(5)
    assert outsiders.stopped == 0
    ready.clear()
    assert outsiders.update(6)
    assert (outsiders.stopped, outsiders.may_advertise) == (1, set())
