"""Fits the general remedy of an error code (config/codes.py) to one Service, naming only what that Service has. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from config.codes import CODES
from config.model import EXCLUDE_LABEL, IPAddress, ServiceKey
from config.rules import DIFFERENT_PODS, RESERVED
from config.text import join_limited
from controller import observe
from controller.decide.announced import advertisements_of
from controller.decide.ipam.checks import incompatible
from controller.decide.plan import Planner
from lbctl.analysis.bgp import bgp_reason
from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import interfaces
from lbctl.analysis.planners.prediction import compiled, excluded_nodes, planner_of
from lbctl.analysis.services import api_server_ips, endpoints, reachability
from lbctl.analysis.services.announcements import announcers
from lbctl.facts.model import Facts
from lbctl.output.shell import shell_text
from metallb_py.kube.objects import Service

_DAEMON_MISSING: Final = frozenset({"LB033", "LB050", "LB054"})
_USED_TWICE: Final = frozenset({"LB020", "LB071", "LB091"})
_KEEP_API_SERVERS_IP: Final = (
    "This is the API server's IP, so leave it there. Remove it from the pool, and give the Service another IP."
)
_UNEQUAL_SPEAKERS: Final = frozenset({"LB076", "LB085"})
_FINISH_MIGRATION: Final = "Some speakers are still MetalLB's. `lbctl migrate plan` says how to finish the migration."


def fitted(finding: Finding, facts: Facts, service: Service | None = None) -> Finding:
    """Return the finding with a remedy for this installation, and for the Service that it is about."""
    if facts.is_absent and finding.code in _DAEMON_MISSING:
        return replace(finding, advice=f"{facts.not_installed}. To install it, see docs/how-to/install.md.")
    if finding.code in _USED_TWICE and finding.ips & api_server_ips.off_nodes(facts):
        return replace(finding, advice=_KEEP_API_SERVERS_IP)
    if finding.code in _UNEQUAL_SPEAKERS and facts.runs_metallb:
        return replace(finding, advice=_FINISH_MIGRATION)
    if finding.code == "LB034":
        finding = all_excluded(facts) or finding
    text = finding.advice
    if not text and service is not None:
        text = _advice(finding.code, service, facts)
    text = text or finding.remedy
    return replace(finding, advice=text.replace("-n metallb-system", shell_text("-n {}", facts.lb_namespace)))


def all_excluded(facts: Facts) -> Finding | None:
    """Return a finding if a label excludes every node. It replaces those about single nodes."""
    excluded = excluded_nodes(facts)
    if excluded and len(excluded) == len(facts.nodes or ()):
        return Finding("LB065", f"all {len(excluded)} nodes have the label {EXCLUDE_LABEL}")
    return None


def _advice(code: str, service: Service, facts: Facts) -> str:
    """Return the remedy for this Service; empty if that of the code fits."""
    spec = service.spec
    pool = _annotation(service, observe.ADDRESS_POOL)
    request = "spec.loadBalancerIP" if spec.load_balancer_ip else _annotation(service, observe.LOAD_BALANCER_IPS)
    local = spec.external_traffic_policy == "Local"
    by_cilium = endpoints.is_served_by_cilium(facts.about(service.key).slices)
    match code:
        case "LB002":
            return how_to_share(service, facts)
        case "LB003" if pool:
            return f"Use a name from `lbctl pools`, or remove {pool}."
        case "LB005" if request:
            where = f"the pool that {pool} names" if pool else "one pool"
            return f"Set {request} to IPs from {where}, or add the IPs to that pool. `lbctl pools` lists the ranges."
        case "LB006":
            return how_to_share(service, facts) or _move_users(service, facts)
        case "LB009" if peers := bgp_reason.peers_without_advertisement(service, facts):
            return (
                f"No BGPAdvertisement selects this Service, so BGPPeer {peers} gets no route to it. Create one for its pool, "
                "and take the pool out of the L2Advertisements. "
                "For layer 2, request another IP, or route this one to the nodes' link and connect from a client."
            )
        case "LB010" if request and spec.ip_families:
            return (
                f"Set {request} to an {' and an '.join(spec.ip_families)} address, "
                "or change spec.ipFamilies and spec.ipFamilyPolicy."
            )
        case "LB012":
            return endpoints.advice(service, facts)
        case "LB014" if spec.ip_family_policy != "RequireDualStack" and spec.ip_families:
            return (
                f"Provide a pool with {spec.ip_families[0]} addresses whose autoAssign and serviceAllocation admit this "
                "Service, or request one with metallb.io/address-pool."
            )
        case "LB016" if "None" not in {spec.cluster_ip, *(spec.cluster_ips or ())}:
            return "Recreate the Service with IP families that the cluster has."
        case "LB017" if not spec.load_balancer_class:
            return "Recreate the Service with the class that the controller and speakers have in --lb-class."
        case "LB030" if facts.has_all_config:
            return _advertisement(service, facts)
        case "LB031" if by_cilium:
            return (
                "Cilium's placeholder endpoint is on no node. "
                "Set externalTrafficPolicy: Cluster in Cilium's settings for this Service."
            )
        case "LB031" if not spec.selector:
            return "Set the nodeName of the endpoints to nodes that may announce, or set externalTrafficPolicy: Cluster."
        case "LB032" if local:
            return (
                "Only a node with a ready endpoint may announce this Service. "
                "Resolve the cause on such a node, or set externalTrafficPolicy: Cluster."
            )
        case "LB038" if facts.has_all_config:
            return _interfaces(service, facts)
        case "LB039" if not local:
            return "Select all Services that share the IP with one L2Advertisement, without serviceSelectors."
        case "LB040":
            return _foreign_ip(service, facts)
        case "LB068" if not local or not spec.selector:
            return "Limit the L2Advertisement to nodes and interfaces in that subnet."
        case "LB069" if not spec.selector:
            return "Add an EndpointSlice of that address type, or remove the family from the Service."
        case "LB072" if by_cilium:
            return (
                "Check the listeners of the Ingress or Gateway. "
                "Other guesses are Cilium's Envoy and the firewall on the announcing node."
            )
        case "LB072" if spec.selector and not local:
            return _with_pod_network(service, facts)
        case "LB072" if not spec.selector:
            return (
                "Check that the endpoints listen on the EndpointSlice's port. "
                "Other guesses are kube-proxy and the firewall on the announcing node."
            )
        case _:
            return ""


def how_to_share(service: Service, facts: Facts) -> str:
    """Return the remedy if a Service with the same sharing key has an IP that this one could get; otherwise empty."""
    planner = planner_of(facts)
    requester = None if planner is None else planner.services.get(ServiceKey(service.key))
    if planner is None or requester is None or not requester.sharing.key:
        return ""
    for address in requester.wanted_addresses or _ips_with_its_key(requester.key, planner):
        conflict = planner.ledger.obstacle(address, requester.sharing)
        if conflict is None:
            continue
        user = planner.services[conflict.users[0]]
        if user is requester or user.sharing.key != requester.sharing.key:
            continue
        lead = f"To share {address} with {user.key},"
        if conflict.port is not None:
            protocol, number = conflict.port
            return f"{lead} move one of them off port {number}/{protocol}. If both need it, this Service needs another IP."
        return (
            f"{lead} set externalTrafficPolicy: Cluster on both. To keep the clients' source IPs, set Local on both instead; "
            f'with different selectors, both then need the annotation {DIFFERENT_PODS}: "true", and Pods on a common node.'
        )
    return ""


def _ips_with_its_key(key: ServiceKey, planner: Planner) -> Iterator[IPAddress]:
    """Yield an IP with the Service's sharing key from each pool and family that it may use."""
    service = planner.services[key]
    for name, pool in sorted(planner.ledger.pools.items()):
        is_tried = name == service.wanted_pool if service.wanted_pool else pool.auto_assign
        if not is_tried or incompatible(pool, service.namespace, service.labels):
            continue
        for cluster_ip in service.cluster_ips:
            if address := planner.ledger.first_with_key(name, cluster_ip.version, service.sharing.key):
                yield address


def _move_users(service: Service, facts: Facts) -> str:
    """Return the remedy of LB006 if the Services that have the requested IP do not request it; otherwise empty."""
    planner = planner_of(facts)
    requester = None if planner is None else planner.services.get(ServiceKey(service.key))
    if planner is None or requester is None:
        return ""
    conflict = planner.ledger.conflict(requester.key, requester.wanted_addresses, requester.sharing)
    if conflict is None or any(planner.services[user].wanted_addresses for user in conflict.users):
        return ""
    users = join_limited(conflict.users, 3)
    return (
        f"{conflict.address} went to {users} without a request. Unless clients rely on that, request another IP for "
        f"{users} with metallb.io/loadBalancerIPs; this Service then gets its IP. "
        f"To prevent this, list static IPs in the pool's annotation {RESERVED}."
    )


def _foreign_ip(service: Service, facts: Facts) -> str:
    """Return the remedy of LB040 for an IP that no pool has ever supplied; otherwise empty."""
    if _annotation(service, observe.ALLOCATED_FROM_POOL.removeprefix(observe.PREFIX)):
        return ""
    addresses = observe.service(service).recorded.addresses
    if addresses and reachability.node_ips(facts).issuperset(addresses):
        return (
            "These are the nodes' own IPs, which k3s's ServiceLB writes. Start k3s with --disable=servicelb, and create an "
            "IPAddressPool of unused IPs. The controller then assigns one of those."
        )
    return (
        "Nothing shows that a pool assigned this; another load balancer may have. Make sure that none serves the Service, and "
        "that our controller runs and has an IPAddressPool. To keep an IP, list it there."
    )


def _with_pod_network(service: Service, facts: Facts) -> str:
    """Return the remedy of LB072 with the hop to Pods on other nodes; empty if there is no such hop."""
    hosts = {node for node in endpoints.ready_nodes(service.key, facts) if node}
    announcing = announcers(service.key, facts).nodes
    remote = sorted(node for node in hosts if announcing != {node})
    if not remote:
        return ""
    pod_network = f"the Pod network (CNI) from the announcing node to {join_limited(remote, 3)}"
    return f"{CODES['LB072'].remedy} Also check {pod_network}: a firewall between the nodes may block it."


def _annotation(service: Service, name: str) -> str:
    """Return the key under which the Service has an annotation; empty if it has none."""
    keys = (prefix + name for prefix in (observe.PREFIX, observe.DEPRECATED_PREFIX))
    annotations = service.metadata.annotations or {}
    return next((key for key in keys if key in annotations), "")


def _interfaces(service: Service, facts: Facts) -> str:
    """Return the remedy of LB038. It names the advertisements that list interfaces, and the interfaces that the nodes have."""
    advertisements = advertisements_of(observe.service(service), compiled(facts).config)
    listing = [advertisement.name for advertisement in advertisements.layer2 if advertisement.interfaces]
    if not listing:
        return "Repair the interface that the message names. IPv6 needs a link-local address on it."
    text = f"Correct or remove spec.interfaces in the L2Advertisement {join_limited(listing, 3)}, or repair the interface."
    if usable := interfaces.usable_names(facts):
        text += f" The speakers can use {join_limited(usable, 8)}."
    return text


def _advertisement(service: Service, facts: Facts) -> str:
    """Return which field keeps the advertisements from selecting a Service."""
    config = compiled(facts).config
    reduced = observe.service(service)
    pool = config.pool_of(reduced.recorded.addresses)
    if pool is None:
        return ""
    layer2, bgp = advertisements_of(reduced, config)
    for advertisements in (layer2, bgp):
        for selecting in advertisements:
            if selecting.node_selectors:
                return f"Correct the nodeSelectors of the advertisement {selecting.name}, or label a node to match them."
    for advertisements in (config.l2_advertisements, config.bgp_advertisements):
        for candidate in advertisements:
            if pool.name in candidate.pools and candidate.service_selectors:
                return (
                    f"Correct the serviceSelectors of the advertisement {candidate.name}, or label the Service to match them."
                )
    if config.peers and not config.l2_advertisements:
        return (
            f"Select pool {pool.name} in a BGPAdvertisement in namespace {facts.lb_namespace}: a BGPPeer "
            "alone advertises nothing."
        )
    return f"Select pool {pool.name} in an L2Advertisement or BGPAdvertisement in namespace {facts.lb_namespace}."
