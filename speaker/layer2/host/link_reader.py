"""Reads this node's network interfaces, addresses and default gateways over netlink, and follows their changes."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

from msgspec.structs import replace

from config.model import InterfaceAddress, InterfaceName, IPAddress
from metallb_py.kernel.netlink import gateways, routing
from metallb_py.kernel.netlink.addresses import Addresses, AddressWatch
from metallb_py.kernel.netlink.client import IFF_LOWER_UP
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.world import Link

# Interface flags of linux/if.h.
IFF_UP = 0x1
IFF_BROADCAST = 0x2
IFF_NOARP = 0x80
FAILOVER_EVENTS = (3, 4)
"""IFLA_EVENT_BONDING_FAILOVER and IFLA_EVENT_NOTIFY_PEERS of linux/if_link.h; a live migration also raises the second."""

FAILURES = (OSError, struct.error, ValueError, ArithmeticError, LookupError)
"""The errors that reading netlink may raise: lost messages, an error of the kernel, a message that pyroute2 cannot parse."""
RETRY_S = 1.0
"""How long to wait before netlink is opened again after a failure."""


def read_link(message: Mapping[Any, Any]) -> Link:
    """Return the link that an RTM_NEWLINK message describes (rtnetlink(7)). A message without a name has an empty one.

    The kernel accepts any octets as a name. pyroute2 leaves a name that is not text as octets; such an interface cannot be
    used.
    """
    name = message.get("ifname") or ""
    flags = message["flags"]
    address = message.get("address") or ""
    kind = message.get(("linkinfo", "kind"))
    stacked = kind in {"macvlan", "macvtap", "ipvlan"} and message.get("link_netnsid") is None
    master = message.get("master") or 0
    master_kind = message.get(("linkinfo", "slave_kind"))
    return Link(
        index=message["index"],
        name=InterfaceName(name.decode(errors="backslashreplace") if isinstance(name, bytes) else name),
        mac=bytes.fromhex(address.replace(":", "")) if isinstance(address, str) else b"",  # Or pyroute2 could not decode it.
        up=bool(flags & IFF_UP),
        carrier=bool(flags & IFF_LOWER_UP),
        broadcast=bool(flags & IFF_BROADCAST),
        noarp=bool(flags & IFF_NOARP),
        master=bool(master),
        bridge=master if master_kind == "bridge" else 0,
        vrf=master if master_kind == "vrf" else 0,
        parent=(message.get("link") or 0) if stacked else 0,
        vlan=(message.get(("linkinfo", "data", "vlan_id")) or 0) if kind == "vlan" else 0,
        vlan_filtering=kind == "bridge" and bool(message.get(("linkinfo", "data", "br_vlan_filtering"))),
    )


def apply_message(links: Mapping[int, Link], message: Mapping[Any, Any], serial: int = 0) -> Mapping[int, Link]:
    """Return the links by index after one netlink message; the same mapping if it changes nothing.

    `serial` numbers the message, and becomes the incarnation of a link that it creates.
    """
    if message.get("family"):  # Bridges repeat their ports under AF_BRIDGE; such messages say nothing about the link.
        return links
    known = links.get(message.get("index", 0))
    event = dict(message).get("event")  # pyroute2's own get() would prefer the attribute IFLA_EVENT.
    if event == "RTM_DELLINK" and known is not None:
        return {index: link for index, link in links.items() if link is not known}
    if event != "RTM_NEWLINK" or not message.get("ifname"):
        return links
    link = replace(read_link(message), incarnation=serial if known is None else known.incarnation)
    return links if link == known else {**links, link.index: link}


class LinkListener(Protocol):
    """Receives this node's links, addresses and gateways: each as a complete set, at the start and after every change."""

    def set_links(self, links: Mapping[int, Link]) -> None:
        """Replace the links, by index. They lack the fields that follow from addresses and routes."""

    def set_addresses(
        self, addresses: Addresses, deprecated: frozenset[InterfaceAddress], api_ips: frozenset[IPAddress]
    ) -> None:
        """Replace the addresses of each link, the deprecated ones among them, and the API server's IPs on this node."""

    def set_gateways(self, found: gateways.Gateways) -> None:
        """Replace the default gateways."""


class LinkSource(Protocol):
    """Reports a node's interfaces."""

    async def run(self, listener: LinkListener, log: Logger) -> None:
        """Pass the links, addresses and gateways to `listener`, and then each change, until cancelled."""


class LinkReader:
    """Reads this network namespace's interfaces, addresses and gateways over netlink. The parameters are for tests."""

    _listener: LinkListener
    _log: Logger

    def __init__(self, *, open_netlink: Callable[[], Any] = routing.connect, retry_s: float = RETRY_S) -> None:
        self._open_netlink = open_netlink
        self._retry_s = retry_s
        self._address_watch = AddressWatch(self._set_addresses)
        self._links: Mapping[int, Link] = {}
        self._gateways: gateways.Gateways = frozenset()
        self._pvids: Mapping[int, int] = {}
        self._messages = 0
        self._failovers = 0

    async def run(self, listener: LinkListener, log: Logger) -> None:
        """Watch links, addresses and gateways over netlink, and pass them to `listener`, until cancelled."""
        self._listener = listener
        self._log = log
        async with asyncio.TaskGroup() as group:
            group.create_task(self._retrying(self._watch_links), name="watch links")
            group.create_task(self._retrying(self._address_watch.run), name="watch addresses")
            group.create_task(self._retrying(self._watch_gateways), name="watch gateways")

    async def _retrying(self, watch: Callable[[], Awaitable[None]]) -> None:
        """Run a netlink watch, and restart it from a full dump after an error, such as lost messages."""
        while True:
            try:
                await watch()
            except FAILURES as error:
                self._log.warning("netlink_failed", error=str(error), retry_s=self._retry_s)
            await asyncio.sleep(self._retry_s)

    async def _watch_links(self) -> None:
        async with self._open_netlink() as netlink:
            await netlink.bind(groups=routing.RTMGRP_LINK)
            links = self._links
            listed = set()
            async for message in routing.links():
                links = self._apply(links, message)
                listed.add(message["index"])
            links = {index: link for index, link in links.items() if index in listed}
            while True:
                if any(link.vlan_filtering for link in links.values()):
                    self._pvids = await routing.bridge_pvids()
                self._set_links(links)
                async for message in netlink.get():
                    links = self._apply(links, message)
                    # After a bond's failover the kernel announces only its own IPs, so the speaker must announce the rest.
                    # Any link may be stacked on the bond, so one counter serves all links.
                    self._failovers += message.get_attr("IFLA_EVENT") in FAILOVER_EVENTS

    def _apply(self, links: Mapping[int, Link], message: Mapping[str, Any]) -> Mapping[int, Link]:
        """Return the interfaces after one netlink message. A failure to process it affects only its interface."""
        self._messages += 1
        try:
            return apply_message(links, message, self._messages)
        except (ValueError, LookupError, TypeError) as error:
            self._log.warning("interface_not_understood", index=message.get("index"), error=f"{type(error).__name__}: {error}")
            return links

    def _set_links(self, links: Mapping[int, Link]) -> None:
        self._links = links
        completed = {}
        for index, link in links.items():
            pvid = self._pvids.get(index, 0) if link.vlan_filtering else 0
            completed[index] = replace(link, failovers=self._failovers, pvid=pvid)
        self._listener.set_links(completed)

    def _set_addresses(self, addresses: Addresses, deprecated: frozenset[InterfaceAddress]) -> None:
        self._listener.set_addresses(addresses, deprecated, self._address_watch.api_ips)

    async def _watch_gateways(self) -> None:
        try:
            await gateways.follow(self._set_gateways)
        except FAILURES:
            self._set_gateways(self._gateways)  # Announcements do not wait for the retry.
            raise

    def _set_gateways(self, default_gateways: gateways.Gateways) -> None:
        self._gateways = default_gateways
        self._listener.set_gateways(default_gateways)
