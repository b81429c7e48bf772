"""Warns when a layer 2 Service's IP is configured on an interface of this node, for example by kube-vip or keepalived.

The kernel then replies to ARP and NDP for the IP, whichever node announces it. strict_arp.py covers kube-proxy's own interface.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from config.codes import CODES
from config.model import InterfaceAddress, InterfaceName, IPAddress, ServiceKey
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.plan import Plan
from speaker.decide.world import World
from speaker.layer2.host.strict_arp import CHECK_INTERVAL_S, IPVS_INTERFACE

REASON: Final = "addressConflict"


class BoundIP(msgspec.Struct, frozen=True):
    """A Service's IP on an interface of this node."""

    service: ServiceKey
    address: IPAddress
    interface: InterfaceName


def find(
    interfaces: Mapping[InterfaceName, Iterable[InterfaceAddress]], world: World, plan: Plan, *, any_interface: bool
) -> list[BoundIP]:
    """Return the layer 2 Service IPs for which the kernel answers ARP or NDP itself, because an interface has them.

    With `any_interface` (arp_ignore is 0), an IPv4 address on lo or a dummy interface counts too.
    """
    node = world.cluster.nodes.get(world.me)
    # A pool of exactly a Node's IP is deliberate, and only that node announces it.
    own = () if node is None else node.addresses
    on_the_wire = {link.name for link in world.links if link.broadcast and not link.noarp}
    replied_for = {
        configured.ip: name
        for name, addresses in interfaces.items()
        if name != IPVS_INTERFACE
        for configured in addresses
        if configured.ip not in own and (name in on_the_wire or (any_interface and configured.version == 4))
    }
    bound = []
    for address, interface in replied_for.items():
        for key in world.sharers.get(address, ()):
            decision = plan.decisions.get(key)
            if decision is not None and decision.winner is not None and address in decision.addresses:
                bound.append(BoundIP(key, address, interface))
    return bound


async def run(log: Logger, warn: Callable[[ServiceKey, str, str], None], node: str, found: Callable[[], list[BoundIP]]) -> None:
    """Check periodically; log each new conflict, and call `warn` with the Service, an Event reason and a message."""
    reported: set[BoundIP] = set()
    while True:
        current = set(found())
        for bound in current - reported:
            log.warning(
                "address_bound_to_interface", service=bound.service, address=str(bound.address), interface=bound.interface
            )
            warn(
                bound.service,
                REASON,
                f'{bound.address} is configured on {bound.interface} of node "{node}". {CODES["LB091"].remedy}',
            )
        reported = current
        await asyncio.sleep(CHECK_INTERVAL_S)
