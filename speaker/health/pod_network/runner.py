"""Runs the Pod network check for each IP family of this node: sends its pings, and exchanges its queries and reports."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, closing
from typing import Final

from config.model import IPAddress, NodeName
from metallb_py.kube.objects import ObjectKey
from metallb_py.telemetry.log import get_logger
from speaker.health import impairments
from speaker.health.exchange import HealthExchange
from speaker.health.impairments import Impairment, ImpairmentKind
from speaker.health.messages import Message, PodNetworkQuery, PodNetworkReport
from speaker.health.pod_network.check import ROUND_S, PodNetworkCheck, PodNetworkState
from speaker.health.pod_network.sockets import PodPing, SendPodPing
from speaker.health.pod_network.targets import Targets
from speaker.inputs.observe import Observer
from speaker.inputs.stores import is_not_ready

CNI_START_S: Final = 180.0
"""How long a CNI may take to start after a boot, or after the Node has become Ready."""


class PodNetworkRunner:
    """Finds out whether this node is cut off from the Pod network. Calls `on_change` when `impairments` has changed."""

    def __init__(
        self, exchange: HealthExchange, observer: Observer, ping: SendPodPing, uptime_s: float, on_change: Callable[[], None]
    ) -> None:
        self.impairments: Mapping[ImpairmentKind, Impairment] = {}
        self._exchange = exchange
        self._observer = observer
        self._ping = ping
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._starting_until = self._loop.time() - uptime_s + CNI_START_S
        self._checks: dict[int, PodNetworkCheck] = {}
        self._logged_error = ""
        exchange.on_message.append(self._received)

    def states(self) -> Mapping[str, str]:
        """Return the state of each IP family that is checked, for /status."""
        return {f"IPv{version}": check.state.value for version, check in self._checks.items()}

    async def run(self) -> None:
        """Ping Pods of other nodes until cancelled."""
        while True:
            self._follow_families()
            with ExitStack() as opened:
                pings = self._send(self._begin(), opened)
                await asyncio.sleep(ROUND_S)
                senders = {address: ping.senders() for address, ping in pings.items()}
            self._settle(senders)

    def _follow_families(self) -> None:
        """Keep a check for each family in which the Node has an address, and none while node health is off in the cluster."""
        world = self._observer.world
        node = world.cluster.nodes.get(world.me)
        addresses = node.addresses if node is not None and world.cluster.health else ()
        versions = sorted({address.version for address in addresses})
        self._checks = {version: self._checks.get(version) or PodNetworkCheck(world.me, version) for version in versions}

    def _targets(self, version: int) -> Targets:
        stores = self._observer.stores
        return Targets(version, self._observer.world, stores.slices.snapshot(), stores.nodes.snapshot())

    def _begin(self) -> list[IPAddress]:
        """Send the queries of a new round, and return the addresses to ping."""
        addresses = []
        for version, check in self._checks.items():
            new_round = check.begin(self._targets(version))
            addresses += new_round.pinged
            for node in new_round.asked:
                self._exchange.send(node, PodNetworkQuery(version))
        return addresses

    def _send(self, addresses: Iterable[IPAddress], opened: ExitStack) -> Mapping[IPAddress, PodPing]:
        """Send the pings. Return none unless all were sent, because the round would prove nothing."""
        try:
            return {address: opened.enter_context(closing(self._ping(address))) for address in addresses}
        except OSError as error:  # As without CAP_NET_RAW.
            if self._logged_error != str(error):
                self._logged_error = str(error)
                get_logger("health").info("pod_network_pings_not_sent", error=self._logged_error)
            return {}

    def _settle(self, senders: Mapping[IPAddress, list[IPAddress]]) -> None:
        now = self._loop.time()
        node = self._observer.stores.nodes.get(ObjectKey(self._exchange.me))
        if node is not None and is_not_ready(node):
            self._starting_until = now + CNI_START_S
        for version, check in self._checks.items():
            check.settle(senders, self._targets(version), is_starting=now < self._starting_until)
        current = self._find_impairments()
        if current != self.impairments:
            self.impairments = current
            self._on_change()

    def _find_impairments(self) -> Mapping[ImpairmentKind, Impairment]:
        cut_off = {version: check for version, check in self._checks.items() if check.state is PodNetworkState.CUT_OFF}
        if not cut_off:
            return {}
        witness, pod = min(cut_off[min(cut_off)].evidence.items())
        impairment = impairments.cut_off_from_pods(list(cut_off), witness, pod.address, pod.node)
        return {ImpairmentKind.POD_NETWORK_UNREACHABLE: impairment}

    def _received(self, sender: NodeName, message: Message) -> None:
        match message:
            case PodNetworkQuery(version) if version in self._checks:
                if report := self._checks[version].report_for(sender):
                    self._exchange.send(sender, report)
            case PodNetworkReport(version) if version in self._checks:
                self._checks[version].reported(sender, message)
