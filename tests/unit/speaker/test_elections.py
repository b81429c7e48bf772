"""The index of a shared IP's elections gives the verdict that all of them would."""

from hypothesis import given
from hypothesis import strategies as st

from speaker.admission.elections import Elections
from speaker.decide.admission import Facts, admit
from speaker.decide.plan import Announce, Decision
from speaker.decide.reason import Reason
from tests.support.builders_speaker import VIP, a_world

OUTCOMES = [
    (None, Reason.NO_READY_ENDPOINT, ()),
    (None, Reason.SHARERS_DISAGREE, ()),
    (None, Reason.LOST_ELECTION, ("a",)),
    (Announce((VIP,), frozenset({"eth0"}), on_every_interface=False), Reason.WON_ELECTION, ("a",)),
    (Announce((VIP,), frozenset({"eth1"}), on_every_interface=False), Reason.WON_ELECTION, ("a",)),
]
IN_OUTAGE = Facts(answering=True, outage_grace_until=1.0)


@given(st.lists(st.tuples(st.sampled_from("wxyz"), st.sampled_from([None, *OUTCOMES])), max_size=20))
def test_the_examples_stand_for_all_elections(steps):
    world = a_world()
    indexed = Elections(VIP)
    plain = {}
    for key, outcome in steps:
        if outcome is None:
            indexed.remove(key)
            plain.pop(key, None)
        else:
            announce, reason, ranking = outcome
            election = Decision(key, (VIP,), announce, reason, "", ranking)
            assert indexed.put(election) == (plain.get(key) != election)
            plain[key] = election
        elections = list(plain.values())
        won = [election for election in elections if election.announce]
        assert set(indexed.won()) == {election.service for election in won}
        assert indexed.interfaces() == {name for election in won for name in election.announce.interfaces}
        assert indexed.winner() == ("a" if any(election.ranking for election in elections) else None)
        if elections:
            assert admit(VIP, indexed.examples(), world, IN_OUTAGE, 0) == admit(VIP, elections, world, IN_OUTAGE, 0)
