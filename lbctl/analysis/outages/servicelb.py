"""Makes up an installation for a k3s cluster that has only ServiceLB, so that the speakers' planners can forecast it. Pure."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_network
from typing import Final

from msgspec import structs

from lbctl.analysis.addresses.other_balancers import servicelb_servers
from lbctl.facts.model import Daemon, Facts
from metallb_py.kube import objects
from metallb_py.kube.resources import resource_of

ASSUMED: Final = "which node would announce each IP: lbctl assumes some layer 2 pool, and speakers on all nodes"
_POOL: Final = {"IPv4": ip_network("198.19.0.0/16"), "IPv6": ip_network("2001:db8::/112")}


def is_alone(facts: Facts) -> bool:
    """Return whether ServiceLB runs, and neither metallb-py nor MetalLB is installed."""
    return facts.is_absent and facts.daemons is not None and bool(servicelb_servers(facts))


def as_if_installed(facts: Facts) -> Facts:
    """Return the facts with a speaker on each node, a layer 2 pool, and an IP from it for each Service."""
    specs = {"IPAddressPool": {"addresses": list(map(str, _POOL.values()))}, "L2Advertisement": {}}
    configuration: dict[str, tuple[objects.RawObject, ...]] = dict.fromkeys(facts.configuration, ())
    for kind, spec in specs.items():
        resource = resource_of(kind)
        metadata = {"name": "default", "namespace": facts.lb_namespace}
        configuration[kind] = (resource.from_mapping({"apiVersion": resource.api_version, "metadata": metadata, "spec": spec}),)
    names = [node.metadata.name for node in facts.nodes or ()]
    speakers = tuple(Daemon("speaker", name, name, ready=True) for name in names)
    services = tuple(_with_ips(service, number) for number, service in enumerate(facts.services or (), 1))
    return replace(facts, configuration=configuration, daemons=speakers, services=services, states=None)


def _with_ips(service: objects.Service, number: int) -> objects.Service:
    if service.spec.type != "LoadBalancer":
        return service
    families = service.spec.ip_families or ("IPv4",)
    ingress = tuple(objects.LoadBalancerIngress(ip=str(_POOL[family][number])) for family in families)
    return structs.replace(service, status=objects.ServiceStatus(load_balancer=objects.LoadBalancerStatus(ingress=ingress)))
