"""Converts OpenELB's configuration: an Eip is a pool with its protocol, BgpConf the local BGP settings, BgpPeer a peer.

OpenELB allocates from an Eip automatically only if it is the default or is bound to namespaces. Its lowest priority wins,
including 0, which here means no priority, so all priorities are raised by one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from lbctl.documents.trees import Object, metadata_map
from lbctl.migrate.reading import FieldReader, by_kind
from lbctl.migrate.writing import ResourceWriter, seconds, selectors

GROUPS: Final = ("network.kubesphere.io/", "network.openelb.io/")
KINDS: Final = ("Eip", "BgpConf", "BgpPeer")
"""The kinds to convert. The group alone is not enough: KubeSphere also has network policies and Pod IP pools in it."""
DEFAULT: Final = "eip.openelb.kubesphere.io/is-default-eip"
REACH: Final = "can_reach:"
PORT: Final = 179


def can_convert(document: Object) -> bool:
    """Return whether this module converts a document."""
    return str(document.get("apiVersion", "")).startswith(GROUPS) and document.get("kind") in KINDS


def write(documents: Sequence[Object], writer: ResourceWriter) -> Iterable[FieldReader]:
    """Write the equivalent resources; yield the readers, whose notes the caller reports."""
    for pool in by_kind(documents, "Eip"):
        _pool(pool, writer)
        yield pool
    local_settings: dict[str, Any] = {}
    for bgp_conf in by_kind(documents, "BgpConf"):
        spec = bgp_conf.inner("spec")
        if spec.get("listenPort", 0) > 0:
            spec.warn("listenPort", "speakers never listen for BGP", "let the nodes connect to the routers")
        if local_settings:
            spec.warn("", "replaces an earlier BgpConf for all peers", "check myASN and routerID of each BGPPeer")
        local_settings = {"myASN": spec.get("as", 0), "routerID": spec.get("routerId", "") or spec.get("routerID", "")}
        yield bgp_conf
    for peer in by_kind(documents, "BgpPeer"):
        _peer(peer, local_settings, writer)
        yield peer


def _pool(pool: FieldReader, writer: ResourceWriter) -> None:
    spec = pool.inner("spec")
    allocation: dict[str, Any] = {}
    if namespaces := spec.strings("namespaces"):
        allocation["namespaces"] = namespaces
    if labels := spec.get("namespaceSelector", dict[str, Any]()):
        allocation["namespaceSelectors"] = [{"matchLabels": labels}]
    priority = spec.get("priority", 0)
    if allocation:
        allocation["priority"] = priority + 1
    elif priority:
        spec.skip("priority", "has no equivalent for a pool without namespaces")
    is_default = metadata_map(pool.value, "annotations").get(DEFAULT) == "true"
    automatic = bool(allocation) or is_default
    closed = spec.get("disable", False) or not automatic
    name = writer.pool(
        pool.ref.name, spec.strings("address"), autoAssign=False if closed else None, serviceAllocation=allocation
    )
    protocol = spec.get("protocol", "bgp")
    interface = spec.get("interface", "")
    advertisement: dict[str, Any] = {"ipAddressPools": [name]}
    if protocol == "bgp":
        writer.add("BGPAdvertisement", name, advertisement)
        return
    if interface.startswith(REACH):
        spec.warn(
            "interface",
            f"{interface} is not supported, so all interfaces are used",
            "list the interfaces, or use a pattern such as eth*",
        )
        interface = ""
    writer.add("L2Advertisement", name, advertisement | {"interfaces": [interface] if interface else []})


def _peer(peer: FieldReader, local_settings: dict[str, Any], writer: ResourceWriter) -> None:
    spec = peer.inner("spec")
    conf = spec.inner("conf")
    hops = spec.inner("ebgpMultihop")
    hops.multihop("multihopTtl")  # Only for its note about a limit; `enabled` decides.
    timers = spec.inner("timers").inner("config")
    transport = spec.inner("transport")
    port = transport.get("remotePort", PORT)
    session = {
        **local_settings,
        "peerASN": conf.get("peerAs", 0) or conf.get("peerAS", 0),
        "peerAddress": conf.get("neighborAddress", ""),
        "peerPort": port if port != PORT else None,
        "password": conf.get("authPassword", ""),
        "holdTime": _seconds(timers, "holdTime"),
        "keepaliveTime": _seconds(timers, "keepaliveInterval"),
        "ebgpMultiHop": hops.get("enabled", False) or None,
        "enableGracefulRestart": spec.inner("gracefulRestart").inner("config").get("enabled", False) or None,
        "dualStackAddressFamily": _has_other_family(spec, conf.get("neighborAddress", "")) or None,
        "nodeSelectors": selectors(spec.get("nodeSelector", dict[str, Any]())),
    }
    writer.add("BGPPeer", peer.ref.name, session)


def _has_other_family(spec: FieldReader, address: str) -> bool:
    """Return whether a session carries routes of another family than its own address."""
    families = set()
    for entry in spec.each("afiSafis"):
        config = entry.inner("config")
        family = config.inner("family")
        afi = family.get("afi", "")
        if family.get("safi", "SAFI_UNICAST") != "SAFI_UNICAST":
            family.skip("safi")
        if config.get("enabled", True):
            families.add(afi)
    other_family = "AFI_IP" if ":" in address else "AFI_IP6"
    return other_family in families


def _seconds(timers: FieldReader, name: str) -> str:
    """Return seconds as a duration; OpenELB may write a fraction."""
    text, _, _ = timers.get(name, "").partition(".")
    if text.isascii() and text.isdigit():
        return seconds(int(text))
    return text
