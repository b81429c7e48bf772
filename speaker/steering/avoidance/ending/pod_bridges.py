"""Finds out which Pod IPs can be pinged: those whose node has a bridge for its Pods.

A node that has just booted has no bridge until its first Pod starts. It would route a ping for a Pod on to its gateway, with
another host's IP as the source. The bridge has the first IP of the Node's `podCIDR`, as with flannel and kube-router. A ping to
that IP with a TTL of 1 is answered if the bridge exists, and is never routed on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import ExitStack, closing
from typing import Final

from config.model import IPAddress, NodeName
from metallb_py.kube.objects import ObjectKey
from speaker.health.pod_pings import SendPodPing
from speaker.inputs.observe import Observer
from speaker.steering.avoidance.ending.lost_endpoints import real_node

REPLY_S: Final = 0.1


class PodBridges:
    """The Pod bridges of the other nodes. `ping` must send with a TTL of 1."""

    def __init__(self, ping: SendPodPing, observer: Observer) -> None:
        self._ping = ping
        self._observer = observer

    async def ips_behind_one(self, node_of: Mapping[IPAddress, NodeName]) -> list[IPAddress]:
        """Return the Pod IPs whose bridge answers now. Raises OSError if no socket can be opened."""
        bridge_of = {address: self._bridge_for(address, node) for address, node in node_of.items()}
        bridges = dict.fromkeys(bridge for bridge in bridge_of.values() if bridge is not None)
        with ExitStack() as opened:
            pings = {bridge: opened.enter_context(closing(self._ping(bridge))) for bridge in bridges}
            await asyncio.sleep(REPLY_S)
            answering = {bridge for bridge, ping in pings.items() if ping.answered()}
        return [address for address, bridge in bridge_of.items() if bridge in answering]

    def _bridge_for(self, address: IPAddress, name: NodeName) -> IPAddress | None:
        node = self._observer.stores.nodes.get(ObjectKey(real_node(name)))
        networks = [] if node is None else node.spec.pod_networks
        for network in networks:
            if address in network:
                return network.network_address + 1
        return None
