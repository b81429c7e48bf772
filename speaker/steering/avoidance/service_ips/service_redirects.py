"""Decides whether a LoadBalancer Service's external IPs are redirected, and combines the redirects of all Services. Pure.

redirects_of() gives a Service that has an endpoint on an avoided node the first of these outcomes that fits:

    the Service                                                 outcome                             listed in
    needs more than a DNAT rule does, such as sessionAffinity   left to kube-proxy                  skipped
    is too large                                                left to kube-proxy, with an Event   skipped, over_limit
    has externalTrafficPolicy: Local                            redirected for this node's clients  own_only
    has an endpoint left                                        redirected for all clients          steered
    has none left                                               left to kube-proxy                  skipped

Large rule sets are slow to load, so sizes are limited. A Service's *size* is its ports times its endpoints: with 2 ports and
30 Pods, it has 60 *targets*. combine() applies the limit for all Services together.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

import msgspec

from config.model import IPAddress, NodeName, ServiceKey
from metallb_py.kernel.netfilter.flows import Frontend
from metallb_py.kube.objects import EndpointSlice, ObjectReference, Service
from speaker.steering.avoidance.endpoint_slices import endpoints_in, has_other_proxy
from speaker.steering.avoidance.redirects import Redirects
from speaker.steering.avoidance.service_ips.remaining_endpoints import redirects_around

ENDPOINTS_MAX: Final = 2_000
"""The limit of a Service's endpoints in one IP family. Each needs an nftables map, and nft takes quadratic time for maps."""
SERVICE_TARGETS_MAX: Final = 10_000
"""The limit of one Service's size."""
TARGETS_MAX: Final = 50_000
"""The limit of the sizes of all affected Services together."""
NO_ROOM: Final = f"the ports times the endpoints of all affected Services exceed {TARGETS_MAX:,}, and the others are no larger"


class ServiceRedirects(msgspec.Struct, frozen=True):
    """The redirects of one Service's external IPs."""

    redirects: Redirects
    size: int
    """0 if the Service is skipped for its settings or its size."""
    service: ObjectReference
    """The object on which an Event is written."""


def redirects_of(
    service: Service,
    addresses: Collection[IPAddress],
    slices: Collection[EndpointSlice],
    avoided: AbstractSet[str],
    before: ServiceRedirects | None = None,
) -> ServiceRedirects | None:
    """Return the redirects that keep a Service's external IPs off the `avoided` nodes; None if it has no endpoint there.

    kube-proxy may be behind our cache. So an endpoint on an avoided node counts even if it is no longer ready.
    It also counts after its removal from the `slices`, if the previous result, `before`, has it.
    """
    # `flows` has the node of each avoided endpoint, by the Service's IP and port (the frontend) and the endpoint's IP.
    flows_before = before.redirects.flows if before else {}
    earlier_flows = {flow: node for flow, node in flows_before.items() if node in avoided}
    has_avoided_endpoint = any(endpoint.node_name in avoided for endpoint in endpoints_in(slices))
    if not earlier_flows and not has_avoided_endpoint:
        return None

    key = ServiceKey(service.key)
    meta = service.metadata
    reference = ObjectReference(api_version="v1", kind="Service", namespace=meta.namespace, name=meta.name, uid=meta.uid)
    if why_skipped := _unsupported_setting(service):
        return ServiceRedirects(Redirects(skipped={key: why_skipped}), 0, reference)
    endpoint_counts = _endpoints_per_family(slices)
    size = len(service.spec.ports or ()) * endpoint_counts.total()
    if why_skipped := _exceeded_limit(endpoint_counts, size):
        return ServiceRedirects(Redirects(skipped={key: why_skipped}, over_limit={key: reference}), 0, reference)

    redirects = redirects_around(service, addresses, slices, lambda endpoint: endpoint.node_name in avoided)
    if service.spec.external_traffic_policy == "Local":
        redirects.own_only.update(redirects.backends)
    elif redirects.backends:
        redirects.steered.add(key)
    else:
        redirects.skipped[key] = "no ready TCP or UDP endpoint would remain"
    _keep_flows_of_removed_endpoints(redirects, earlier_flows)
    return ServiceRedirects(redirects, size, reference)


def _unsupported_setting(service: Service) -> str:
    """Return why a redirect would bypass something that a Service asks for, or ""."""
    if service.spec.load_balancer_source_ranges:
        return "it has loadBalancerSourceRanges"
    if service.spec.session_affinity == "ClientIP":
        return "it has sessionAffinity"
    return "another proxy handles it" if has_other_proxy(service) else ""


def _endpoints_per_family(slices: Iterable[EndpointSlice]) -> Counter[str]:
    """Return the number of endpoints in each IP family. An empty slice counts as one, because it costs time too."""
    counts: Counter[str] = Counter()
    for endpoint_slice in slices:
        endpoints = endpoint_slice.endpoints or ()
        counts[endpoint_slice.address_type] += max(len(endpoints), 1)
    return counts


def _exceeded_limit(endpoint_counts: Counter[str], size: int) -> str:
    """Return why a Service is too large, or ""."""
    if any(count > ENDPOINTS_MAX for count in endpoint_counts.values()):
        return f"it has more than {ENDPOINTS_MAX:,} endpoints"
    if size > SERVICE_TARGETS_MAX:
        return f"its ports times its endpoints exceed {SERVICE_TARGETS_MAX:,}"
    return ""


def _keep_flows_of_removed_endpoints(
    redirects: Redirects, earlier_flows: Mapping[tuple[Frontend, IPAddress], NodeName]
) -> None:
    """Carry over the flows to avoided endpoints that have left the EndpointSlices, so that they still get deleted.

    Say the Pod 10.0.3.7 on the failed node c is removed. Its conntrack entries remain, so they stay in `redirects.flows`.
    They are dropped from there once a healthy Pod has got the IP 10.0.3.7, because they would then include that Pod's.
    """
    backend_ips: dict[Frontend, set[IPAddress]] = {}  # A cache of the healthy Pods' IPs.
    for (frontend, address), node in earlier_flows.items():
        is_redirected = frontend in redirects.backends
        is_still_listed = (frontend, address) in redirects.flows
        if not is_redirected or is_still_listed:
            continue
        if frontend not in backend_ips:
            backend_ips[frontend] = {ip for ip, _ in redirects.backends[frontend]}
        if address not in backend_ips[frontend]:
            redirects.flows[frontend, address] = node


def combine(by_service: Mapping[ServiceKey, ServiceRedirects]) -> Redirects:
    """Return the redirects of all Services. If there is no room for all, the largest are left to kube-proxy."""
    combined = Redirects()
    room = TARGETS_MAX
    smallest_first = sorted(by_service, key=lambda key: (by_service[key].size, key))
    for key in smallest_first:
        redirects = by_service[key].redirects
        room -= by_service[key].size
        if room < 0:
            redirects = Redirects(skipped={key: NO_ROOM}, over_limit={key: by_service[key].service})
        combined.backends |= redirects.backends
        combined.own_only |= redirects.own_only
        combined.flows |= redirects.flows
        combined.steered |= redirects.steered
        combined.skipped |= redirects.skipped
        combined.over_limit |= redirects.over_limit
        combined.udp_services |= redirects.udp_services
        combined.precautionary |= redirects.precautionary
    return combined
