"""For which IPs a node can stand in."""

from contextlib import closing, nullcontext

import pytest
from prometheus_client import CollectorRegistry

from speaker.decide.plan import decide
from speaker.health.messages import Interface, StandInRequest
from speaker.reporting.metrics import Metrics
from speaker.restart.proxy_arp import CannotAnswerError, ProxyArp
from tests.support.builders_speaker import OTHER_MAC, a_service, a_world
from tests.support.wires import Lines, Wires
from tests.unit.speaker.health.builders import LINK, SUBNET


@pytest.mark.parametrize(
    ("other", "could_move", "answers"),
    [("192.0.0.0/16", True, True), ("192.0.2.0/25", True, False), ("192.0.2.0/25", False, True)],
)
async def test_a_stand_in_needs_the_longest_prefix_of_each_ip_that_could_move(other, could_move, answers) -> None:
    service = a_service()
    world = a_world("a b c", service, members="b c" if could_move else "b")
    owner = decide(service, world).winner
    interfaces = (Interface("eth0", OTHER_MAC, (SUBNET,), ()), Interface("tap0", OTHER_MAC, (other,), ()))
    request = StandInRequest(interfaces, frozenset({service.key}), gateways=())
    proxy = ProxyArp(owner, request, [LINK], Metrics(CollectorRegistry(), "a"), Lines(), Wires())
    with closing(proxy), nullcontext() if answers else pytest.raises(CannotAnswerError):
        proxy.follow([(service.key, decide(service, world))], world)
