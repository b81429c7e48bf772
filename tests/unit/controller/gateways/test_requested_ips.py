"""Which Service requests a Gateway's IPs, and the Gateway's condition."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from config.model import ServiceKey
from controller.decide.world import AssignedCondition, Service
from controller.gateways.condition import condition_for
from controller.gateways.gateway import Gateway, GatewayCondition
from controller.gateways.observe import CONDITION, REDUCED_GATEWAYS, fingerprint
from controller.gateways.ownership import gateway_of
from controller.gateways.requested_ips import RETENTION_S, GatewayRequests
from metallb_py.kube.objects import ObjectKey, ObjectMeta, OwnerReference
from tests.support.builders import a_config, a_pool, a_service, addresses
from tests.support.controller.planners import Site

WEB = "default/web"


def a_gateway(*values: Any, name: str = "web", **metadata: object) -> Gateway:
    """A Gateway that requests these IPs, given as strings or as spec.addresses entries."""
    entries = [{"type": "IPAddress", "value": one} if isinstance(one, str) else one for one in values]
    meta = {"name": name, "namespace": "default", "uid": name, "generation": 3, **metadata}
    return REDUCED_GATEWAYS.from_mapping({"metadata": meta, "spec": {"addresses": entries}})


def of(gateway: str, service: Service) -> Service:
    return replace(service, gateway=gateway)


class Harness:
    """A GatewayRequests with helpers."""

    def __init__(self, *gateways: Gateway, lb_class: str = "") -> None:
        self.requests = GatewayRequests(lb_class)
        for one in gateways:
            self.requests.store.put(one, fingerprint)
        self.services: dict[ServiceKey, Service] = {}

    def put(self, *services: Service) -> set[str]:
        """Store Services; return the names of those whose request may have changed."""
        self.services |= {one.key: one for one in services}
        return {key.partition("/")[2] for key in self.requests.update({one.key: one for one in services})}

    def asked(self, name: str = "web") -> str:
        seen = self.requests.with_request(self.services[ServiceKey(f"default/{name}")])
        return " ".join(map(str, seen.wanted_addresses))

    def condition(self) -> GatewayCondition | None:
        gateway = self.requests.store.get(ObjectKey(WEB))
        assert gateway is not None
        return condition_for(gateway, self.requests.services_of(WEB), self.requests.lb_class)


@pytest.mark.parametrize(
    ("labels", "owners", "gateway"),
    [
        ({"gateway.networking.k8s.io/gateway-name": "web"}, [], "shop/web"),
        ({}, [("gateway.networking.k8s.io/v1beta1", "Gateway")], "shop/owner"),
        ({}, [("apps/v1", "Deployment"), ("networking.istio.io/v1", "Gateway")], ""),
        (
            {
                "gateway.networking.k8s.io/gateway-name": "web",
                "gateway.envoyproxy.io/owning-gateway-name": "web",
                "gateway.envoyproxy.io/owning-gateway-namespace": "infra",
            },
            [],
            "infra/web",
        ),
        ({"gateway.envoyproxy.io/owning-gateway-name": "web"}, [], ""),
    ],
)
def test_gateway_is_found_by_labels_or_owner_reference(
    labels: dict[str, str], owners: list[tuple[str, str]], gateway: str
) -> None:
    references = tuple(OwnerReference(api_version=version, kind=kind, name="owner", uid="u") for version, kind in owners)
    assert gateway_of(ObjectMeta(name="web-istio", namespace="shop", labels=labels, owner_references=references)) == gateway


def test_gateway_service_requests_and_retains_its_addresses() -> None:
    harness = Harness(a_gateway("2001:db8::9", "192.0.2.9"))
    assert harness.put(of(WEB, a_service("web")), a_service("other")) == {"web"}
    assert (harness.asked(), harness.asked("other")) == ("192.0.2.9 2001:db8::9", "")
    assert harness.requests.with_request(harness.services[ServiceKey(WEB)]).keep_for_s == RETENTION_S
    assert harness.requests.gateway_ips == set(addresses("192.0.2.9 2001:db8::9"))
    assert harness.put(of(WEB, a_service("web", version="2"))) == set()


def test_a_deleted_service_leaves_the_request_to_its_successor() -> None:
    harness = Harness(a_gateway("192.0.2.9"))
    old = of(WEB, a_service("old", holds="192.0.2.9"))
    harness.put(old, of(WEB, a_service("new", created=1)))
    assert harness.asked("new") == ""
    harness.put(replace(old, deleted=True))
    assert harness.asked("new") == "192.0.2.9"


def test_service_settings_override_the_gateway() -> None:
    harness = Harness(a_gateway("192.0.2.9"))
    harness.put(of(WEB, a_service(wants="192.0.2.1")))
    assert harness.asked() == "192.0.2.1"
    assert harness.condition() == GatewayCondition(
        assigned=False,
        reason="ServiceAsksItself",
        message="Service default/web requests 192.0.2.1 itself, which takes precedence; remove one of the two requests",
        generation=3,
    )
    harness.put(of(WEB, a_service(problem="unreadable")))
    assert harness.asked() == ""
    harness.put(of(WEB, a_service(wants="192.0.2.9", keep_for_s=5)))
    assert harness.requests.with_request(harness.services[ServiceKey(WEB)]).keep_for_s == 5, (
        "the Gateway's controller asks for the same"
    )


def test_gateway_update_or_deletion_changes_the_request() -> None:
    harness = Harness(a_gateway("192.0.2.9"))
    harness.put(of(WEB, a_service()))
    for gateway, asked in (
        (a_gateway("192.0.2.8"), "192.0.2.8"),
        (a_gateway(), ""),
        (a_gateway("192.0.2.8"), "192.0.2.8"),
        (a_gateway("192.0.2.8", deletionTimestamp="2026-01-01T00:00:00Z"), ""),
    ):
        harness.requests.store.put(gateway, fingerprint)
        assert harness.put() == {"web"}
        assert harness.asked() == asked
    assert not harness.requests.gateway_ips


def test_request_applies_to_the_user_or_else_the_oldest_service() -> None:
    harness = Harness(a_gateway("192.0.2.9"), lb_class="ours")
    harness.put(
        of(WEB, a_service("inside", load_balancer=False, lb_class="ours")),
        of(WEB, a_service("foreign", created=1, lb_class="theirs")),
        of(WEB, a_service("old", created=2, lb_class="ours")),
        of(WEB, a_service("new", created=3, lb_class="ours")),
    )
    assert [harness.asked(name) for name in ("inside", "foreign", "old", "new")] == ["", "", "192.0.2.9", ""]
    assert harness.put(of(WEB, a_service("new", created=3, lb_class="ours", holds="192.0.2.9"))) == {"old", "new"}
    assert (harness.asked("old"), harness.asked("new")) == ("", "192.0.2.9")
    assert harness.requests.update({ServiceKey("default/new"): None}) == {"default/old", "default/new"}
    assert harness.asked("old") == "192.0.2.9"


def test_only_assignable_ip_addresses_are_requested() -> None:
    inside = {"value": "10.96.0.9", "routability": "Cluster"}
    hostname = {"type": "Hostname", "value": "web.example.org"}
    assert not a_gateway(inside, hostname).requests_ip
    some = a_gateway({"value": "192.0.2.9"}, hostname, {"type": "IPAddress"})
    assert (some.requests_ip, some.wanted, some.problem) == (True, addresses("192.0.2.9"), "")
    assert "cannot have 192.0.2.1, 192.0.2.2; list one IP" in a_gateway("192.0.2.1", "192.0.2.2").problem
    assert a_gateway("192.0.2.999").problem.startswith("spec.addresses: ")
    harness = Harness(a_gateway("192.0.2.1", "192.0.2.2"))
    harness.put(of(WEB, a_service()))
    assert harness.asked() == ""
    assert harness.condition() == GatewayCondition(
        assigned=False, reason="AddressNotUsable", message=a_gateway("192.0.2.1", "192.0.2.2").problem, generation=3
    )


def refused(message: str, service: Service) -> Service:
    return replace(
        service,
        recorded=msgspec.structs.replace(
            service.recorded, condition=AssignedCondition(assigned=False, reason="x", message=message)
        ),
    )


def test_gateway_condition_reports_assignment_or_reason() -> None:
    harness = Harness(a_gateway("192.0.2.9"))
    harness.put()
    nobody = harness.condition()
    assert nobody is not None
    assert (nobody.assigned, nobody.reason) == (False, "ServiceNotFound")
    assert "gateway.networking.k8s.io/gateway-name=web" in nobody.message
    harness.put(of(WEB, a_service()))
    assert harness.condition() is None, "it is still being decided about"
    harness.put(of(WEB, refused("in use", a_service())))
    assert harness.condition() == GatewayCondition(
        assigned=False, reason="AddressNotUsable", message="Service default/web: in use", generation=3
    )
    harness.put(of(WEB, a_service(holds="192.0.2.9")))
    assert harness.condition() == GatewayCondition(
        assigned=True, reason="AddressesAssigned", message="Service default/web has 192.0.2.9", generation=3
    )


def test_gateway_without_a_static_ip_reports_its_assigned_ip() -> None:
    harness = Harness(a_gateway({}))
    harness.put(of(WEB, refused("none free", a_service())))
    lacks = harness.condition()
    assert lacks is not None
    assert lacks.reason == "AddressNotAssigned"
    harness.put(of(WEB, a_service(holds="192.0.2.7")))
    has = harness.condition()
    assert has is not None
    assert has.message == "Service default/web has 192.0.2.7"


def test_foreign_or_deleted_gateway_gets_no_condition_update() -> None:
    said = {"type": CONDITION, "status": "True", "reason": "r", "message": "m", "observedGeneration": 1}
    document = {"metadata": {"name": "web", "namespace": "default"}, "spec": {"addresses": [{"value": "192.0.2.9"}]}}
    gateway = REDUCED_GATEWAYS.from_mapping({**document, "status": {"conditions": [{"type": "Accepted"}, said]}})
    before = GatewayCondition(assigned=True, reason="r", message="m", generation=1)
    assert condition_for(gateway, [a_service(lb_class="theirs")], "") == before
    assert condition_for(msgspec.structs.replace(gateway, deleting=True), [], "") == before
    nobody = condition_for(gateway, [], "")
    assert nobody is not None
    assert condition_for(msgspec.structs.replace(gateway, condition=nobody), [a_service(lb_class="theirs")], "") is None
    assert condition_for(msgspec.structs.replace(gateway, requests_ip=False), [], "") is None


def test_new_leader_resyncs_all_gateways() -> None:
    harness = Harness(a_gateway("192.0.2.9"))
    harness.put(of(WEB, a_service()))
    assert harness.requests.take_touched() == {WEB}
    assert harness.requests.take_touched() == set()
    assert harness.requests.update({}, resync=True) == set()
    assert harness.requests.take_touched() == {WEB}


@pytest.mark.parametrize(
    ("namespace", "holds", "counts"),
    [("tenant", "", False), ("tenant", "192.0.2.1", False), ("tenant", "192.0.2.9", True), ("envoy-gateway-system", "", True)],
)
def test_a_service_in_another_namespace_counts_if_allowed_or_if_it_has_the_ip(
    namespace: str, holds: str, *, counts: bool
) -> None:
    harness, foreign = Harness(a_gateway("192.0.2.9")), of(WEB, a_service(namespace=namespace, holds=holds))
    harness.put(foreign)
    assert bool(harness.requests.with_request(foreign).wanted_addresses) is counts
    harness.put(of(WEB, a_service(created=9)))
    assert bool(harness.asked()) is (namespace == "tenant")


def test_gateways_reserve_ips_only_within_their_quota_and_their_pools() -> None:
    named = {"a": "198.51.100.1", "b": "192.0.2.1", "c": "192.0.2.2", "d": "203.0.113.1"}
    harness = Harness(*(a_gateway(ip, name=name) for name, ip in named.items()))
    config = a_config(a_pool("open", "192.0.2.0/24"), a_pool("pinned", "198.51.100.0/24", namespaces=["other"]))

    def reserved(**quotas: int) -> list[str]:
        return [
            str(one.first)
            for pool in harness.requests.with_reservations(config, quotas).pools.values()
            for one in pool.reserved
        ]

    assert reserved() == ["192.0.2.1", "192.0.2.2"]
    assert reserved(default=1) == ["192.0.2.1"]


def test_a_gateways_ip_can_move_to_another_namespace_after_a_minute() -> None:
    site = Site()
    site.pools(lan="192.0.2.0/28")
    harness = Harness(a_gateway("192.0.2.9"))
    service = of(WEB, a_service())
    harness.put(service)
    assert site.put(harness.requests.with_request(service)) == {"web": "192.0.2.9"}
    site.delete("web")
    site.now += 60
    assert site.put(a_service("moved", namespace="infra", wants="192.0.2.9")) == {"moved": "192.0.2.9"}
