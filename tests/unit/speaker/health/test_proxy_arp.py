"""For which IPs a node can stand in."""

from contextlib import closing, nullcontext

import pytest
from prometheus_client import CollectorRegistry

from speaker.decide.plan import decide
from speaker.health.messages import Interface, StandInRequest
from speaker.health.proxy_arp import CannotAnswerError, ProxyArp
from speaker.reporting.metrics import Metrics
from tests.builders_speaker import OTHER_MAC, a_service, a_world
from tests.unit.speaker.health.builders import LINK, SUBNET
from tests.wires import Lines, Wires


@pytest.mark.parametrize(("other", "answers"), [("192.0.0.0/16", True), ("192.0.2.0/25", False)])
async def test_a_stand_in_needs_only_the_longest_prefix_that_contains_an_ip(other: str, *, answers: bool) -> None:
    world = a_world("a b", service := a_service(), members="b")
    interfaces = (Interface("eth0", OTHER_MAC, (SUBNET,), ()), Interface("tap0", OTHER_MAC, (other,), ()))
    request = StandInRequest(interfaces, frozenset({service.key}))
    proxy = ProxyArp("b", request, [LINK], Metrics(CollectorRegistry(), "a"), Lines(), Wires())
    with closing(proxy), nullcontext() if answers else pytest.raises(CannotAnswerError):
        proxy.follow([(service.key, decide(service, world))], world)
