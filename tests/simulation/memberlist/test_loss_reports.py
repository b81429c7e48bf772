"""A member reports its lost pings."""

import pytest

from memberlist import PingLost
from memberlist.profiles import configured
from tests.support.memberlist.ring import PORT, Ring


def with_lossy_n1(**settings):
    ring = Ring(3, seed=0, configure=lambda name, address: configured("patient", name, address, PORT, **settings))
    ring.join_all()
    ring.run(5)
    for other in ("n2", "n3"):
        ring.link("n1", other, loss=0.2)
        ring.link(other, "n1", loss=0.2)
    ring.run(60)
    return ring


def events(node, kind):
    return [event for _, event in node.log if isinstance(event, kind)]


def test_lost_pings_are_reported_without_extra_packets():
    ring = with_lossy_n1(report_impairments=True)
    losses = events(ring["n1"], PingLost)
    answered = sum(loss.answered_before for loss in losses)
    assert len(losses) / (len(losses) + answered) == pytest.approx(0.36, abs=0.12)
    assert ring["n1"].packets_sent == with_lossy_n1()["n1"].packets_sent
