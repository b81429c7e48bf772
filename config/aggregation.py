"""Finds aggregated BGP routes that break `externalTrafficPolicy: Local`, for `lbctl check`, `doctor` and `explain`.

A node advertises an aggregate for any one Service in it, and so attracts the traffic of all others. It drops that of a Local
Service without a Pod there, unless the router also has the Service's host route.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from config.model import BgpAdvertisement, Config, PeerName, Pool
from config.selectors import selects

CODE: Final = "LB088"
_HOST_LENGTH: Final = {4: 32, 6: 128}


def without_host_route(config: Config, pool: Pool, labels: Mapping[str, str], versions: Collection[int]) -> str:
    """Return a warning if some peer gets only an aggregate for a Local Service with these labels and IP versions; else ""."""
    of_pool = [advertisement for advertisement in config.bgp_advertisements if pool.name in advertisement.pools]
    applying = [advertisement for advertisement in of_pool if selects(advertisement.service_selectors, labels)]
    for version in sorted(versions):
        host_routed = [advertisement for advertisement in applying if _length(advertisement, version) == _HOST_LENGTH[version]]
        peers_with_host_route: set[PeerName] = set()
        for advertisement in host_routed:
            peers_with_host_route |= _peers(advertisement, config)
        for advertisement in applying:
            peers_without_host_route = _peers(advertisement, config) - peers_with_host_route
            if not host_routed or peers_without_host_route:
                length = _length(advertisement, version)
                return (
                    f"BGPAdvertisement {advertisement.name} aggregates the IP of this Local Service to a /{length}, "
                    "so nodes without its Pods can receive its traffic and drop it"
                )
    return ""


def _length(advertisement: BgpAdvertisement, version: int) -> int:
    return advertisement.aggregation_length if version == 4 else advertisement.aggregation_length_v6


def _peers(advertisement: BgpAdvertisement, config: Config) -> set[PeerName]:
    existing = {peer.name for peer in config.peers}
    return existing if advertisement.peers is None else existing & advertisement.peers
