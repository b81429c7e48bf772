"""Runs the probe scheduler (arp_probe.py) on packet sockets, which are open only while an interface has probes pending."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Container, Iterable, Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import arp, ndp
from metallb_py.kernel.packets.sockets import Key, Listeners, OpenSocket, PacketSocket, Protocol
from metallb_py.kernel.timer import Timer
from metallb_py.telemetry.log_protocol import Logger
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.probe.arp_probe import NO_SOURCES, Effect, ProbeResult, ProbeSchedule, ProbeScheduler, SendProbe, Sources
from speaker.layer2.responder.engine import PRECISE_FILTER_MAX

_PROTOCOLS: Final = {4: Protocol.ARP, 6: Protocol.NDP}


class AddressProber:
    """Probes IPs and calls `on_result` with each result. Call all methods from the event loop.

    `macs` returns the MAC address of each interface, and `ignored` the MAC addresses whose replies do not count, such as our
    own.
    """

    def __init__(
        self,
        schedule: ProbeSchedule,
        log: Logger,
        *,
        budget: ArpBudget,
        macs: Callable[[], Mapping[InterfaceName, bytes]],
        ignored: Callable[[], Container[bytes]],
        on_result: Callable[[ProbeResult], None],
        open_socket: OpenSocket = PacketSocket,
    ) -> None:
        self._scheduler = ProbeScheduler(schedule, random.random, budget)
        self._log = log
        self._macs = macs
        self._ignored = ignored
        self._on_result = on_result
        self._loop = asyncio.get_running_loop()
        self._sockets = Listeners(self._read, open_socket)
        self._errors: dict[Key, str] = {}
        self._timer = Timer(self._step)
        self._filters_stale = False

    def probe(self, address: IPAddress, interfaces: Iterable[InterfaceName], sources: Sources = NO_SOURCES) -> None:
        """Probe an IP on these interfaces. If nothing answers, ask again from `sources`."""
        self._scheduler.probe(address, interfaces, self._loop.time(), sources)
        self._filters_stale = True
        self._step_soon()

    def cancel(self, address: IPAddress) -> None:
        """Stop probing an IP."""
        self._scheduler.cancel(address)
        self._step_soon()

    def send_error(self, address: IPAddress, interface: InterfaceName) -> str:
        """Return why the last probe of this family could not be sent on an interface; empty if it was sent."""
        return self._errors.get((interface, _PROTOCOLS[address.version]), "")

    def close(self) -> None:
        """Stop probing and close the sockets."""
        self._timer.cancel()
        self._sockets.close()

    def _step_soon(self) -> None:
        """Schedule sending for the next event loop iteration, so that one socket filter update covers all new probes."""
        self._timer.no_later_than(self._loop.time())

    def _step(self) -> None:
        # A finished IP stays in the filters until another is added or all are done. That saves thousands of rebuilds.
        if self._filters_stale or not self._scheduler:
            self._filters_stale = False
            self._sync_sockets()
        self._apply_effects(self._scheduler.tick(self._loop.time()))

    def _sync_sockets(self) -> None:
        """Keep one socket, filtered to the probed IPs, for each interface and family with pending probes."""
        wanted: dict[Key, list[bytes]] = {}
        for name, address in self._scheduler.pending():
            wanted.setdefault((name, _PROTOCOLS[address.version]), []).append(address.packed)
        self._sockets.close(self._sockets.keys() - wanted.keys())
        for key, targets in wanted.items():
            try:
                self._sockets.listen(key, targets, coarse=len(targets) > PRECISE_FILTER_MAX)
            except OSError as error:  # Replies that arrive anyway still count.
                self._errors[key] = str(error)
                self._log.warning("interface_not_asked", interface=key[0], protocol=key[1].value, error=str(error))

    def _read(self, key: Key) -> None:
        read = arp.read if key[1] is Protocol.ARP else ndp.read
        ignored = self._ignored()
        try:
            for frame in self._sockets[key].frames():
                message = read(frame)
                if not isinstance(message, arp.Drop | ndp.Drop) and frame[6:12] not in ignored:  # The source MAC address.
                    self._scheduler.receive(key[0], message, self._loop.time())
        except OSError as error:
            self._log.debug("interface_read_failed", interface=key[0], protocol=key[1].value, error=str(error))

    def _apply_effects(self, effects: Iterable[Effect]) -> None:
        macs, done = self._macs(), False
        for effect in effects:
            match effect:
                case SendProbe():
                    self._send(effect, macs.get(effect.interface))
                case ProbeResult():
                    done = True
                    self._on_result(effect)
        if done:
            self._step_soon()
        self._timer.no_later_than(self._scheduler.wake_at())

    def _send(self, probe: SendProbe, mac: bytes | None) -> None:
        key = probe.interface, _PROTOCOLS[probe.address.version]
        if mac is None:
            self._errors[key] = "the interface no longer exists"
        elif key in self._sockets:
            try:
                self._sockets[key].send(_frame(probe, mac))
                self._errors.pop(key, None)
            except OSError as error:
                self._errors[key] = str(error)
                self._log.debug("question_not_sent", interface=probe.interface, error=str(error))


def _frame(probe: SendProbe, mac: bytes) -> bytes:
    target = probe.address
    if probe.source is None:
        return arp.probe(mac, target) if isinstance(target, IPv4Address) else ndp.probe(mac, target)
    if isinstance(target, IPv4Address):
        return arp.request(mac, IPv4Address(probe.source), target)
    return ndp.solicitation(mac, IPv6Address(probe.source), target)
