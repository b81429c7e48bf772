"""Builds and removes the network that a Topology describes: namespaces, the switch, links, addresses, routes and Pods.

The host's own network is never changed. Everything lives in namespaces prefixed with the lab ID, so teardown is idempotent.

A Pod has its own namespace, with a /32 and a /128 address and its node as gateway. So everything it sends passes through the
node's routing and Service rules, and two Pods of a node never reach each other directly across the bridge.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv4Interface, IPv6Address, IPv6Interface, ip_interface
from typing import Any, Final

from pyroute2.netlink.exceptions import NetlinkError

from lab.network import namespaces
from lab.network.setns import RUN_DIR, opened
from lab.network.topology import (
    HOST_TAP,
    SERVICE_NETWORK,
    SERVICE_NETWORK6,
    SWITCH,
    SWITCH_TAP,
    Cni,
    Machine,
    Node,
    Topology,
    mac_of,
)

NODE_LINK: Final = "eth0"
POD_BRIDGE: Final = "cni0"
SWITCH_BRIDGE: Final = "br0"
DETOUR: Final = "via-"
"""Name prefix of the bridge between a delayed host and its lab.delay tap."""

_COMMON_SYSCTLS: Final[Mapping[str, str]] = {
    # IPs move between nodes and routing is asymmetric: no rp_filter, no ICMP redirects.
    "net/ipv4/conf/all/rp_filter": "0",
    "net/ipv4/conf/default/rp_filter": "0",
    "net/ipv4/conf/all/send_redirects": "0",
    "net/ipv4/conf/default/send_redirects": "0",
    "net/ipv4/conf/all/accept_redirects": "0",
    "net/ipv4/conf/default/accept_redirects": "0",
    "net/ipv6/conf/all/accept_redirects": "0",
    "net/ipv6/conf/default/accept_redirects": "0",
    # Only the lab assigns addresses, and they are usable at once.
    "net/ipv6/conf/all/disable_ipv6": "0",
    "net/ipv6/conf/default/disable_ipv6": "0",
    "net/ipv6/conf/default/accept_ra": "0",
    "net/ipv6/conf/all/accept_dad": "0",
    "net/ipv6/conf/default/accept_dad": "0",
    # ECMP hashes on the 5-tuple, so a connection keeps its next hop.
    "net/ipv4/fib_multipath_hash_policy": "1",
    "net/ipv6/fib_multipath_hash_policy": "1",
}
_ROUTER_SYSCTLS: Final[Mapping[str, str]] = {
    **_COMMON_SYSCTLS,
    "net/ipv4/ip_forward": "1",
    "net/ipv6/conf/all/forwarding": "1",
    "net/ipv6/conf/default/forwarding": "1",
}
_SWITCH_SYSCTLS: Final[Mapping[str, str]] = {
    # A switch sends nothing itself.
    "net/ipv6/conf/all/disable_ipv6": "1",
    "net/ipv6/conf/default/disable_ipv6": "1",
}
_NODAD: Final = 0x02
"""IFA_F_NODAD: no duplicate address detection, which would delay the address for a second."""


def enter(namespace: str, command: Sequence[str]) -> list[str]:
    """Return the command line that runs a command inside a namespace."""
    return ["nsenter", f"--net={RUN_DIR / namespace}", "--", *command]


def existing(identity: str) -> list[str]:
    """Return the existing namespaces of a lab, sorted by name."""
    return sorted(path.name for path in RUN_DIR.glob(f"{identity}-*"))


async def build(topology: Topology) -> None:
    """Create every host of the lab and connect it to the switch.

    Raises:
        OSError, NetlinkError: a system call failed; tear_down() removes the partial network.
    """
    for name in (SWITCH, *(machine.name for machine in topology.machines)):
        namespaces.create(topology.netns(name))
    async with asyncio.TaskGroup() as group:  # Before the first link, because a link copies its defaults when it is made.
        group.create_task(set_sysctls(topology.netns(SWITCH), _SWITCH_SYSCTLS), name="settle switch")
        for machine in topology.machines:
            forwards = isinstance(machine, Node) or machine in topology.routers
            settings = _ROUTER_SYSCTLS if forwards else _COMMON_SYSCTLS
            group.create_task(set_sysctls(topology.netns(machine.name), settings), name=f"settle {machine.name}")
    async with namespaces.netlink(topology.netns(SWITCH)) as switch:
        await _link_up(switch, "lo")
        await switch.link("add", ifname=SWITCH_BRIDGE, kind="bridge", br_mcast_snooping=0)
        bridge = await _link_up(switch, SWITCH_BRIDGE)
        for machine in topology.machines:
            await _add_veth(switch, machine.name, topology.netns(machine.name), address=machine.mac)
            port = await _index(switch, machine.name)
            await switch.link("set", index=port, master=bridge)
            await switch.link("set", index=port, state="up")
    async with asyncio.TaskGroup() as group:
        for machine in topology.machines:
            group.create_task(_connect(topology, machine), name=f"connect {machine.name}")


async def _connect(topology: Topology, machine: Machine) -> None:
    """Configure a host's addresses and routes, and unless a real CNI does it, a node's Pod network."""
    async with namespaces.netlink(topology.netns(machine.name)) as route:
        await _link_up(route, "lo")
        link = await _index(route, NODE_LINK)
        await _add_address(route, link, machine.address)
        await _add_address(route, link, machine.address6)
        await route.link("set", index=link, state="up")
        if machine in topology.routers:
            return
        if machine is topology.client:
            for every, gateways in (
                ("0.0.0.0/0", [router.ip for router in topology.routers]),
                ("::/0", [router.ip6 for router in topology.routers]),
            ):
                await route.route("add", dst=every, multipath=[{"gateway": str(gateway)} for gateway in gateways])
            return
        if not isinstance(machine, Node):
            await _route_to_pods(route, topology.nodes)
            return
        # The Service rules rewrite the destination, but the kernel looks for a route before they see a local packet.
        await route.route("add", dst=str(SERVICE_NETWORK), oif=link, scope="link")
        await route.route("add", dst=str(SERVICE_NETWORK6), oif=link)
        if topology.cni is Cni.BRIDGE:
            await _route_to_pods(route, [node for node in topology.nodes if node is not machine])
            await _add_pod_bridge(route, machine)


async def _route_to_pods(route: Any, nodes: Sequence[Node]) -> None:
    for node in nodes:
        await route.route("add", dst=str(node.pod_network), gateway=str(node.ip))
        await route.route("add", dst=str(node.pod_network6), gateway=str(node.ip6))


async def _add_pod_bridge(route: Any, node: Node) -> None:
    # A fixed MAC address: a bridge without one takes the lowest of its ports. When a Pod came or went, other Pods would
    # send to an address that no longer exists until their neighbour entries timed out.
    await route.link("add", ifname=POD_BRIDGE, kind="bridge", address=f"0a{node.mac[2:]}")
    bridge = await _index(route, POD_BRIDGE)
    await _add_address(route, bridge, IPv4Interface((node.pod_gateway, node.pod_network.prefixlen)))
    await _add_address(route, bridge, IPv6Interface((node.pod_gateway6, node.pod_network6.prefixlen)))
    await route.link("set", index=bridge, state="up")


async def reset(topology: Topology, node: Node) -> None:
    """Recreate a node's network stack as a reboot does: nftables rules, connections and neighbours are lost."""
    namespace = topology.netns(node.name)
    async with namespaces.netlink(namespace) as old:
        namespaces.remove(namespace)
        namespaces.create(namespace)
        await set_sysctls(namespace, _ROUTER_SYSCTLS)
        with opened(namespace) as new:
            await old.link("set", index=await _index(old, NODE_LINK), net_ns_fd=new)
    await _connect(topology, node)


async def attach_pod(topology: Topology, node: Node, *, pod: str, addresses: tuple[IPv4Address, IPv6Address]) -> str:
    """Create a Pod's namespace on its node's bridge; return the namespace. `pod` is unique and at most 11 characters.

    The MAC address follows from the IPv4 address, as with CNI's bridge: when another Pod gets the address, the node's neighbour
    entry stays right.
    """
    namespace = topology.netns(f"pod-{pod}")
    namespaces.create(namespace)
    async with namespaces.netlink(topology.netns(node.name)) as route:
        await _add_veth(route, f"veth{pod}", namespace, address=mac_of(addresses[0]))
        link = await _index(route, f"veth{pod}")
        await route.link("set", index=link, master=await _index(route, POD_BRIDGE))
        # Hairpin mode: with br_netfilter, a Pod that calls its own Service needs it.
        await route.brport("set", index=link, mode=1)
        await route.link("set", index=link, state="up")
    async with namespaces.netlink(namespace) as route:
        await _link_up(route, "lo")
        link = await _link_up(route, NODE_LINK)
        for address, gateway in zip(addresses, (node.pod_gateway, node.pod_gateway6), strict=True):
            is_ipv4 = isinstance(address, IPv4Address)
            await _add_address(route, link, ip_interface(str(address)))  # /32 or /128.
            await route.route("add", dst=f"{gateway}/{32 if is_ipv4 else 128}", oif=link, scope="link" if is_ipv4 else "global")
            await route.route("add", dst="0.0.0.0/0" if is_ipv4 else "::/0", gateway=str(gateway))
    return namespace


async def detach_pod(topology: Topology, node: Node, *, pod: str) -> None:
    """Remove a Pod's namespace.

    The veth is deleted explicitly: the kernel frees namespaces lazily, and until then this one would answer for an IP that the
    next Pod may have.
    """
    with contextlib.suppress(NetlinkError):  # It does not exist.
        async with namespaces.netlink(topology.netns(node.name)) as route:
            await route.link("del", index=await _index(route, f"veth{pod}"))
    namespaces.remove(topology.netns(f"pod-{pod}"))


async def unplug(topology: Topology, name: str) -> None:
    """Take a host's switch port down."""
    await _set_port(topology, name, "down")


async def plug(topology: Topology, name: str) -> None:
    """Bring a host's switch port up."""
    await _set_port(topology, name, "up")


async def add_detour(topology: Topology, name: str) -> None:
    """Route a host's link through the existing taps of lab.delay: host, bridge, tap; tap, switch."""
    async with namespaces.netlink(topology.netns(SWITCH)) as switch:
        await switch.link("add", ifname=f"{DETOUR}{name}", kind="bridge")
        detour = await _link_up(switch, f"{DETOUR}{name}")
        host_tap, switch_tap = await _link_up(switch, f"{HOST_TAP}{name}"), await _link_up(switch, f"{SWITCH_TAP}{name}")
        await switch.link("set", index=host_tap, master=detour)
        await switch.link("set", index=switch_tap, master=await _index(switch, SWITCH_BRIDGE))
        await switch.link("set", index=await _index(switch, name), master=detour)


async def remove_detour(topology: Topology, name: str) -> None:
    """Connect a host directly to the switch again; lab.delay removes its own taps."""
    async with namespaces.netlink(topology.netns(SWITCH)) as switch:
        await switch.link("set", index=await _index(switch, name), master=await _index(switch, SWITCH_BRIDGE))
        for detour in await switch.link_lookup(ifname=f"{DETOUR}{name}"):
            await switch.link("del", index=detour)


async def _set_port(topology: Topology, name: str, state: str) -> None:
    async with namespaces.netlink(topology.netns(SWITCH)) as switch:
        await switch.link("set", index=await _index(switch, topology.machine(name).name), state=state)


def tear_down(identity: str) -> None:
    """Remove everything that build() and attach_pod() made for a lab, complete or not.

    The mount at /run/netns, which the first namespace of a host needs, is removed too when nothing uses it.
    """
    for name in existing(identity):
        namespaces.remove(name)
    namespaces.remove_directory()


async def set_sysctls(namespace: str, settings: Mapping[str, str]) -> None:
    """Write sysctls inside a namespace; /proc/sys/net belongs to the namespace of the accessing process."""
    script = "\n".join(f"echo {value} > /proc/sys/{name}" for name, value in settings.items())
    await _run_script(namespace, script, "set sysctls")


async def flush(namespace: str) -> None:
    """Remove the nftables rules, conntrack entries and neighbours of a namespace. Unlike reset(), it keeps the interfaces."""
    script = "nft flush ruleset; ip neighbour flush all; conntrack --flush || true"  # The demo also runs without conntrack.
    await _run_script(namespace, script, "flush the kernel's tables")


async def _run_script(namespace: str, script: str, purpose: str) -> None:
    process = await asyncio.create_subprocess_exec(
        *enter(namespace, ["sh", "-ec", script]), stdin=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    _, stderr = await process.communicate()
    if process.returncode:
        raise OSError(f"cannot {purpose} in {namespace}: {stderr.decode(errors='replace').strip()}")


async def _index(route: Any, name: str) -> int:
    found: list[int] = await route.link_lookup(ifname=name)
    if not found:
        raise NetlinkError(19, f"no link {name}")
    return found[0]


async def _add_veth(route: Any, name: str, namespace: str, **peer: str) -> None:
    """Create a veth pair whose peer is eth0 in another namespace."""
    with opened(namespace) as there:
        await route.link("add", ifname=name, kind="veth", peer={"ifname": NODE_LINK, "net_ns_fd": there, **peer})


async def _link_up(route: Any, name: str) -> int:
    index = await _index(route, name)
    await route.link("set", index=index, state="up")
    return index


async def _add_address(route: Any, link: int, address: IPv4Interface | IPv6Interface) -> None:
    flags = {"flags": _NODAD} if address.version == 6 else {}
    await route.addr("add", index=link, address=str(address.ip), prefixlen=address.network.prefixlen, **flags)
