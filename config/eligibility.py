"""The rules that keep a node from announcing a Service, as far as API objects show them. Pure.

The speakers decide by them, and the controller and lbctl explain by them. Each words the result for its own readers.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from enum import Enum, auto

from config.model import BgpAdvertisement, IPAddress, L2Advertisement, NodeName, PoolName
from config.selectors import selects


class Obstacle(Enum):
    """Why a node may not announce, in the order of the checks."""

    EXCLUDED = auto()
    NETWORK_UNAVAILABLE = auto()
    NOT_SELECTED = auto()
    ADDRESS_OF_NODE = auto()
    NO_LOCAL_ENDPOINT = auto()


def selecting[A: (L2Advertisement, BgpAdvertisement)](
    advertisements: Iterable[A], pool: PoolName, labels: Mapping[str, str]
) -> tuple[A, ...]:
    """Return the advertisements that select a pool and a Service with these labels, on whichever nodes."""
    of_pool = (advertisement for advertisement in advertisements if pool in advertisement.pools)
    return tuple(advertisement for advertisement in of_pool if selects(advertisement.service_selectors, labels))


def node_obstacle(*, has_exclude_label: bool, honour_exclude_label: bool, network_unavailable: bool = False) -> Obstacle | None:
    """Return why a node may announce nothing at all. The speakers' --ignore-exclude-lb clears `honour_exclude_label`."""
    if has_exclude_label and honour_exclude_label:
        return Obstacle.EXCLUDED
    return Obstacle.NETWORK_UNAVAILABLE if network_unavailable else None


def service_obstacle(
    node: NodeName, *, selected: bool, node_ips: Mapping[IPAddress, NodeName], serving: Container[str] | None
) -> Obstacle | None:
    """Return why a node may not announce one Service.

    selected: whether the nodeSelectors of one of the Service's advertisements match the node.
    node_ips: those of the Service's IPs that are a Node's own address, with that Node. Answering for one would cut it off.
    serving: the nodes with a ready endpoint for externalTrafficPolicy Local; otherwise None.
    """
    if not selected:
        return Obstacle.NOT_SELECTED
    if node_ips and any(owner != node for owner in node_ips.values()):
        return Obstacle.ADDRESS_OF_NODE
    return Obstacle.NO_LOCAL_ENDPOINT if serving is not None and node not in serving else None
