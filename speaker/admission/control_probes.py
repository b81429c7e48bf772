"""Tells a host that has an IP from one that answers for every IP, by proxy ARP or proxy NDP. Pure.

After a reply to a conflict probe, two other IPs are probed as controls. A MAC address that answers for both is a proxy's,
and its reply is no conflict. conflict_detection.py sends the probes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from config.model import InterfaceName, IPAddress, Pool
from speaker.layer2.probe.arp_probe import ProbeResult

CONTROL_COUNT: Final = 2
SMALLEST_SUBNET: Final = 8
"""The size of a /29, which is the smallest subnet with room for a router, a node and a pool."""


def control_addresses(address: IPAddress, pool: Pool, senders: Collection[IPAddress] = ()) -> tuple[IPAddress, ...]:
    """Return IPs that a proxy for `address` answers for too, but its owner probably does not.

    They are far apart, because a host with several IPs tends to have adjacent ones. They are the same for most IPs of a range,
    which can then share the probes. If the range is too small, the IP's neighbors fill in. No proxy answers a request
    for the sender's own IP, so `senders` are left out.
    """
    span = next(span for span in pool.ranges if address in span)
    in_range = [span.first + span.size * eighths // 8 for eighths in (7, 4, 2)]
    neighbors = [type(address)(int(address) ^ bits) for bits in (1, 2, 3)]
    candidates = dict.fromkeys(map(_host_address_near, in_range + neighbors))
    controls = [control for control in candidates if control != address and control not in senders]
    return tuple(controls[:CONTROL_COUNT])


def _host_address_near(address: IPAddress) -> IPAddress:
    """Return the IP, or its neighbor if it may be a subnet's own or broadcast address, for which not even a proxy answers."""
    may_be_no_host = address.version == 4 and int(address) % SMALLEST_SUBNET in {0, SMALLEST_SUBNET - 1}
    return type(address)(int(address) ^ 1) if may_be_no_host else address


class _Check(msgspec.Struct):
    """A probe result that waits for its controls. `proxies` are the MAC addresses that have answered every probe so far."""

    result: ProbeResult
    controls: set[IPAddress]
    proxies: set[bytes]


class ControlProbes:
    """Holds back probe results with replies until their controls are probed, and then removes the replies of proxies."""

    def __init__(self) -> None:
        self._checks: dict[IPAddress, _Check] = {}
        self._interfaces: dict[IPAddress, frozenset[InterfaceName]] = {}
        """Where each control is being probed."""

    def begin(
        self, result: ProbeResult, pool: Pool, senders: Collection[IPAddress] = ()
    ) -> Mapping[IPAddress, frozenset[InterfaceName]]:
        """Hold back a result, and return the controls to probe, each with its interfaces."""
        controls = control_addresses(result.address, pool, senders)
        self._checks[result.address] = _Check(result, set(controls), {reply.mac for reply in result.replies})
        interfaces = frozenset(reply.interface for reply in result.replies)
        for control in controls:
            self._interfaces[control] = interfaces.union(self._interfaces.get(control, ()))
        return {control: self._interfaces[control] for control in controls}

    def cancel(self, address: IPAddress) -> None:
        """Drop an IP's result, if one is held back."""
        self._checks.pop(address, None)

    def handle(self, control: ProbeResult) -> list[ProbeResult]:
        """Record the result for a control, and return the results that it completes, without the replies of proxies."""
        del self._interfaces[control.address]
        answering = {reply.mac for reply in control.replies}
        completed = []
        for address, check in list(self._checks.items()):
            if control.address not in check.controls:
                continue
            check.controls.remove(control.address)
            check.proxies &= answering
            if not check.controls:
                del self._checks[address]
                replies = tuple(reply for reply in check.result.replies if reply.mac not in check.proxies)
                completed.append(ProbeResult(address, replies))
        return completed
