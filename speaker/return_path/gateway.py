"""Probes a gateway by ARP or NDP, as contact.py schedules it, and keeps the kernel's neighbor entry for it valid.

The kernel itself follows a change of the MAC address. But without an IPv4 address in the VLAN it asks from another address,
which a strict router ignores, so the speaker then refreshes the entry.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.netlink.routing import NUD_NOARP, NUD_PERMANENT, NUD_REACHABLE, NUD_STALE, Neighbor
from metallb_py.kernel.packets import arp, bpf, ndp, sockets
from speaker.decide.health import GatewayState
from speaker.layer2.arp_budget import RETRY_S, ArpBudget
from speaker.return_path.contact import Contact, Sign
from speaker.return_path.paths import ReturnPath

# The padding of a speaker's ARP request has this tag, and then the gateway's MAC address if that has answered.
_TAG: Final = b"mlb1"
_TAG_OFFSET: Final = 42
_MAC: Final = slice(46, 52)
_PERIOD: Final = {4: 1, 6: 3}
"""The rounds between two requests, by IP version. With IPv6 every node can ask, so none depends on the requests of another."""


class Gateway:
    """Monitors the gateway of a return path by ARP or NDP, until close(). Raises OSError if the interface is gone."""

    def __init__(self, path: ReturnPath, budget: ArpBudget) -> None:
        self._budget = budget
        self.contact = Contact(_PERIOD[path.gateway.version])
        self.entry = Neighbor(*path.next_hop)
        self._sockets: dict[Sign, socket.socket] = {}
        with ExitStack() as stack:
            for sign, fields in _filters(path.gateway).items():
                matches_sign = bpf.matching(*fields)
                program = bpf.restrict_to_link(matches_sign, path.link.index)
                if path.gateway.version == 4:
                    listener = sockets.listen(path.link.name, arp.ETHERTYPE_ARP, program)
                else:  # A tap costs the VLAN's traffic less than a socket for IPv6.
                    listener = sockets.tap(path.link.name, program)
                self._sockets[sign] = stack.enter_context(listener)
            self.close = stack.pop_all().close

    async def refresh(self, path: ReturnPath, find_sender: Callable[[ReturnPath], IPAddress | None]) -> None:
        """Read the gateway's replies, refresh its neighbor entry, and send a request if one is due.

        That is skipped if the user has set the gateway's MAC address.
        """
        frames = {sign: list(sockets.waiting(listener, sockets.FRAMES_PER_ROUND)) for sign, listener in self._sockets.items()}
        requests_of_others = frames.pop(Sign.CONFIRMED, ())
        reported_macs = [frame[_MAC] for frame in requests_of_others if len(frame) >= _MAC.stop]
        answered_macs = [reported for reported in reported_macs if any(reported)]  # The others are all zeros.
        signs = {sign for sign, arrived in frames.items() if arrived}
        state, mac = await self.entry.read()
        if state == NUD_PERMANENT:
            self.contact = Contact(_PERIOD[path.gateway.version])
            return
        if state == NUD_NOARP:  # The previous speaker has pinned it.
            await self.entry.set_state(NUD_STALE)
        learned_from_gateway = bool(signs and mac)
        if answered_macs and not learned_from_gateway:
            mac = answered_macs[-1]
        if mac and _is_unnumbered(path) and self.contact.state is not GatewayState.SILENT:
            await self.entry.replace(mac, NUD_REACHABLE)
        else:
            await self.entry.use()
        if answered_macs:
            signs.add(Sign.CONFIRMED)
        if len(answered_macs) < len(reported_macs):
            signs.add(Sign.UNCONFIRMED)
        # Wait for the ARP budget before round() counts a request. Otherwise a request that is held back would count as a miss.
        now = asyncio.get_running_loop().time
        while path.gateway.version == 4 and not self._budget.take_in_turn(self, [path.link.name], now()):  # noqa: ASYNC110
            await asyncio.sleep(RETRY_S)
        sender = find_sender(path)  # Only now, because an external IP may have moved meanwhile.
        sends_request = self.contact.round(signs, can_ask=sender is not None)
        if sends_request and sender is not None:
            self._ask(path, sender, mac)

    def _ask(self, path: ReturnPath, sender: IPAddress, mac: bytes) -> None:
        """Send an ARP request or Neighbor Solicitation to the gateway. A send error counts as packet loss."""
        if isinstance(sender, IPv4Address):
            request = arp.request(path.link.mac, sender, IPv4Address(path.gateway))
            answered_mac = b"" if self.contact.misses else mac
            tagged = request[:_TAG_OFFSET] + _TAG + answered_mac
            frame = tagged.ljust(len(request), b"\0")
        else:
            frame = ndp.solicitation(path.link.mac, sender, IPv6Address(path.gateway))
        with suppress(OSError):
            self._sockets[Sign.REPLY].send(frame)


def _filters(gateway: IPAddress) -> dict[Sign, list[tuple[int, int, int]]]:
    """Return the BPF conditions, each as (load instruction, offset, value), for each kind of frame that is a Sign.

    Each kind of frame has a socket of its own, so that a flood of broadcasts cannot crowd out a reply.
    """
    if gateway.version == 6:
        ipv6 = bpf.LOAD_HALF, bpf.ETHERTYPE_OFFSET, ndp.ETHERTYPE_IPV6
        icmp = bpf.LOAD_BYTE, bpf.NEXT_HEADER_OFFSET, ndp.ICMPV6
        advertisement = bpf.LOAD_BYTE, bpf.ICMP_TYPE_OFFSET, ndp.ADVERTISEMENT
        return {Sign.REPLY: [ipv6, icmp, advertisement, *bpf.has_octets(bpf.IPV6_TARGET_OFFSET, gateway.packed)]}
    from_gateway = bpf.has_octets(bpf.SENDER_OFFSET, gateway.packed)
    return {
        Sign.REPLY: [*from_gateway, (bpf.LOAD_HALF, bpf.OPCODE_OFFSET, arp.REPLY)],
        Sign.BROADCAST: [*from_gateway, (bpf.LOAD_HALF, bpf.OPCODE_OFFSET, arp.REQUEST)],
        Sign.CONFIRMED: bpf.has_octets(bpf.TARGET_OFFSET, gateway.packed + _TAG),
    }


async def pin(path: ReturnPath) -> None:
    """Keep the gateway's neighbor entry from expiring while no speaker runs."""
    entry = Neighbor(*path.next_hop)
    with suppress(OSError):
        if _is_unnumbered(path) and not await _is_set_by_user(entry):
            await entry.set_state(NUD_NOARP)


async def forget(entry: Neighbor) -> None:
    """Delete a gateway's neighbor entry, unless the user has set it."""
    with suppress(OSError):
        if not await _is_set_by_user(entry):
            await entry.delete()


async def _is_set_by_user(entry: Neighbor) -> bool:
    state, _ = await entry.read()
    return state == NUD_PERMANENT


def _is_unnumbered(path: ReturnPath) -> bool:
    """Return whether the node lacks an IPv4 address in the gateway's subnet."""
    return path.gateway.version == 4 and not path.link.has_neighbor(path.gateway)
