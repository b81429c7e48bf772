"""Node IPs and default gateways are not assigned to Services."""

from __future__ import annotations

from dataclasses import replace

import pytest

from config.model import Config, ServiceKey
from config.problem import Severity
from controller.decide.ipam.ledger import Ledger, Usage
from controller.decide.ipam.unusable import find_problem_ips, problems
from controller.decide.plan import Change, Decision, Outcome, Planner
from controller.decide.reason import Reason
from controller.decide.retention import RetentionEntry
from controller.decide.world import Nodes, Service
from tests.support.builders import NAMESPACE, a_config, a_pool, a_service, a_world, addresses
from tests.support.controller.planners import plan

CONFIG = a_config(a_pool("main", "192.168.20.10-192.168.20.55"))
NODES = Nodes(frozenset(addresses("192.168.20.11 192.168.20.12 192.168.20.13 fd00::1")))


def planned(*services: Service, config: Config = CONFIG, nodes: Nodes = NODES) -> dict[str, Decision]:
    decisions = plan(replace(a_world(*services, config=config), nodes=nodes))
    return {key.partition("/")[2]: one for key, one in decisions.items()}


def ips(decision: Decision) -> str:
    return " ".join(map(str, decision.recorded.addresses))


def test_node_ips_are_skipped() -> None:
    made = planned(a_service("a"), a_service("b", created=1))
    assert (ips(made["a"]), ips(made["b"])) == ("192.168.20.10", "192.168.20.14")


def test_request_for_a_node_ip_is_refused() -> None:
    web = planned(a_service(wants="192.168.20.11"))["web"]
    assert (web.outcome, web.reason) == (Outcome.REFUSED, Reason.ADDRESS_OF_NODE)
    assert web.detail == "192.168.20.11 cannot be assigned: it is the address of a Node"
    assert web.problem_event is not None
    assert web.detail in web.problem_event.note


def test_assigned_node_ip_is_kept_with_one_warning() -> None:
    web = a_service(holds="192.168.20.11", pool="main")
    first = planned(web)["web"]
    assert (first.outcome, ips(first)) == (Outcome.KEPT, "192.168.20.11")
    assert first.problem_event is not None
    assert first.problem_event.reason == "AddressOfNode"
    assert first.condition is not None
    assert first.condition.assigned
    assert "it is the address of a Node" in first.condition.message
    made = Planner()
    made.handle(Change(services={web.key: replace(web, recorded=first.desired)}, config=CONFIG, nodes=NODES))
    assert made.pending(web.key) is None


def test_single_ip_entry_allows_a_node_ip() -> None:
    config = a_config(a_pool("main", "192.168.20.11/32,192.168.20.12-192.168.20.12,fd00::1/128"))
    made = planned(a_service("a"), a_service("b", created=1), a_service("c", cluster_ips="fd00::9"), config=config)
    assert [ips(made[name]) for name in "abc"] == ["192.168.20.11", "192.168.20.12", "fd00::1"]
    assert all(one.problem_event is None for one in made.values())


def test_node_join_keeps_ips_and_node_removal_frees_its_ip() -> None:
    config = a_config(a_pool("main", "10.0.0.0/31"))
    made = Planner()
    services = [a_service(name, created=age) for age, name in enumerate("ab")]
    made.handle(Change(services={services[0].key: services[0]}, config=config))
    made.handle(Change(nodes=Nodes(frozenset(addresses("10.0.0.0 10.0.0.1")))))
    assert ips(made.decisions[ServiceKey("default/a")]) == "10.0.0.0"
    made.handle(Change(services={services[1].key: services[1]}))
    waits = made.decisions[ServiceKey("default/b")]
    assert waits.outcome is Outcome.REFUSED
    assert 'pool "main" has no IPv4 addresses that can be assigned (10.0.0.0: it is the address of a Node)' in waits.detail
    made.handle(Change(nodes=Nodes(frozenset(addresses("10.0.0.0")))))
    assert ips(made.decisions[ServiceKey("default/b")]) == "10.0.0.1"


def test_node_ips_outside_pools_trigger_no_replan() -> None:
    made = Planner()
    made.handle(Change(services={ServiceKey("default/web"): a_service()}, config=CONFIG, nodes=NODES))
    more = Nodes(NODES.addresses | frozenset(addresses("10.9.0.1")))
    assert made.handle(Change(nodes=more)) == []


def test_usage_counts_unusable_ips_only_while_assigned() -> None:
    ledger = Ledger(CONFIG, find_problem_ips(CONFIG, NODES))
    (main,) = CONFIG.pools
    assert ledger.usage(main, 4) == Usage(43, 0)
    ledger.claim(ServiceKey("default/web"), addresses("192.168.20.12"))
    assert ledger.usage(main, 4) == Usage(44, 1)
    ledger.release(ServiceKey("default/web"))
    assert ledger.usage(main, 4) == Usage(43, 0)
    avoided = a_config(a_pool("main", "10.0.0.0/30", avoid_buggy_ips=True))
    assert Ledger(avoided, find_problem_ips(avoided, Nodes(frozenset(addresses("10.0.0.0"))))).usage(main, 4) == Usage(3, 0)


def test_large_pool_with_node_ips_is_not_enumerated() -> None:
    """A search that walked over the range would not end."""
    nodes = Nodes(frozenset(first + offset for first in addresses("10.0.0.0 fd00::") for offset in range(1000)))
    config = a_config(a_pool("main", "10.0.0.0/8,fd00::/64"))
    made = planned(a_service(cluster_ips="10.96.0.1 fd00::9"), config=config, nodes=nodes)
    assert ips(made["web"]) == "10.0.3.232 fd00::3e8"


def test_one_warning_per_pool_for_many_unusable_ips() -> None:
    (one,) = problems(find_problem_ips(CONFIG, NODES), NAMESPACE)
    assert (str(one.object), one.severity, one.code) == (
        "IPAddressPool metallb-system/main",
        Severity.WARNING,
        "address-of-node",
    )
    assert "192.168.20.11" in one.message
    fewer = Nodes(frozenset(addresses("192.168.20.11")))
    assert list(problems(find_problem_ips(CONFIG, fewer), NAMESPACE)) == [one]
    assert list(problems(find_problem_ips(CONFIG, Nodes()), NAMESPACE)) == []


ROUTED = Nodes(gateways=frozenset(addresses("192.168.20.10")))


def test_a_gateway_is_not_assigned_automatically_nor_restored_nor_as_the_only_ip_of_a_pool() -> None:
    retained = {ServiceKey("default/web"): RetentionEntry(addresses("192.168.20.10"), 60.0, 60.0)}
    (web,) = plan(replace(a_world(a_service(), config=CONFIG), nodes=ROUTED, retention=retained)).values()
    assert ips(web) == ips(planned(a_service(), nodes=ROUTED)["web"]) == "192.168.20.11"
    web = planned(a_service(), config=a_config(a_pool("main", "192.168.20.10/32")), nodes=ROUTED)["web"]
    assert (ips(web), "default gateway" in web.detail) == ("", True)


@pytest.mark.parametrize("web", [a_service(wants="192.168.20.10"), a_service(holds="192.168.20.10", pool="main")])
def test_held_or_requested_gateway_ip_gets_a_warning(web: Service) -> None:
    decision = planned(web, nodes=ROUTED)["web"]
    assert (ips(decision), [why for why, _ in decision.warnings]) == ("192.168.20.10", [Reason.ADDRESS_OF_GATEWAY])
    assert decision.problem_event is not None
    assert (decision.problem_event.type, decision.problem_event.reason) == ("Warning", "AddressOfGateway")


@pytest.mark.parametrize(("wants", "expected"), [("", "192.168.20.11"), ("192.168.20.10", "192.168.20.10")])
def test_a_service_loses_the_ip_of_a_confirmed_gateway_unless_it_requests_it(wants: str, expected: str) -> None:
    confirmed = Nodes(gateways=ROUTED.gateways, confirmed_gateways=ROUTED.gateways)
    web = a_service(holds="192.168.20.10", pool="main", wants=wants)
    assert ips(planned(web, nodes=confirmed)["web"]) == expected


def test_a_pool_of_one_nodes_ip_stays_usable_if_that_node_routes_for_the_others() -> None:
    edge = Nodes(ROUTED.gateways, gateways=ROUTED.gateways)
    web = planned(a_service(), config=a_config(a_pool("main", "192.168.20.10/32")), nodes=edge)["web"]
    assert (ips(web), web.warnings) == ("192.168.20.10", ())


@pytest.mark.parametrize(
    ("web", "expected"),
    [
        (a_service(), "192.168.20.11"),
        (a_service(holds="192.168.20.10", pool="main"), "192.168.20.11"),
        (a_service(wants="192.168.20.10"), ""),
    ],
)
def test_no_service_gets_or_keeps_the_api_servers_ip(web: Service, expected: str) -> None:
    assert ips(planned(web, nodes=Nodes(api_ips=frozenset(addresses("192.168.20.10"))))["web"]) == expected
