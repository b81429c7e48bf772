"""Finds the IPs at which the API servers are reached, which no Service may get and no advice may remove. Pure."""

from __future__ import annotations

from config import node_addresses
from config.model import IPAddress
from lbctl.analysis.services.reachability import node_ips
from lbctl.facts.model import Facts
from lbctl.migrate import kube_vip
from speaker.steering.avoidance.endpoint_slices import endpoints_in


def off_nodes(facts: Facts) -> set[IPAddress]:
    """Return the IPs at which an API server is reached, except those of Nodes."""
    return (_advertised_ips(facts) | _virtual_ips(facts)) - node_ips(facts)


def _virtual_ips(facts: Facts) -> set[IPAddress]:
    """Return what kube-vip holds for the control plane, as far as the Pods were read."""
    ips: set[IPAddress] = set()
    for pod in facts.environment.pods or ():
        if not any(map(kube_vip.IMAGE.search, pod.images)):
            continue
        settings = kube_vip.settings(pod.settings, pod.arguments)
        if settings["cp_enable"] == "true":
            ips.update(node_addresses.read([("InternalIP", kube_vip.address(settings))]))
    return ips


def _advertised_ips(facts: Facts) -> set[IPAddress]:
    """Each API server lists itself as an endpoint of the Service default/kubernetes."""
    ips: set[IPAddress] = set()
    for endpoint in endpoints_in(facts.about("default/kubernetes").slices):
        ips.update(node_addresses.read(("InternalIP", address) for address in endpoint.addresses))
    return ips
