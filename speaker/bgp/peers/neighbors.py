"""Decides which BGP sessions this node has. No I/O.

Other packages import from here. peering.py builds the session of a single BGPPeer; this module
selects the peers for this node, and router_ids.py keeps their sessions distinct for ExaBGP.
A peering is a BGPPeer with the settings of its session. An unnumbered peer names an interface instead of an address.

A peer that is invalid on this node gets a Problem and does not affect other peers.
Its last valid version stays in effect. For example, if its Secret is deleted, the session keeps
the old password, and the Problem is only a warning.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from ipaddress import IPv6Address
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from config.model import Config, InterfaceName, ObjectRef, Peer, PeerName
from config.problem import Finding, Problem, Severity
from config.selectors import selects
from speaker.bgp.exabgp import config_file
from speaker.bgp.peers.addresses import (
    link_local_address,
)
from speaker.bgp.peers.model import NodeFacts, Peering, PeeringSet
from speaker.bgp.peers.peering import Resolution, resolve_peer
from speaker.bgp.peers.router_ids import with_distinct_router_ids

LAST_VALID_STAYS: Final = "the session keeps its last valid settings until this speaker restarts"


def resolve_peerings(
    config: Config,
    facts: NodeFacts,
    last_valid: Mapping[PeerName, Peer] = MappingProxyType({}),
    running: Sequence[Peering] = (),
) -> PeeringSet:
    """Return the BGP sessions that a node should have, from the BGPPeers and the node's properties.

    Two arguments come from the previous result. `last_valid` is its `valid`: the versions to fall back on.
    `running` is its `peerings`, so that a new session does not take the router ID of a running one.
    """
    peerings: list[Peering] = []
    findings: dict[str, list[Finding]] = {}
    for_other_nodes: set[PeerName] = set()
    discovery_interfaces: dict[InterfaceName, IPv6Address] = {}
    # A last valid version is remembered until a newer one gives a session, or the BGPPeer is deleted.
    next_last_valid = {peer.name: last_valid[peer.name] for peer in config.peers if peer.name in last_valid}
    for peer in sorted(config.peers, key=lambda peer: peer.name):
        if not selects(peer.node_selectors, facts.labels):
            for_other_nodes.add(peer.name)
            continue
        resolution = _resolve_or_fall_back(peer, last_valid.get(peer.name), config, facts)
        findings[peer.name] = resolution.findings
        if resolution.peering is not None:
            peerings.append(resolution.peering)
            next_last_valid[peer.name] = resolution.peer
        # An unnumbered peer has no session until its router is discovered, so discovery must not depend on one.
        discovery_interfaces |= _discovery_interface(peer, facts)
        # After a fallback, resolution.peer is the last valid version, which may name another interface.
        discovery_interfaces |= _discovery_interface(resolution.peer, facts)

    peerings = with_distinct_router_ids(peerings, running, config, facts)
    # Drop each session that ExaBGP still cannot tell from an earlier one.
    duplicates = config_file.check([peering.neighbor for peering in peerings])
    for name, finding in duplicates.items():
        findings[name] = [finding]
    return PeeringSet(
        peerings=tuple(peering for peering in peerings if peering.peer not in duplicates),
        problems=_problems(findings, facts.namespace),
        elsewhere=frozenset(for_other_nodes),
        unnumbered=MappingProxyType(discovery_interfaces),
        valid=MappingProxyType(next_last_valid),
    )


def _discovery_interface(peer: Peer, facts: NodeFacts) -> dict[InterfaceName, IPv6Address]:
    """Return the interface on which to discover a peer's router, with our link-local address; empty if either is missing."""
    if not peer.interface:
        return {}
    own_address = link_local_address(peer.interface, facts)
    if own_address is None:
        return {}
    return {peer.interface: own_address}


def _resolve_or_fall_back(peer: Peer, last_valid: Peer | None, config: Config, facts: NodeFacts) -> Resolution:
    """Build a BGPPeer's session, from its last valid version if the current one is invalid.

    The errors and warnings are those of the current version.
    """
    current = resolve_peer(peer, config, facts)
    if current.peering is not None or last_valid is None:
        return current
    fallback = resolve_peer(last_valid, config, facts)
    if fallback.peering is None:  # Neither version gives a session, so the errors stay errors.
        # The old version may only lack its router. Returning it keeps discovery running on its interface.
        return replace(fallback, findings=current.findings)
    warnings = [_as_warning(error) for error in current.findings]
    return replace(fallback, findings=warnings)


def _as_warning(error: Finding) -> Finding:
    message = f"{error.message}; {LAST_VALID_STAYS}"
    return Finding(error.path, error.code, message, error.remedy, error.value, Severity.WARNING)


def _problems(findings_by_peer: Mapping[str, list[Finding]], namespace: str) -> tuple[Problem, ...]:
    problems: list[Problem] = []
    for name, findings in findings_by_peer.items():
        peer = ObjectRef("BGPPeer", namespace, name)
        problems += [Problem.of(peer, finding) for finding in findings]
    problems.sort(key=lambda problem: (problem.object, problem.path, problem.code))
    return tuple(problems)
