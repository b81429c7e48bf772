"""Finds the IPs at which the API servers are reached, which no Service may get and no advice may remove. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from config.model import IPAddress
from lbctl.analysis.services.reachability import node_ips
from lbctl.facts.model import Facts, parse_ips
from lbctl.migrate import kube_vip
from speaker.steering.avoidance.endpoint_slices import endpoints_in


def off_nodes(facts: Facts) -> set[IPAddress]:
    """Return the IPs at which an API server is reached, except those of Nodes."""
    servers = endpoints_in(facts.about("default/kubernetes").slices)  # Each API server lists itself there.
    advertised = [address for endpoint in servers for address in endpoint.addresses]
    return set(parse_ips([*advertised, *_virtual_ips(facts)])) - node_ips(facts)


def _virtual_ips(facts: Facts) -> Iterator[str]:
    """Yield what kube-vip holds for the control plane, as far as the Pods were read."""
    for pod in facts.environment.pods or ():
        if not any(map(kube_vip.IMAGE.search, pod.images)):
            continue
        settings = kube_vip.settings(pod.settings, pod.arguments)
        if settings["cp_enable"] == "true":
            yield kube_vip.address(settings)
