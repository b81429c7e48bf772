"""Converts Cilium's pools, layer 2 policies, and both versions of its BGP control plane.

Cilium advertises a Service only if a selector matches it, so an advertisement without one is skipped. Its selectors treat a
Service's name and namespace as labels; in metallb-py only pools can select namespaces.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from config.kinds.meta import LabelSelector
from config.selectors import compile_selector, matches
from lbctl.documents.trees import Object, metadata_map
from lbctl.migrate.reading import FieldReader, by_kind
from lbctl.migrate.writing import ResourceWriter, seconds, selectors, without_ends

GROUP: Final = "cilium.io"
KIND_PREFIXES: Final = ("CiliumLoadBalancer", "CiliumL2", "CiliumBGP")
"""The kinds that configure its load balancer. The group also has network policies, and much else."""
NAMESPACE: Final = "io.kubernetes.service.namespace"
NAME: Final = "io.kubernetes.service.name"
WELL_KNOWN: Final = {
    "internet": "0:0", "planned-shut": "65535:0", "graceful-shutdown": "65535:0", "accept-own": "65535:1",
    "llgr-stale": "65535:6", "no-llgr": "65535:7", "blackhole": "65535:666", "no-export": "65535:65281",
    "no-advertise": "65535:65282", "no-export-subconfed": "65535:65283", "no-peer": "65535:65284",
}  # fmt: skip
ANNOUNCED: Final = "LoadBalancerIP"
PORT: Final = 179
Peers = list[tuple[str, Mapping[str, Any]]]
"""A peer's name and its advertisement selector, once per address family."""


def can_convert(document: Object) -> bool:
    """Return whether this module converts a document."""
    in_group = str(document.get("apiVersion", "")).startswith(f"{GROUP}/")
    return in_group and str(document.get("kind", "")).startswith(KIND_PREFIXES)


def write(documents: Sequence[Object], writer: ResourceWriter) -> Iterable[FieldReader]:
    """Write the equivalent resources; yield the readers, whose notes the caller reports."""
    for pool in by_kind(documents, "CiliumLoadBalancerIPPool"):
        _pool(pool, writer)
        yield pool
    for policy in by_kind(documents, "CiliumL2AnnouncementPolicy"):
        _layer2(policy, writer)
        yield policy
    for policy in by_kind(documents, "CiliumBGPPeeringPolicy"):
        _peering(policy, writer)
        yield policy
    settings = {config.ref.name: config for config in by_kind(documents, "CiliumBGPPeerConfig")}
    peers: Peers = []
    for cluster in by_kind(documents, "CiliumBGPClusterConfig"):
        peers += _cluster(cluster, settings, writer)
        yield cluster
    for advertisement in by_kind(documents, "CiliumBGPAdvertisement"):
        _advertisement(advertisement, peers, writer)
        yield advertisement
    yield from settings.values()


def _pool(pool: FieldReader, writer: ResourceWriter) -> None:
    spec = pool.inner("spec")
    with_ends = spec.get("allowFirstLastIPs", "Yes") != "No"
    addresses = []
    for block in (*spec.each("blocks"), *spec.each("cidrs")):
        cidr = block.get("cidr", "")
        first = block.get("start", "")
        last = block.get("stop", first)
        if not cidr:
            addresses.append(f"{first}-{last}")
        elif with_ends:
            addresses.append(cidr)
        else:
            addresses.append(without_ends(cidr))
    selector = spec.inner("serviceSelector")
    namespaces, labels = _split(selector)
    disabled = spec.get("disabled", False)
    by_name = NAME in _keys(selector)
    if by_name:
        text = "pools cannot select Services by name, so autoAssign is off for this one"
        spec.warn("serviceSelector", text, f"annotate the Service: metallb.io/address-pool: {pool.ref.name}")
    closed = disabled or by_name
    allocation: dict[str, Any] = {}
    if namespaces:
        allocation["namespaces"] = namespaces
    if labels:
        allocation["serviceSelectors"] = labels
    writer.pool(pool.ref.name, addresses, autoAssign=False if closed else None, serviceAllocation=allocation)


def _keys(selector: FieldReader) -> set[str]:
    expressions = selector.get("matchExpressions", list[Any]())
    return {
        *selector.get("matchLabels", dict[str, Any]()),
        *(str(expression.get("key")) for expression in expressions if isinstance(expression, Mapping)),
    }


def _split(selector: FieldReader) -> tuple[list[str], list[Mapping[str, Any]]]:
    """Split a selector of Services: return the namespaces that it names, and the rest of it, which is about labels."""
    labels = dict(selector.get("matchLabels", dict[str, Any]()))
    namespaces = [str(labels.pop(NAMESPACE))] if NAMESPACE in labels else []
    labels.pop(NAME, None)
    expressions = []
    for expression in selector.each("matchExpressions"):
        key = expression.get("key", "")
        operator = expression.get("operator", "")
        values = expression.strings("values")
        if key == NAMESPACE and operator == "In":
            namespaces += values
        elif key == NAMESPACE:
            text = f"namespaces cannot be selected with the operator {operator}"
            expression.warn("operator", text, "list them in serviceAllocation.namespaces")
        elif key != NAME:
            expressions.append(expression.value)
    return namespaces, selectors({"matchLabels": labels, "matchExpressions": expressions})


def _announced(spec: FieldReader, name: str) -> list[Mapping[str, Any]]:
    """Return the selectors of the Services that an advertisement is for."""
    selector = spec.inner(name)
    _, labels = _split(selector)
    if unsupported := _keys(selector) & {NAME, NAMESPACE}:
        text = f"advertisements select Services only by label, not by {' and '.join(sorted(unsupported))}"
        spec.warn(name, text, "label these Services, or give them a pool of their own and advertise that")
    return labels


def _layer2(policy: FieldReader, writer: ResourceWriter) -> None:
    spec = policy.inner("spec")
    if spec.get("externalIPs", False):
        spec.warn(
            "externalIPs",
            "spec.externalIPs of Services are not announced",
            "make them Services of type LoadBalancer",
        )
    if not spec.get("loadBalancerIPs", False):
        spec.ignore("serviceSelector", "nodeSelector", "interfaces")
        return
    advertisement = {
        "interfaces": spec.interfaces("interfaces"),
        "nodeSelectors": selectors(spec.get("nodeSelector", dict[str, Any]())),
        "serviceSelectors": _announced(spec, "serviceSelector"),
    }
    writer.add("L2Advertisement", policy.ref.name, advertisement)


def _session(peer: FieldReader, port: int) -> dict[str, Any]:
    """Return the fields of a session that both generations share."""
    hold = peer.get("holdTimeSeconds", 0)
    keepalive = peer.get("keepAliveTimeSeconds", 0)
    connect = peer.get("connectRetryTimeSeconds", 0)
    return {
        "peerPort": port if port not in {0, PORT} else None,
        "holdTime": seconds(hold),
        "keepaliveTime": seconds(keepalive),
        "connectTime": seconds(connect),
    }


def _peer_options(peer: FieldReader, ttl_field: str, address: str, node: Mapping[str, Any]) -> dict[str, Any]:
    restart = peer.inner("gracefulRestart")
    secret = peer.get("authSecretRef", "")
    if secret:
        remedy = "copy it there, with the type kubernetes.io/basic-auth"
        peer.warn("authSecretRef", f"the Secret {secret} must be in the speakers' namespace", remedy, "moved")
    families = set()
    for family in peer.each("families"):
        family.ignore("advertisements")
        if family.get("safi", "unicast") != "unicast":
            family.skip("safi")
        families.add(family.get("afi", ""))
    own_family = "ipv6" if ":" in address else "ipv4"
    return {
        "ebgpMultiHop": peer.multihop(ttl_field) or None,
        "enableGracefulRestart": restart.get("enabled", False) or None,
        "passwordSecret": {"name": secret} if secret else None,
        "dualStackAddressFamily": families != {own_family} or None,
        "nodeSelectors": selectors(node),
    }


def _peering(policy: FieldReader, writer: ResourceWriter) -> None:
    """Convert the first generation, where one object has the peers and their routes."""
    spec = policy.inner("spec")
    node = spec.get("nodeSelector", dict[str, Any]())
    for router in spec.each("virtualRouters"):
        names = []
        for peer in router.each("neighbors"):
            session = {
                "myASN": router.get("localASN", 0),
                "peerASN": peer.get("peerASN", 0),
                "peerAddress": peer.get("peerAddress", "").partition("/")[0],
                **_session(peer, peer.get("peerPort", 0)),
                **_peer_options(peer, "eBGPMultihopTTL", peer.get("peerAddress", ""), node),
            }
            suffix = session["peerAddress"].replace(":", "-")
            names.append(writer.add("BGPPeer", f"{policy.ref.name}-{suffix}", session))
        selected = router.get("serviceAdvertisements", [ANNOUNCED])
        _other_addresses(router, "serviceAdvertisements")
        if "serviceSelector" in router.value and ANNOUNCED in selected:
            advertisement = {"serviceSelectors": _announced(router, "serviceSelector"), "peers": names}
            writer.add("BGPAdvertisement", policy.ref.name, advertisement)


def _other_addresses(reader: FieldReader, name: str) -> None:
    for kind in reader.strings(name):
        if kind != ANNOUNCED:
            reader.warn(name, "only LoadBalancer IPs are advertised", f"keep advertising {kind} with Cilium")


def _cluster(cluster: FieldReader, settings: Mapping[str, FieldReader], writer: ResourceWriter) -> Peers:
    """Convert the peers of the second generation. The address families of their settings select the advertisements."""
    spec = cluster.inner("spec")
    peers: Peers = []
    node = spec.get("nodeSelector", dict[str, Any]())
    for instance in spec.each("bgpInstances"):
        instance.ignore("name")
        for peer in instance.each("peers"):
            name = peer.get("name", "")
            config_ref = peer.inner("peerConfigRef")
            config_ref.ignore("group", "kind")
            config = settings.get(config_ref.get("name", ""))
            if not peer.get("peerAddress", ""):
                peer.warn("peerAddress", "a peer without an address was skipped", "create a BGPPeer with the router's address")
                peer.ignore("peerASN", "autoDiscovery")
                continue
            if config is None and config_ref.get("name", ""):
                config_ref.warn("name", "these settings are not in the files", "also pass the CiliumBGPPeerConfig")
            config_spec = config.inner("spec") if config else FieldReader(cluster.ref, {})
            session = {
                "myASN": instance.get("localASN", 0),
                "peerASN": peer.get("peerASN", 0),
                "peerAddress": peer.get("peerAddress", ""),
                **_session(config_spec.inner("timers"), config_spec.inner("transport").get("peerPort", 0)),
                **_peer_options(config_spec, "ebgpMultihop", peer.get("peerAddress", ""), node),
            }
            written = writer.add("BGPPeer", name, session)
            wanted = [family.get("advertisements", dict[str, Any]()) for family in config_spec.each("families")]
            if any(selector != wanted[0] for selector in wanted):
                config_spec.warn(
                    "families", "each advertisement now applies to both families", "restrict it with ipAddressPools"
                )
            peers += [(written, selector) for selector in wanted]
    return peers


def _advertisement(advertisement: FieldReader, peers: Peers, writer: ResourceWriter) -> None:
    labels = metadata_map(advertisement.value, "labels")
    selecting = [(name, selector) for name, selector in peers if selector]  # An empty selector selects nothing.
    selected = sorted({name for name, selector in selecting if _matches(selector, labels)})
    for entry in advertisement.inner("spec").each("advertisements"):
        kind = entry.get("advertisementType", "")
        service = entry.inner("service")
        if kind != "Service" or ANNOUNCED not in service.get("addresses", list[Any]()):
            entry.warn("advertisementType", "only LoadBalancer IPs are advertised", f"keep advertising {kind} with Cilium")
            entry.ignore("selector", "attributes")
            continue
        if "selector" not in entry.value:
            entry.warn("selector", "selects no Service, so it advertises nothing", "remove it")
            entry.ignore("attributes")
            continue
        if not selected:
            entry.warn(
                "advertisementType",
                "skipped: no peer in these files selects it",
                "also pass the CiliumBGPPeerConfig",
            )
            entry.ignore("selector", "attributes")
            continue
        _other_addresses(service, "addresses")
        attributes = entry.inner("attributes")
        spec = {
            "serviceSelectors": _announced(entry, "selector"),
            "peers": selected,
            "aggregationLength": service.get("aggregationLengthIPv4", 0) or None,
            "aggregationLengthV6": service.get("aggregationLengthIPv6", 0) or None,
            "localPref": attributes.get("localPreference", 0) or None,
            "communities": _communities(attributes.inner("communities")),
        }
        writer.add("BGPAdvertisement", advertisement.ref.name, spec)


def _communities(communities: FieldReader) -> list[str]:
    well_known = [WELL_KNOWN.get(name, name) for name in communities.strings("wellKnown")]
    large = [f"large:{value}" for value in communities.strings("large")]
    return [*communities.strings("standard"), *well_known, *large]


def _matches(selector: Mapping[str, Any], labels: Mapping[str, Any]) -> bool:
    try:
        return matches(compile_selector(msgspec.convert(selector, LabelSelector)), labels)
    except msgspec.ValidationError:
        return False
