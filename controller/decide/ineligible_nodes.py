"""Explains why each node cannot announce a Service, when the nodes have different reasons.

controller/announced_condition.py puts the text into the notAnnounced Event. The speakers decide independently; these are the
reasons that their rules (config/eligibility.py) give for the API objects. Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from config.eligibility import Obstacle, node_obstacle, service_obstacle
from config.model import EXCLUDE_LABEL, Config, IPAddress, NodeName
from config.selectors import selects
from config.text import join_limited
from controller.decide.announced import advertisements_of
from controller.decide.world import Service

NO_CANDIDATE: Final = "NoCandidate"
"""The reason of the Announced condition when no single cause applies to all nodes."""
NAMED_MAX: Final = 5
"""How many nodes are named for one reason: an Event holds 1024 characters."""
_TEXTS: Final = {
    Obstacle.EXCLUDED: "excluded from load balancing by a label",
    Obstacle.NETWORK_UNAVAILABLE: "has the condition NetworkUnavailable",
    Obstacle.NOT_SELECTED: "not selected by any advertisement's nodeSelectors",
    Obstacle.ADDRESS_OF_NODE: "the IP is another Node's own address",
    Obstacle.NO_LOCAL_ENDPOINT: "no ready local endpoint, which externalTrafficPolicy: Local requires",
    None: "eligible, but its speaker does not announce the IP (see any announceFailed Event, or its log)",
}


class Nodes(msgspec.Struct, frozen=True):
    """The labels of all nodes. `serving` has the nodes with an endpoint, for externalTrafficPolicy Local; otherwise None."""

    labels: Mapping[str, Mapping[str, str]]
    serving: frozenset[str] | None = None
    honour_exclude_label: bool = True
    """False if the speakers run with --ignore-exclude-lb."""
    network_unavailable: frozenset[str] = frozenset()
    owners: Mapping[IPAddress, NodeName] = {}
    """The Nodes' own addresses."""


def refusals(service: Service, config: Config, nodes: Nodes) -> str:
    """Return each reason with its nodes; empty if there are no nodes."""
    layer2, bgp = advertisements_of(service, config)
    selectors = [advertisement.node_selectors for advertisement in layer2]
    selectors += [advertisement.node_selectors for advertisement in bgp]
    node_ips = {address: nodes.owners[address] for address in service.recorded.addresses if address in nodes.owners}
    by_reason: dict[str, list[str]] = {}
    for name, labels in sorted(nodes.labels.items()):
        obstacle = node_obstacle(
            has_exclude_label=EXCLUDE_LABEL in labels,
            honour_exclude_label=nodes.honour_exclude_label,
            network_unavailable=name in nodes.network_unavailable,
        )
        if obstacle is None:
            selected = any(selects(selector, labels) for selector in selectors)
            obstacle = service_obstacle(NodeName(name), selected=selected, node_ips=node_ips, serving=nodes.serving)
        has_peer = any(selects(peer.node_selectors, labels) for peer in config.peers)
        lacks_peer = not layer2 and not has_peer
        if lacks_peer and obstacle in {None, Obstacle.NO_LOCAL_ENDPOINT}:
            reason = "not selected by any BGPPeer's nodeSelectors"
        else:
            reason = _TEXTS[obstacle]
        by_reason.setdefault(reason, []).append(name)
    return "; ".join(f"{join_limited(names, NAMED_MAX)}: {reason}" for reason, names in by_reason.items())
