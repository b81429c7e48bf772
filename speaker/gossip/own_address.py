"""Which of this node's addresses memberlist should use, and whether the node has lost it. Pure.

The configured address is the Pod's IP when the container started. DHCP may replace it later, and after a reboot the kubelet may
start the container with the one from before.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from config.model import InterfaceAddress, InterfaceName, IPAddress
from speaker.decide.world import Link, World


class OwnAddress(msgspec.Struct, frozen=True):
    """`lost` says why the other speakers may be unable to reach `address` while clients still reach this node; normally empty."""

    address: IPAddress
    lost: str = ""


def own_address(
    configured: IPAddress, world: World, links: Sequence[Link], addresses: Mapping[InterfaceName, Sequence[InterfaceAddress]]
) -> OwnAddress:
    """Return the configured address, unless it is unusable and the Node has another in its place. `links` are all interfaces."""

    def problem(address: IPAddress) -> str:
        holders = [link for link in links if any(one.ip == address for one in addresses.get(link.name, ()))]
        if address.is_loopback or any(link.up and link.carrier for link in holders):
            return ""
        return f"its address {address} is on {f'{holders[0].name}, which has no carrier' if holders else 'no interface'}"

    node = world.cluster.nodes.get(world.me)
    listed = [one for one in (node.addresses if node else ()) if one.version == configured.version]
    address = listed[0] if listed and configured not in listed and problem(configured) else configured
    return OwnAddress(address, problem(address) if any(link.up and link.carrier for link in world.links) else "")
