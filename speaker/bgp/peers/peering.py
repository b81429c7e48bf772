"""Turns one BGPPeer into the settings of its BGP and BFD sessions on this node. No I/O.

Each helper derives one setting. It appends warnings to `findings`, and raises _InvalidPeerError
if the peer can have no session. Passwords never appear in a message.

An unnumbered peer names an interface, on which the router's link-local address is discovered.
With GTSM (RFC 5082), both ends send with TTL 255 and accept nothing less, which proves that they share a link.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from types import MappingProxyType
from typing import Final

import msgspec

from config import peer_limits
from config.model import BfdProfile, Config, InterfaceName, IPAddress, Peer
from config.problem import Finding, Severity
from config.rules import GTSM
from speaker.bgp.model import CONNECT_TIME_S, Family, Neighbor
from speaker.bgp.peers.addresses import (
    Location,
    choose_router_id,
    has_address,
    link_local_address,
    link_to,
    reachable_address,
)
from speaker.bgp.peers.model import Bfd, NodeFacts, Peering
from speaker.decide.time_limits import GRACEFUL_RESTART_S

HOLD_TIME_S: Final = 90
"""The default hold time (RFC 4271 section 10, and MetalLB)."""
RECOMMENDED_HOLD_TIME_S: Final = 9
"""The hold time to recommend for peers without BFD.

Keepalives are then 3 s apart, which leaves 6 s for packet loss, TCP's backoff or a busy node.
"""
TTL_MAX: Final = 255
"""The TTL of a packet that no router has forwarded (RFC 5082 section 3)."""
RESERVED_AS: Final = 2**32 - 1
"""A reserved AS number (RFC 7300). No router has it, so expecting it makes ExaBGP reject a session."""
NO_ROUTER: Final = "no-router"
"""The problem code of an unnumbered peer until its router is discovered."""
BFD_INTERVAL_MS: Final = 300
BFD_INTERVAL_MIN_MS: Final = 50
"""The shortest BFD interval that a Python process can sustain on a busy host."""
BFD_MULTIPLIER: Final = 3
BFD_MINIMUM_TTL: Final = 254
"""FRR's default for multihop sessions (RFC 5883 section 5 leaves it open)."""


class _InvalidPeerError(Exception):
    """Aborts building one neighbor; never leaves this module."""

    def __init__(self, finding: Finding) -> None:
        super().__init__(finding.message)
        self.finding = finding


class Resolution(msgspec.Struct, frozen=True):
    """The result of building a BGPPeer's session, with its password filled in. If `peering` is None, `findings` say why."""

    peer: Peer
    peering: Peering | None
    findings: list[Finding]


def resolve_peer(peer: Peer, config: Config, facts: NodeFacts) -> Resolution:
    """Build the session of one peer. Never raises."""
    findings: list[Finding] = []
    try:
        password = _password(peer, facts)
        peer = dataclasses.replace(peer, password=password, password_secret="")
        peering = _peering(peer, config, facts, findings)
    except _InvalidPeerError as error:
        return Resolution(peer, None, [error.finding])
    except Exception as error:  # noqa: BLE001 - A bug must affect this peer only.
        message = f"internal error: {type(error).__name__}: {error}"
        remedy = "report this bug in metallb-py, with the object"
        return Resolution(peer, None, [Finding("spec", "failure", message, remedy)])
    return Resolution(peer, peering, findings)


def _invalid(path: str, code: str, message: str, remedy: str, value: str) -> _InvalidPeerError:
    return _InvalidPeerError(Finding(path, code, message, remedy, value))


def _warning(path: str, code: str, message: str, remedy: str, value: str = "") -> Finding:
    return Finding(path, code, message, remedy, value, Severity.WARNING)


def _peering(peer: Peer, config: Config, facts: NodeFacts, findings: list[Finding]) -> Peering:
    refusal = peer_limits.refusal(peer)
    if refusal is not None:
        raise _InvalidPeerError(refusal)
    location = _locate(peer, facts)
    local = _source_address(peer, facts, findings)
    # localASN overrides myASN for this session.
    local_as = peer.local_asn or peer.my_asn
    peer_as = _peer_as(peer, local_as, facts, findings)
    next_hops = dict(_next_hops(peer, location, local, facts, findings))
    families = _families(peer, location)

    directly_connected = location.link is not None
    multihop = peer.ebgp_multi_hop or not directly_connected
    external = peer_as != local_as  # Also if peer_as is None, which stands for dynamicASN: external.
    # Plain iBGP may cross routers without ebgpMultiHop, so it needs no warning.
    configured_as_single_hop = (external or peer.gtsm) and not peer.ebgp_multi_hop
    if configured_as_single_hop and not directly_connected:
        findings.append(_multihop_warning(location, peer))

    neighbor = Neighbor(
        name=peer.name,
        peer=location.peer,
        local=local,
        local_as=local_as,
        peer_as=peer_as,
        router_id=choose_router_id(peer, location, local, facts),
        port=peer.port,
        hold_time_s=_hold_time(peer, findings),
        connect_time_s=peer.connect_time_s or CONNECT_TIME_S,
        families=families,
        # IPv6 next hops for IPv4 routes (RFC 8950) are negotiated even if our own routes need none.
        # GoBGP always sends them, and ExaBGP would otherwise end the session when it receives one.
        extended_next_hop=location.peer.version == 6 and Family.IPV4 in families,
        graceful_restart_s=GRACEFUL_RESTART_S if peer.graceful_restart else None,
        interface=location.device,
        outgoing_ttl=_outgoing_ttl(peer, single_hop_ebgp=external and not multihop),
        incoming_ttl=TTL_MAX if peer.gtsm else None,
        password=peer.password,
    )
    profile = config.bfd_profiles.get(peer.bfd_profile)
    bfd = None if profile is None else _bfd(profile, neighbor, multihop=multihop, findings=findings)
    return Peering(peer.name, neighbor, MappingProxyType(next_hops), bfd, peer.vrf)


def _outgoing_ttl(peer: Peer, *, single_hop_ebgp: bool) -> int | None:
    """Return the TTL of our packets; None keeps the default. With GTSM (RFC 5082) the router accepts only 255."""
    if peer.gtsm:
        return TTL_MAX
    if single_hop_ebgp:
        return 1
    return None


def _multihop_warning(location: Location, peer: Peer) -> Finding:
    if peer.gtsm:
        message = f"{location.peer} is not directly connected, and GTSM drops multihop packets"
        return _warning(f'metadata.annotations["{GTSM}"]', "multi-hop", message, "remove the annotation for a multihop peer")
    message = f"{location.peer} is not directly connected, and ebgpMultiHop is not set; the session is tried as multihop"
    return _warning("spec.ebgpMultiHop", "multi-hop", message, "set ebgpMultiHop: true if this is a multihop peer")


def _locate(peer: Peer, facts: NodeFacts) -> Location:
    """Return a router's address and interface; reject a device that this node lacks, or to which ExaBGP cannot bind."""
    device = peer.interface or peer.vrf
    if device and not facts.can_bind_to_device:
        path = "spec.interface" if peer.interface else "spec.vrf"
        message = "the kernel of this node lets only privileged processes bind to an interface, and ExaBGP is unprivileged"
        remedy = "upgrade the node to Linux 5.7 or newer, select other nodes, or use peerAddress without a VRF"
        raise _invalid(path, "kernel", message, remedy, device)
    if peer.vrf and InterfaceName(peer.vrf) not in facts.links:
        message = f"this node has no VRF device {peer.vrf}"
        raise _invalid("spec.vrf", "no-device", message, "create it, or select other nodes", peer.vrf)
    if peer.interface is not None:
        return _locate_unnumbered(peer.interface, facts)
    assert peer.address is not None, "a compiled peer has an address or an interface"
    return Location(peer.address, link=link_to(peer.address, peer.vrf, facts), device=peer.vrf)


def _locate_unnumbered(interface: InterfaceName, facts: NodeFacts) -> Location:
    path = "spec.interface"
    if interface not in facts.links:
        message = f"this node has no interface {interface}"
        raise _invalid(path, "no-device", message, "create it, or select other nodes", interface)
    if link_local_address(interface, facts) is None:
        message = f"{interface} has no IPv6 link-local address, which BGP unnumbered requires"
        raise _invalid(path, "no-link-local", message, "enable IPv6 on the interface", interface)
    router = facts.routers.get(interface)
    if router is None:
        message = f"no Router Advertisement received on {interface}"
        remedy = "enable IPv6 Router Advertisements on the router's interface"
        raise _invalid(path, NO_ROUTER, message, remedy, interface)
    return Location(router, link=interface, device=interface)


def _source_address(peer: Peer, facts: NodeFacts, findings: list[Finding]) -> IPAddress | None:
    """Return the source address of the session; None lets the kernel choose."""
    source = peer.source_address
    if source is None:
        if peer.interface is None:
            return None
        # An unnumbered router accepts only the address from which we send Router Advertisements.
        return link_local_address(peer.interface, facts)
    if has_address(source, facts):
        return source
    message = f"this node has no address {source}; the session uses the source address that the kernel chooses"
    remedy = "assign it to the node, or select other nodes"
    findings.append(_warning("spec.sourceAddress", "no-address", message, remedy, str(source)))
    return None


def _password(peer: Peer, facts: NodeFacts) -> str:
    """Return the password from its Secret or the peer. Messages say only where it comes from."""
    name = peer.password_secret
    if not name:
        return peer.password
    path = "spec.passwordSecret"
    data = facts.secrets.get(name, b"")
    try:
        password = data.decode().strip()  # `echo word | base64` adds a newline.
    except UnicodeDecodeError:
        message = f"the password in Secret {name} is not valid UTF-8"
        remedy = "encode it as UTF-8"
        raise _invalid(path, "no-password", message, remedy, name) from None
    if not password:
        message = f"Secret {name} has no password" if name in facts.secrets else f"there is no Secret {name} with a password"
        remedy = "use a Secret of type kubernetes.io/basic-auth with the key password, in the BGPPeer's namespace"
        raise _invalid(path, "no-password", message, remedy, name)
    return password


def _peer_as(peer: Peer, local_as: int, facts: NodeFacts, findings: list[Finding]) -> int | None:
    """Return the AS to expect from the router; None accepts any.

    `dynamicASN: external` means any AS but our own, whereas a Neighbor expects either one AS or any. So the
    session first accepts any. If the router's OPEN then shows our own AS, it expects RESERVED_AS, which never matches.
    """
    if peer.dynamic_asn is None:
        return peer.peer_asn
    if peer.dynamic_asn == "internal":
        return local_as
    learned = facts.asns.get(peer.name)  # None until the router has sent an OPEN.
    if learned == local_as:
        message = f"the router uses the local ASN {learned}, but dynamicASN is external; the session is rejected"
        findings.append(
            _warning("spec.dynamicASN", "asn", message, "set dynamicASN: internal, or correct the router's ASN", "external")
        )
        return RESERVED_AS
    # Go on accepting any AS: configuring the learned one would make ExaBGP restart the session, and the router drop our routes.
    return None


def _families(peer: Peer, location: Location) -> tuple[Family, ...]:
    if peer.dual_stack or peer.interface is not None:
        return Family.IPV4, Family.IPV6
    return (Family.IPV4,) if location.peer.version == 4 else (Family.IPV6,)


def _next_hops(
    peer: Peer, location: Location, local: IPAddress | None, facts: NodeFacts, findings: list[Finding]
) -> Iterator[tuple[Family, IPAddress | None]]:
    """Yield each family that can be advertised, with its next hop; None means next-hop-self."""
    for family in _families(peer, location):
        version = 4 if family is Family.IPV4 else 6
        if version == location.peer.version:
            yield family, None
            continue
        next_hop = _other_family_next_hop(version, location, local, facts)
        if next_hop is not None:
            yield family, next_hop
            continue
        message = (
            f"this node has no IPv{version} address that {location.peer} can use as next hop; "
            f"no IPv{version} routes are advertised"
        )
        remedy = f"add an IPv{version} address to the interface facing the router, or disable dualStackAddressFamily"
        findings.append(_warning("spec.dualStackAddressFamily", "no-next-hop", message, remedy))


def _other_family_next_hop(version: int, location: Location, local: IPAddress | None, facts: NodeFacts) -> IPAddress | None:
    """Return the next hop for routes whose IP version is not the session's; None if there is none."""
    router_is_link_local = location.peer.version == 6 and location.peer.is_link_local
    if router_is_link_local and location.link is not None:
        # BGP unnumbered: IPv4 routes get our IPv6 link-local address as their next hop (RFC 8950).
        return link_local_address(location.link, facts)
    address = reachable_address(version, location, local, facts)
    if address is None and version == 4:
        # Without an IPv4 address, fall back on an IPv6 next hop (RFC 8950). `local` is the session's IPv6 source.
        return local or reachable_address(6, location, local, facts)
    return address


def _hold_time(peer: Peer, findings: list[Finding]) -> int:
    if peer.hold_time_s is None:
        return HOLD_TIME_S
    hold_s = int(peer.hold_time_s)
    keepalive_s = peer.keepalive_time_s
    if keepalive_s is not None and int(keepalive_s) != hold_s // 3:
        message = (
            f"keepaliveTime {keepalive_s:g}s is not a third of holdTime {hold_s}s; keepalives are sent every {hold_s // 3}s"
        )
        findings.append(
            _warning("spec.keepaliveTime", "keepalive", message, "omit keepaliveTime, or set it to a third of holdTime")
        )
    return hold_s


def _bfd(profile: BfdProfile, neighbor: Neighbor, *, multihop: bool, findings: list[Finding]) -> Bfd:
    if profile.echo_mode:
        message = f"BFDProfile {profile.name} has echoMode, which is not supported; only control packets are used"
        findings.append(_warning("spec.bfdProfile", "bfd-echo", message, "lower transmitInterval and receiveInterval instead"))
    transmit_ms = profile.transmit_interval_ms or BFD_INTERVAL_MS
    receive_ms = profile.receive_interval_ms or BFD_INTERVAL_MS
    shortest_ms = min(transmit_ms, receive_ms)
    if shortest_ms < BFD_INTERVAL_MIN_MS:
        message = f"BFDProfile {profile.name} has an interval below {BFD_INTERVAL_MIN_MS} ms; using {BFD_INTERVAL_MIN_MS} ms"
        remedy = f"set it to {BFD_INTERVAL_MIN_MS} or more"
        findings.append(_warning("spec.bfdProfile", "bfd-interval", message, remedy, str(shortest_ms)))
    return Bfd(
        peer=neighbor.peer,
        local=neighbor.local,
        interface=neighbor.interface,
        multihop=multihop,
        minimum_ttl=profile.minimum_ttl or BFD_MINIMUM_TTL,
        transmit_interval_ms=max(transmit_ms, BFD_INTERVAL_MIN_MS),
        receive_interval_ms=max(receive_ms, BFD_INTERVAL_MIN_MS),
        detect_multiplier=profile.detect_multiplier or BFD_MULTIPLIER,
        passive=profile.passive_mode,
    )
