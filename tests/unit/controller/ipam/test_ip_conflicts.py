"""IPs that a host outside the cluster uses are skipped, and taken from a Service that has just been assigned one."""

from __future__ import annotations

import msgspec

from config.model import ServiceKey
from controller.decide.plan import Change, Decision, Planner
from controller.decide.reason import Reason
from controller.decide.world import Nodes, Service
from tests.support.builders import a_config, a_pool, a_service, addresses

CONFIG = a_config(a_pool("main", "192.0.2.10-192.0.2.19"))
TAKEN = Nodes(conflicts=frozenset(addresses("192.0.2.10 192.0.2.11")))
WEB = ServiceKey("default/web")


def with_conflicts(service: Service) -> tuple[Planner, Decision]:
    """Return the decision for a Service when the pool's first two IPs are in conflict."""
    made = Planner()
    made.handle(Change(services={service.key: service}, config=CONFIG))
    made.handle(Change(nodes=TAKEN))
    made.check_invariants()
    return made, made.decisions[service.key]


def test_ip_conflict_moves_the_service_to_the_next_ip() -> None:
    _, web = with_conflicts(a_service(holds="192.0.2.10", pool="main"))
    assert web.recorded.addresses == addresses("192.0.2.12")
    assert "192.0.2.10 cannot be assigned: a host outside the cluster uses it" in web.events[0].note


def test_request_for_a_conflicting_ip_waits_until_it_is_free() -> None:
    made, web = with_conflicts(a_service(holds="192.0.2.10", pool="main", wants="192.0.2.10"))
    assert (web.recorded.addresses, web.reason) == ((), Reason.ADDRESS_TAKEN)
    made.handle(Change(nodes=Nodes()))
    assert made.decisions[WEB].recorded.addresses == addresses("192.0.2.10")


def test_others_keep_their_addresses() -> None:
    _, web = with_conflicts(a_service(holds="192.0.2.15", pool="main"))
    assert web.recorded.addresses == addresses("192.0.2.15")


def test_node_ip_reason_takes_precedence_over_a_conflict() -> None:
    made = Planner()
    nodes = msgspec.structs.replace(TAKEN, addresses=frozenset(addresses("192.0.2.10")))
    made.handle(Change(services={WEB: a_service(wants="192.0.2.10")}, config=CONFIG, nodes=nodes))
    assert made.decisions[WEB].reason is Reason.ADDRESS_OF_NODE
