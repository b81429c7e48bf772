"""Worlds with health: nodes a, b, c ... are 192.0.2.1, .2, .3 ..."""

from ipaddress import ip_interface, ip_network

from msgspec.structs import replace

from speaker.decide.health import Fault, NodeHealth, guard_id
from speaker.decide.world import World
from tests.support.builders_speaker import a_link

SUBNET = "192.0.2.0/24"
LINK = a_link(subnets=(ip_network(SUBNET),))


def address_of(node: str):
    return ip_interface(f"192.0.2.{ord(node) - ord('a') + 1}/24")


def with_health(world: World, *, unguarded: str = "", **given: Fault | NodeHealth) -> World:
    def health(node: str) -> NodeHealth:
        one = given.get(node)
        own = one if isinstance(one, NodeHealth) else NodeHealth((one,) if one else (), (address_of(node),), bgp=True)
        return own if node in unguarded.split() else replace(own, guard=guard_id(world.cluster.config))

    nodes = {name: replace(node, addresses=(address_of(name).ip,)) for name, node in world.cluster.nodes.items()}
    return replace(world, cluster=replace(world.cluster, nodes=nodes, health={node: health(node) for node in nodes}))
