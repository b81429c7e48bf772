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
    """The address for memberlist to use.

    `lost` says why other speakers may be unable to reach it while clients still reach this node; normally empty.
    """

    address: IPAddress
    lost: str = ""


def own_address(
    configured: IPAddress, world: World, links: Sequence[Link], addresses: Mapping[InterfaceName, Sequence[InterfaceAddress]]
) -> OwnAddress:
    """Return the address for memberlist: the configured one, unless it is unusable and the Node has another in its place.

    `links` are all interfaces.
    """

    def has_address(link: Link, address: IPAddress) -> bool:
        return any(assigned.ip == address for assigned in addresses.get(link.name, ()))

    def problem(address: IPAddress) -> str:
        own_links = [link for link in links if has_address(link, address)]
        if address.is_loopback or any(link.is_live for link in own_links):
            return ""
        if own_links:
            return f"its address {address} is on {own_links[0].name}, which has no carrier"
        return f"its address {address} is on no interface"

    node = world.cluster.nodes.get(world.me)
    node_addresses = node.addresses if node else ()
    listed = [address for address in node_addresses if address.version == configured.version]
    node_has_another = bool(listed) and configured not in listed
    chosen = configured
    if node_has_another and problem(configured):
        chosen = listed[0]
    clients_may_reach_node = any(link.is_live for link in world.links)
    return OwnAddress(chosen, problem(chosen) if clients_may_reach_node else "")
