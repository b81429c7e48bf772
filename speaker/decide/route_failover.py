"""Which Services have route failover, by the annotation of their BGPAdvertisements. bgp/advertising/outbidding.py does it."""

from __future__ import annotations

from enum import IntFlag

from config.eligibility import selecting
from config.model import BgpAdvertisement, Config
from speaker.decide import election
from speaker.decide.world import Cluster, Service


class Kept(IntFlag):
    """Why a router would keep a node's routes after the node's death. The values are in health reports."""

    NOT = 0
    """The router has no route with route failover from the node, or BFD makes it drop them."""
    WITHOUT_BFD = 1
    """The session has no working BFD, so the router waits for the hold time."""
    FOR_RESTART = 2
    """The router has agreed to graceful restart."""
    ANYWAY = WITHOUT_BFD | FOR_RESTART
    """What is assumed of a node that does not know, or does not say."""


def is_wanted(config: Config) -> bool:
    """Return whether any BGPAdvertisement has route failover."""
    return any(advertisement.route_failover for advertisement in config.bgp_advertisements)


def failover_advertisements(service: Service, config: Config) -> tuple[BgpAdvertisement, ...]:
    """Return the BGPAdvertisements that give a Service route failover.

    Their nodes and peers do not matter: a route without a MED from another advertisement would get all traffic.
    """
    annotated = [advertisement for advertisement in config.bgp_advertisements if advertisement.route_failover]
    if not annotated:
        return ()
    pool = election.pool_for(service, Cluster(config))
    if isinstance(pool, election.Ineligible):
        return ()
    return selecting(annotated, pool, service.labels)
