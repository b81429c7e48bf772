"""Keeps this node's return paths in effect, and reports those that do not work."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from itertools import count
from typing import Any, Final, TypeVar

from config.gateway import ReturnPathNumbers
from config.model import InterfaceName, IPAddress
from metallb_kernel.host import HostKernel
from speaker.decide.health import OFF_LINK, Check, Fault, GatewayState
from speaker.decide.world import World
from speaker.layer2.host.reverse_path import rp_filter
from speaker.return_path import asymmetry, gateway, paths
from speaker.return_path.kernel import Kernel
from speaker.return_path.paths import PATHS_MAX, Path

T = TypeVar("T")

INTERVAL_S: Final = 1.0
"""How soon a rule that another program has deleted comes back."""
RETRY_S: Final = 4.0
REPLY_S: Final = 0.1
SETTLE_ROUNDS: Final = 2
"""For how many more rounds a new speaker waits for a gateway's MAC address, which it may have to overhear."""
ASYMMETRY_ROUNDS: Final = 15
NOT_PERMITTED: Final = "the speaker lacks the capability NET_ADMIN, which traffic steering grants"


class ReturnPaths:
    """Keep run() running. `warn` is called once for each new problem, with the L2Advertisement's name and a message.

    `own_ips` returns the IPs that this node answers for on an interface. `publish` gets the gateways' states after each round.
    """

    def __init__(
        self,
        world: Callable[[], World],
        numbers: ReturnPathNumbers,
        warn: Callable[[str, str], None],
        own_ips: Callable[[InterfaceName], Iterable[IPAddress]],
        publish: Callable[[Mapping[Fault, GatewayState]], None],
        host: HostKernel,
    ) -> None:
        self.settled = asyncio.Event()
        """Clear during the first rounds, before which a node should take no IP."""
        self.settled.set()
        self._world = world
        self._warn = warn
        self._own_ips = own_ips
        self._publish = publish
        self._host = host
        self._kernel = Kernel(numbers, host)
        self._paths: list[Path] = []
        self._gateways: dict[object, gateway.Gateway] = {}
        self._all_resolved = False
        self._too_strict: set[Path] = set()
        self._errors: dict[Path, str] = {}
        self._warned: set[tuple[str, str]] = set()
        self._failing: list[dict[str, object]] = []
        self._asymmetric: list[dict[str, object]] = []

    async def run(self, caches_synced: asyncio.Event) -> None:
        """Run until cancelled."""
        self.settled.clear()
        await caches_synced.wait()
        try:
            await self._run_rounds()
        finally:
            self.settled.set()
            while self._gateways:
                self._gateways.popitem()[1].close()

    async def _run_rounds(self) -> None:
        seen = seen_filters = None
        for number in count():
            world = self._world()
            if changed := seen != (inputs := (world.cluster.config, world.cluster.nodes.get(world.me), world.links)):
                seen, self._paths = inputs, paths.paths(world, self._paths)
            error = await _error_of(self._apply, self._paths)
            await self._follow_gateways()
            self._report(world, error)
            self._publish(dict(self._states(world)))
            if error or self._all_resolved or number >= SETTLE_ROUNDS:
                self.settled.set()
            filters = [rp_filter(path.link.name, self._host.read_sysctl) for path in self._paths]
            if changed or filters != seen_filters or number % ASYMMETRY_ROUNDS == 0:
                seen_filters = filters
                with suppress(OSError):
                    self._asymmetric = await asymmetry.find(world, self._host)
                    self._too_strict = {
                        path for path in self._paths if await asymmetry.drops_requests_for_other_nodes(path, world, self._host)
                    }
            await asyncio.sleep(RETRY_S if error else INTERVAL_S)

    async def _apply(self, wanted: list[Path]) -> None:
        """Update the rules. Only an error that concerns all paths is raised."""
        self._errors, kernel = {}, self._kernel
        if await kernel.read_rules(wanted):
            self._errors = {path: kernel.collision(path) or await _error_of(kernel.add_rules, path) for path in wanted}
            if NOT_PERMITTED not in self._errors.values():
                await kernel.keep_only([path for path in wanted if not kernel.collision(path)])

    async def _follow_gateways(self) -> None:
        for key in self._gateways.keys() - set(map(_key, self._paths)):
            self._gateways.pop(key).close()
        ready, self._all_resolved = [path for path, error in self._errors.items() if not error], True
        errors = await asyncio.gather(*(_error_of(self._follow_gateway, path) for path in ready))
        self._errors.update(zip(ready, errors, strict=True))

    async def _follow_gateway(self, path: Path) -> None:
        if (router := self._gateways.get(_key(path))) is None:
            router = self._gateways[_key(path)] = gateway.Gateway(path)
        await router.refresh(path, self._sender)
        if not (resolved := await router.entry.is_resolved()):
            await asyncio.sleep(REPLY_S)
            resolved = await router.entry.is_resolved()
        self._all_resolved &= resolved
        if resolved or router.contact.state is GatewayState.SILENT:
            await self._kernel.set_routes(path, gateway_answers=resolved)

    def _sender(self, path: Path) -> IPAddress | None:
        """Return the IP from which to ask for a gateway. Some routers answer only their own subnet."""
        if path.gateway.version == 6:
            return ip_address(path.link.link_local) if path.link.link_local else None
        for allowed in ([subnet for subnet in path.subnets if path.gateway in subnet], path.ranges):
            for ip in self._own_ips(path.link.name):
                if ip != path.gateway and any(ip in block for block in allowed):
                    return ip
        return None

    def _state(self, path: Path) -> GatewayState:
        if self._kernel.collision(path):
            return GatewayState.SILENT
        router = self._gateways.get(_key(path))
        return GatewayState.DOUBTFUL if router is None or self._errors.get(path) else router.contact.state

    def _own_paths(self, advertisement: str, address: IPAddress) -> list[Path]:
        return [path for path in self._paths if path.gateway == address and advertisement in path.advertisements]

    def _combined_state(self, own: list[Path]) -> GatewayState:
        """Of several interfaces, one with an answer is enough."""
        states = set(map(self._state, own))
        return GatewayState.ANSWERS if GatewayState.ANSWERS in states else min(states)

    def _states(self, world: World) -> Iterator[tuple[Fault, GatewayState]]:
        for advertisement in paths.own_advertisements(world):
            for router in advertisement.gateways:
                if own := self._own_paths(advertisement.name, router.ip):
                    yield Fault(Check.UNREACHABLE, OFF_LINK[router.version], advertisement.name), self._combined_state(own)

    def _report(self, world: World, error: str) -> None:
        before, self._warned, self._failing = self._warned, set(), []
        for advertisement in paths.own_advertisements(world):
            for ip in (each.ip for each in advertisement.gateways):
                problem = error or self._problem(advertisement.name, ip)
                for span in paths.ranges_of(advertisement, ip.version, world) if problem else ():
                    self._failing.append(paths.describe(advertisement, span, gateway=str(ip), problem=problem))
                    self._warned.add((advertisement.name, f'node "{world.me}" does not reply through {ip}: {problem}'))
        for name, text in sorted(self._warned - before):
            self._warn(name, text)

    def _problem(self, advertisement: str, address: IPAddress) -> str:
        own = self._own_paths(advertisement, address)
        if not own:
            return f"it has no usable interface for the L2Advertisement, or more than {PATHS_MAX} gateways"
        if errors := [error for path in own if (error := self._errors.get(path))]:
            return errors[0]
        if self._combined_state(own) is GatewayState.SILENT:
            return f"the gateway does not answer on {', '.join(path.link.name for path in own)}"
        if strict := [path.link.name for path in own if path in self._too_strict]:
            return f"rp_filter=1 drops the requests for Pods that are routed through {strict[0]} too; set rp_filter=2 on it"
        return ""

    async def stop(self, *, replaced: bool) -> None:
        """Remove everything, unless another speaker will take this one's place. Call it after run() is cancelled."""
        if replaced:
            for path in self._paths:
                await gateway.pin(path)
        else:
            with suppress(OSError):
                await self._apply([])
        self._kernel.table.close()

    def report(self) -> Mapping[str, Any]:
        """Return the state for /status."""
        return {
            "paths": [
                {
                    "interface": path.link.name,
                    "gateway": str(path.gateway),
                    "subnets": list(map(str, path.subnets)),
                    "ranges": [
                        {"first": str(span.first), "last": str(span.last)} for span in path.ranges if not self._errors.get(path)
                    ],
                }
                for path in self._paths
            ],
            "problems": self._failing,
            "asymmetric": self._asymmetric,
        }


def _key(path: Path) -> object:
    return path.next_hop, path.link.incarnation


async def _error_of(step: Callable[[T], Awaitable[None]], subject: T) -> str:
    try:
        await step(subject)
    except OSError as error:
        return NOT_PERMITTED if error.errno == errno.EPERM else str(error).removeprefix(f"[Errno {error.errno}] ")
    return ""
