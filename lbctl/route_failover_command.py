"""Builds the command that turns route failover on. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from config.model import Config, Peer
from config.rules import ROUTE_FAILOVER
from lbctl.output.shell import pasteable


def lacking(config: Config, peer: Peer) -> list[str]:
    """Return the names of a BGPPeer's BGPAdvertisements that may have Services without route failover."""
    covered_pools: set[str] = set()
    for advertisement in config.bgp_advertisements:
        if advertisement.route_failover and not advertisement.service_selectors:
            covered_pools |= advertisement.pools
    names = []
    for advertisement in config.bgp_advertisements:
        is_covered = advertisement.route_failover or advertisement.pools <= covered_pools
        reaches_peer = advertisement.peers is None or peer.name in advertisement.peers
        if reaches_peer and not is_covered:
            names.append(advertisement.name)
    return sorted(names)


def command(advertisements: Sequence[str], namespace: str) -> str:
    """Return the command that turns route failover on for these BGPAdvertisements."""
    annotation = f"{ROUTE_FAILOVER}=true"
    return pasteable(
        "kubectl annotate --overwrite -n {} bgpadvertisements.metallb.io {} {}", namespace, advertisements, annotation
    )
