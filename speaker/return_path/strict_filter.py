"""Finds where strict reverse path filtering makes the clients of a return path fail."""

from __future__ import annotations

from metallb_py.kernel.host import HostKernel
from metallb_py.kernel.packets.ip import FOREIGN
from speaker.decide.world import World
from speaker.layer2.host.asymmetry import node_ips
from speaker.layer2.host.reverse_path import rp_filter
from speaker.return_path.paths import ReturnPath


async def drops_requests_for_other_nodes(path: ReturnPath, world: World, host: HostKernel) -> bool:
    """Return whether strict rp_filter drops requests for other nodes' Pods, which leave again by the path's own interface.

    The filter's lookup of the way back then matches the routing rule for requests, so it skips the path's table too.
    """
    is_strict = path.gateway.version == 4 and rp_filter(path.link.name, host.read_sysctl) == 1
    if not is_strict:
        return False
    route_to_client = await host.routing.look_up(FOREIGN[4])
    if route_to_client is not None:
        outgoing_index, _ = route_to_client
        if outgoing_index == path.link.index:
            return False
    next_hops = {route.gateway async for route in host.routes_through({path.link.index}, 4)}
    return not next_hops.isdisjoint(node_ips(world))
