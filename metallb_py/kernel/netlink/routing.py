"""Reads and changes links, routing rules, routes and neighbors, with pyroute2. Changes need CAP_NET_ADMIN."""

from __future__ import annotations

import asyncio
import re
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from enum import Enum, auto
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Any, Final

from pyroute2.iproute.linux import AsyncIPRoute
from pyroute2.netlink.exceptions import NetlinkDecodeError, NetlinkError
from pyroute2.netlink.rtnl.marshal import MarshalRtnl

from config.model import IPAddress
from metallb_py.kernel.netlink.client import (
    FAMILIES,
    IFINFOMSG,
    NLM_F_DUMP_INTR,
    RTM_GETLINK,
    attribute,
    long_dump,
    pack,
    request,
)
from metallb_py.kernel.netlink.gateways import NO_ROUTE, RTN_UNICAST
from metallb_py.kernel.netlink.model import Action, Route, Rule

TIMEOUT_S: Final = 30.0
DUMP_ATTEMPTS: Final = 3
LINKS_PER_TURN: Final = 16
"""How many links to parse before ARP replies and memberlist get their turn."""

# linux/neighbour.h, linux/rtnetlink.h, linux/if_link.h, linux/if_bridge.h and linux/ip.h.
NUD_REACHABLE: Final = 0x02
NUD_STALE: Final = 0x04
NUD_NOARP: Final = 0x40
NUD_PERMANENT: Final = 0x80
NUD_VALID: Final = 0xDE
NTF_USE: Final = 0x1
NUD_PROBE: Final = 0x10
RTMGRP_LINK: Final = 1
RTM_SETLINK: Final = 19
RT_SCOPE_LINK: Final = 253
RTNH_F_ONLINK: Final = 4
IFLA_AF_SPEC: Final = 26
IFLA_INET_CONF: Final = 1
IPV4_DEVCONF_SRC_VMARK: Final = 24
RTEXT_FILTER_BRVLAN_COMPRESSED: Final = 4
PVID_AND_UNTAGGED: Final = 0x2 | 0x4
RTPROT_KERNEL: Final = 2
"""The protocol of our rules and routes, because systemd-networkd deletes all others that it has not made."""
_VERSIONS: Final = {family: version for version, family in FAMILIES.items()}


class ReturnRoute(Enum):
    """Whether this node could reply to a client behind a router."""

    USABLE = auto()
    MISSING = auto()
    UNRESOLVED = auto()
    """The kernel lacks the gateway's MAC address, and has been told to ask for it."""


@asynccontextmanager
async def connect(**options: bool) -> AsyncIterator[Any]:
    """Open a socket of pyroute2, and turn its errors into OSError."""
    try:
        async with AsyncIPRoute(**options) as netlink:
            yield netlink
    except NetlinkError as error:
        raise OSError(*error.args) from error
    except NetlinkDecodeError as error:
        raise OSError(f"cannot decode a netlink message: {error.exception}") from error
    except TimeoutError:
        raise TimeoutError(f"netlink did not answer within {TIMEOUT_S:g} s") from None


async def _call(kind: str, command: str, *, strict_check: bool = False, **fields: object) -> list[Any]:
    """Do what `ip KIND COMMAND` does. Each call has its own socket, so that an error cannot affect the next."""
    async with connect(ext_ack=True, strict_check=strict_check) as netlink, asyncio.timeout(TIMEOUT_S):
        replies = await getattr(netlink, kind)(command, **fields)
        if command == "dump":
            return [reply async for reply in replies]
        return list(replies)


async def add(entry: Rule | Route) -> None:
    """Add a rule or a route, unless it exists."""
    with suppress(FileExistsError):
        await _change("add", entry)


async def delete(entry: Rule | Route) -> None:
    """Delete a rule or a route, if it exists."""
    with suppress(FileNotFoundError, ProcessLookupError):
        await _change("del", entry)


async def _change(command: str, entry: Rule | Route) -> None:
    if isinstance(entry, Rule):
        await _change_rule(command, entry)
    else:
        await _change_route(command, entry)


async def _change_rule(command: str, rule: Rule) -> None:
    target = "goto" if rule.action == Action.GOTO else "table"
    optional = {
        target: rule.target,
        "fwmark": rule.mark,
        "fwmask": rule.mask,
        "iifname": rule.incoming,
        "ip_proto": rule.ip_protocol,
    }
    fields: dict[str, Any] = {name: value for name, value in optional.items() if value}
    fields["action"] = rule.action
    await _call("rule", command, family=FAMILIES[rule.version], priority=rule.priority, protocol=RTPROT_KERNEL, **fields)


async def _change_route(command: str, route: Route) -> None:
    fields: dict[str, Any]
    if route.gateway:
        # For IPv6, Linux 6.1 rejects `onlink` if the main table has the gateway elsewhere. The route's own table must have it.
        flags = RTNH_F_ONLINK if route.network.version == 4 else 0
        fields = {"gateway": str(route.gateway), "flags": flags}
    else:
        fields = {"scope": RT_SCOPE_LINK}
    await _call("route", command, dst=str(route.network), table=route.table, oif=route.link, proto=RTPROT_KERNEL, **fields)


async def rules() -> AsyncIterator[Rule]:
    """Yield all rules."""
    for rule in await _call("rule", "dump"):
        if rule["family"] in _VERSIONS:
            source = ip_network((rule.get("src"), rule["src_len"]), strict=False) if rule["src_len"] else None
            yield Rule(
                version=_VERSIONS[rule["family"]],
                priority=rule.get("priority", 0),
                action=rule["action"],
                target=rule.get("goto") or rule.get("table"),
                mark=rule.get("fwmark", 0),
                mask=rule.get("fwmask", 0),
                incoming=rule.get("iifname", ""),
                ip_protocol=rule.get("ip_proto", 0),
                source=source,
                by_kernel=rule.get("protocol") == RTPROT_KERNEL,
            )


async def routes(table: int) -> AsyncIterator[Route]:
    """Yield the unicast routes of a table. The kernel must select them, or pyroute2 would parse those of all tables."""
    for route in await _call("route", "dump", strict_check=True, dump_filter=None, family=socket.AF_UNSPEC, table=table):
        if route["family"] in _VERSIONS and route["type"] == RTN_UNICAST:
            unspecified = bytes(4 if route["family"] == socket.AF_INET else 16)
            destination = route.get("dst") or unspecified  # A default route has none.
            link, gateway = _next_hop(route)
            yield Route(route.get("table"), ip_network((destination, route["dst_len"])), link, gateway)


async def look_up(client: IPAddress, mark: int = 0) -> tuple[int, IPAddress | None] | None:
    """Return the interface index and the gateway of the route to a client; None if there is no route."""
    try:
        (route,) = await _call("route", "get", dst=str(client), mark=mark)
    except OSError as error:
        if error.errno in NO_ROUTE:
            return None
        raise
    return _next_hop(route)


def _next_hop(route: Any) -> tuple[int, IPAddress | None]:
    text = route.get("gateway")
    gateway = ip_address(text) if text else None
    return route.get("oif", 0), gateway


async def return_route(client: IPAddress, *, in_doubt: bool = False) -> ReturnRoute:
    """Look up the route to a client, and the neighbor entry of its gateway. Nothing is sent but ARP or NDP for the gateway.

    The kernel trusts an entry for up to 45 s. With `in_doubt` it asks again now, and a later call has the result.
    """
    route = await look_up(client)
    if route is None:
        return ReturnRoute.MISSING
    link, gateway = route
    if gateway is None:
        return ReturnRoute.USABLE
    neighbor = Neighbor(link, gateway)
    state, _ = await neighbor.read()
    if not state & NUD_VALID:
        await neighbor.use()
        return ReturnRoute.UNRESOLVED
    if in_doubt and state == NUD_REACHABLE:
        await neighbor.set_state(NUD_PROBE)
    return ReturnRoute.USABLE


class Neighbor:
    """The entry of the kernel's neighbor cache for an address, on the interface with index `link`."""

    def __init__(self, link: int, address: IPAddress) -> None:
        self._call = partial(_call, "neigh", ifindex=link, dst=str(address))

    async def read(self) -> tuple[int, bytes]:
        """Return the state, 0 if there is no entry, and the MAC address if that is known."""
        try:
            (entry,) = await self._call("get")
        except FileNotFoundError:
            return 0, b""
        link_address = str(entry.get("lladdr"))  # On a tunnel, it is empty or an IP address.
        is_mac = re.fullmatch(r"(\w\w:){5}\w\w", link_address)
        mac = bytes.fromhex(link_address.replace(":", "")) if is_mac else b""
        return entry["state"], mac

    async def is_resolved(self) -> bool:
        """Return whether the kernel can send to the address."""
        state, _ = await self.read()
        return bool(state & NUD_VALID)

    async def use(self) -> None:
        """Have the kernel resolve or confirm the address, as if it had a packet for it."""
        await self._call("append", state=0, flags=NTF_USE)

    async def set_state(self, state: int) -> None:
        """Change the state of an entry that has a MAC address."""
        await self._call("change", state=state)

    async def replace(self, mac: bytes, state: int) -> None:
        """Create or overwrite the entry."""
        await self._call("replace", lladdr=mac.hex(":"), state=state)

    async def delete(self) -> None:
        """Delete the entry."""
        await self._call("del")


async def links() -> AsyncIterator[Any]:
    """Yield pyroute2's message for every link, also while links come and go. The caller subscribes to changes first.

    pyroute2's own dump parses as it reads. That takes so long that on a busy node a change interrupts nearly every dump, and
    since 0.9.8 it then raises. So this reads first, and parses afterwards.
    """
    # An interrupted dump can skip a link that did not change. That is rare, so the last attempt is better than no links.
    for _ in range(DUMP_ATTEMPTS):
        messages = [message async for message in long_dump(RTM_GETLINK, bytes(IFINFOMSG.size))]
        interrupted = any(flags & NLM_F_DUMP_INTR for _, flags, _ in messages)
        if not interrupted:
            break
    parser = MarshalRtnl()
    for count, message in enumerate(messages, 1):
        yield next(parser.parse(pack(*message)))
        if count % LINKS_PER_TURN == 0:
            await asyncio.sleep(0)


async def bridge_pvids() -> dict[int, int]:
    """Return the VLAN that `bridge vlan` shows as "PVID Egress Untagged", by interface index."""
    pvids = {}
    for link in await _call("link", "dump", family=socket.AF_BRIDGE, ext_mask=RTEXT_FILTER_BRVLAN_COMPRESSED):
        for vlans in link.get_attrs("IFLA_AF_SPEC"):
            for vlan in vlans.get_attrs("IFLA_BRIDGE_VLAN_INFO"):
                if vlan["flags"] & PVID_AND_UNTAGGED == PVID_AND_UNTAGGED:
                    pvids[link["index"]] = vlan["vid"]
    return pvids


def set_src_valid_mark(interface: str, *, on: bool) -> None:
    """Let reverse path filtering on an interface see the mark. pyroute2 cannot, and /proc/sys is read-only in a container."""
    setting = attribute(IPV4_DEVCONF_SRC_VMARK, struct.pack("=I", on))
    for container in (IFLA_INET_CONF, socket.AF_INET, IFLA_AF_SPEC):  # From the inside out.
        setting = attribute(container, setting)
    header = IFINFOMSG.pack(0, socket.if_nametoindex(interface), 0)
    request(RTM_SETLINK, header + setting)
