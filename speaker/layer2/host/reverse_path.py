"""Reads the settings by which the kernel drops a client's packets: the route back to it, rp_filter and forwarding."""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterable, Mapping
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from config.model import IPAddress
from config.networks import Network
from metallb_py.kernel.sysctl import ReadSysctl
from metallb_py.status.host import InterfaceStatus
from speaker.decide.world import Link

IPV4_SETTINGS: Final = Path("/proc/sys/net/ipv4/conf")
IPV6_SETTINGS: Final = Path("/proc/sys/net/ipv6/conf")


def source_address(subnet: Network, own: Collection[IPAddress]) -> IPAddress | None:
    """Return the source address that the kernel's route to a subnet uses; None without a route. Sends nothing."""
    neighbor = next((host for host in subnet.hosts() if host not in own), None)
    if neighbor is None:
        return None
    try:
        with socket.socket(socket.AF_INET if subnet.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM) as lookup:
            lookup.connect((str(neighbor), 9))
            return ip_address(lookup.getsockname()[0])
    except OSError:
        return None


def rp_filter(interface: str, read: ReadSysctl) -> int | None:
    """Return the mode in effect on an interface: 0 off, 1 strict, 2 loose; None if it cannot be read."""
    for_all = read(IPV4_SETTINGS / "all" / "rp_filter")
    own = read(IPV4_SETTINGS / interface / "rp_filter")
    if for_all is None or own is None:
        return None
    return max(for_all, own)


def forwarding(interface: str, read: ReadSysctl) -> Mapping[str, bool | None]:
    """Return for each family whether packets from an interface are forwarded; None if that cannot be read.

    For IPv6, the interface's own `forwarding` does not decide that.
    """
    forced = _is_on(read(IPV6_SETTINGS / interface / "force_forwarding"))
    return {
        "ipv4": _is_on(read(IPV4_SETTINGS / interface / "forwarding")),
        "ipv6": forced or _is_on(read(IPV6_SETTINGS / "all" / "forwarding")),
    }


def _is_on(value: int | None) -> bool | None:
    return None if value is None else value != 0


def report(links: Iterable[Link], read: ReadSysctl) -> Mapping[str, InterfaceStatus]:
    """Describe the interfaces for /status, from which lbctl tells why traffic is dropped."""
    return {
        link.name: InterfaceStatus(
            mac=link.mac.hex(":"),
            carrier=link.carrier,
            rp_filter=rp_filter(link.name, read),
            forwarding=forwarding(link.name, read),
            default_routes=sorted({gateway.version for gateway in link.gateways}),
            subnets=list(map(str, link.subnets)),
            routed_elsewhere=list(map(str, link.routed_elsewhere)),
        )
        for link in links
    }
