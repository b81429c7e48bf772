"""The rules of the vote on a dead host, seen from one speaker.

tests/simulation/memberlist/test_fast_failover.py runs many together.
"""

from __future__ import annotations

from ipaddress import ip_address

import msgspec
import pytest

from memberlist.effects import Cause, Endpoint, Joined, Left, Member, Refuted, Suspected, Updated
from memberlist.messages import State
from speaker.decide.peer_table import Host, PeerTable
from speaker.fast_failover.quorum import Mark, Quorum
from speaker.gossip import member_events
from speaker.gossip.hosts.host_watch import FRESH_S, LINGER_S, PROBES_MAX, TURN_S, HostWatch, ProbeHost, SendToMembers
from speaker.gossip.messages import HostState, Vote
from speaker.gossip_decoder import decode


def member(name: str) -> Member:
    return Member(name, ip_address(f"192.0.2.{name[1:]}"), 7946, b"", State.ALIVE, 1)


class Speaker:
    def __init__(self, me: str = "n1", size: int = 3, *, listed: bool = True, patient: bool = False) -> None:
        names = [f"n{number}" for number in range(1, size + 1)]
        self.hosts = HostWatch(PeerTable(me))
        self.quorum = Quorum(self.hosts, lambda: names if listed else None, lambda: patient)
        self.probes: dict[str, ProbeHost] = {}
        for name in set(names) - {me}:
            self.handle(Joined(member(name)))

    def handle(self, event, now: float = 0) -> None:
        member_events.record(event, self.hosts.peers, now)
        self.hosts.handle(event, now)

    def probe(self, now: float) -> dict[str, ProbeHost]:
        self.probes |= {one.target.name: one for one in self.hosts.tick(now) if isinstance(one, ProbeHost)}
        return self.probes

    def probed(self, node: str, host: HostState, now: float, extra_s: float = 0) -> None:
        self.hosts.probed(self.probe(now).pop(node), host, now, extra_s=extra_s)


def lose(one: Speaker, node: str, host: HostState = HostState.SILENT, now: float = 0) -> None:
    one.handle(Left(member(node), Cause.FAILED, "n1"), now)
    one.probed(node, host, now)


def hear(one: Speaker, *votes: Vote, now: float = 0) -> None:
    for vote in votes:
        one.quorum.receive(decode(msgspec.json.encode(vote)), now)


def marks(one: Speaker, now: float = 0) -> list[tuple[str, int]]:
    return [(effect.node, effect.attempt) for effect in one.quorum.tick(now) if isinstance(effect, Mark)]


def test_a_suspect_is_probed_at_once_but_marked_only_after_it_is_declared_dead() -> None:
    one = Speaker()
    one.handle(Suspected(member("n3"), "n2"))
    assert one.probe(0) == {"n3": ProbeHost(member("n3"), controls=(member("n2"),))}
    one.probed("n3", HostState.SILENT, 0.3)
    hear(one, Vote("n2", "n3", HostState.SILENT), now=0.3)
    assert not one.quorum.tick(0.3)
    one.handle(Left(member("n3"), Cause.FAILED, "n2"), 0.4)
    assert marks(one, 0.4) == [("n3", 1)]


def test_a_vote_has_the_form_that_the_previous_release_reads() -> None:
    one = Speaker()
    lose(one, "n3", HostState.UNCONFIRMED)
    payload = b'{"kind":"lb.metallb-py.io/host-vote/v1","voter":"n1","node":"n3","host":"unknown"}'
    assert one.quorum.tick(0) == [SendToMembers((Endpoint.of("192.0.2.2", 7946),), payload)]


def test_with_patience_a_host_without_a_speaker_may_pause() -> None:
    one = Speaker(patient=True)
    one.handle(Left(member("n3"), Cause.LEFT, "n3"))
    found = []
    for now in (0, 1, 2, 3):
        one.probed("n3", HostState.SILENT, now)
        hear(one, Vote("n2", "n3", HostState.SILENT), now=now)
        found.append(bool(marks(one, now)))
    assert found == [False, False, False, True]


def test_the_survivor_of_two_nodes_finds_the_other_silent_and_watches_it_while_it_is_needed() -> None:
    one = Speaker(size=2)
    lose(one, "n2", HostState.UNCONFIRMED)
    assert (one.hosts.peers["n2"].silent_at, one.hosts.peers.is_alone()) == (0, True)
    one.hosts.keep({"n2"}, 1)
    one.probe(5 * LINGER_S)
    one.hosts.keep((), 5.5 * LINGER_S)
    one.probe(6 * LINGER_S)
    assert one.hosts.peers.with_host(Host.SILENT)
    one.probe(6.5 * LINGER_S)
    assert not one.hosts.peers.with_host(Host.SILENT)


@pytest.mark.parametrize(
    ("own", "others", "confirmed"),
    [
        ("silent", "silent silent", True),
        ("silent", "silent silent unknown", True),
        ("silent", "silent", False),
        ("silent", "silent unknown unknown", False),
        ("silent", "silent silent alive", False),
        ("alive", "silent silent silent", False),
        ("unknown", "silent silent silent", False),
    ],
)
def test_quorum_needs_majority_own_vote_and_no_veto(own: str, others: str, *, confirmed: bool) -> None:
    one = Speaker(size=5)
    lose(one, "n5", HostState(own))
    hear(one, *(Vote(f"n{number}", "n5", HostState(found)) for number, found in enumerate(others.split(), start=2)))
    assert bool(marks(one)) is confirmed


def test_repeated_expired_and_foreign_votes_do_not_count() -> None:
    one, now = Speaker(size=5), FRESH_S + 0.1
    hear(one, Vote("n3", "n5", HostState.SILENT))
    lose(one, "n5", now=now)
    hear(one, *(Vote(voter, "n5", HostState.SILENT) for voter in ("n2", "n2", "n1", "n5", "n9")), now=now)
    assert not marks(one, now)
    hear(one, Vote("n4", "n5", HostState.SILENT), now=now)
    assert marks(one, now)


def test_nothing_is_marked_before_the_speaker_pods_are_listed() -> None:
    one = Speaker(listed=False)
    lose(one, "n3")
    hear(one, Vote("n2", "n3", HostState.SILENT))
    assert not marks(one)


def test_a_failed_attempt_is_repeated_and_a_complete_one_is_not() -> None:
    one = Speaker()
    lose(one, "n3")
    hear(one, Vote("n2", "n3", HostState.SILENT))
    assert marks(one) == [("n3", 1)]
    assert one.quorum.wake_at() != 0, "it would spin while the attempt runs"
    assert not marks(one)
    one.quorum.marked(0, complete=False)
    assert marks(one) == [("n3", 2)]
    one.quorum.marked(0, complete=True)
    assert not marks(one, TURN_S)


@pytest.mark.parametrize("handled", [False, True])
def test_the_second_coordinator_steps_in_unless_the_first_has_handled_it(*, handled: bool) -> None:
    one = Speaker("n2")
    lose(one, "n3")
    hear(one, Vote("n1", "n3", HostState.SILENT, handled))
    assert not marks(one)
    assert bool(marks(one, TURN_S)) is not handled


def test_probe_before_refutation_is_discarded() -> None:
    one = Speaker()
    one.handle(Suspected(member("n3"), "n2"), 0)
    one.probe(0)
    one.handle(Refuted(member("n3")), 0)
    lose(one, "n3")
    hear(one, Vote("n2", "n3", HostState.SILENT))
    assert not marks(one)


@pytest.mark.parametrize(("extra_s", "counts"), [(0, False), (FRESH_S, True)])
def test_a_long_probe_counts_if_the_host_was_slow_but_not_if_the_speaker_was(extra_s: float, *, counts: bool) -> None:
    one, now = Speaker(), FRESH_S + 0.3
    one.handle(Left(member("n3"), Cause.FAILED, "n1"), 0)
    one.probe(0)
    one.probed("n3", HostState.SILENT, now, extra_s=extra_s)
    hear(one, Vote("n2", "n3", HostState.SILENT), now=now)
    assert bool(marks(one, now)) is counts


def test_probes_are_bounded_and_no_timer_runs_outside_an_incident() -> None:
    one = Speaker(size=100)
    one.handle(Updated(member("n2")), 0)
    assert not one.probe(0)
    assert one.hosts.wake_at() is None
    for number in range(50, 100):
        one.handle(Left(member(f"n{number}"), Cause.FAILED, "n1"), 0)
    assert len(one.probe(0)) == PROBES_MAX
    assert not one.hosts.tick(LINGER_S)
    assert one.hosts.wake_at() is None
