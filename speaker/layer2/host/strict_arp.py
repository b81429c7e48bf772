"""Warns when kube-proxy runs in IPVS mode without strictARP.

In IPVS mode kube-proxy puts all Service IPs on an interface of every node, and Linux replies to ARP for any local address
unless arp_ignore is set, which strictARP does. Without it clients reach an arbitrary node, and failover has no effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterable, Mapping
from pathlib import Path
from typing import Final

from config.model import InterfaceAddress, InterfaceName, IPAddress
from metallb_py.kernel.sysctl import ReadSysctl
from metallb_py.telemetry.log_protocol import Logger

ARP_IGNORE: Final = Path("/proc/sys/net/ipv4/conf/all/arp_ignore")
CHECK_INTERVAL_S: Final = 15.0
IPVS_INTERFACE: Final = InterfaceName("kube-ipvs0")
REASON: Final = "StrictARPOff"
REMEDY: Final = "set ipvs.strictARP: true in the ConfigMap kube-system/kube-proxy, and restart kube-proxy"


def find_bound_ip(interfaces: Mapping[InterfaceName, Iterable[InterfaceAddress]], services: Container[IPAddress]) -> str:
    """Return "IP on interface" for a Service IP that is on kube-proxy's interface; empty if there is none."""
    for address in interfaces.get(IPVS_INTERFACE, ()):
        if address.version == 4 and address.ip in services:
            return f"{address.ip} on {IPVS_INTERFACE}"
    return ""


def kernel_replies(read: ReadSysctl) -> bool:
    """Return whether the kernel is known to reply to ARP requests for the addresses of other interfaces."""
    return read(ARP_IGNORE) == 0


def is_off(
    interfaces: Mapping[InterfaceName, Iterable[InterfaceAddress]], services: Container[IPAddress], read: ReadSysctl
) -> bool:
    """Return whether the kernel replies for a Service IP on kube-proxy's interface."""
    return bool(find_bound_ip(interfaces, services)) and kernel_replies(read)


async def run(log: Logger, warn: Callable[[str, str], None], find_ip: Callable[[], str], read: ReadSysctl) -> None:
    """Check periodically; each time the problem appears, log it and call `warn` with an Event reason and message."""
    reported = False
    while True:
        bound_ip = find_ip()
        affected = bool(bound_ip) and kernel_replies(read)
        if affected and not reported:
            text = (
                f"this node has {bound_ip} and replies to ARP requests for all such Service IPs, "
                f"even if another node announces them: {REMEDY}"
            )
            log.warning("strict_arp_off", problem=text)
            warn(REASON, text)
        elif reported and not affected:
            log.info("strict_arp_on")
        reported = affected
        await asyncio.sleep(CHECK_INTERVAL_S)
