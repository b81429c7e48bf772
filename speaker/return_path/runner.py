"""Keeps this node's return paths in effect, and reports those that do not work."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from itertools import count
from typing import Final

from config.gateway import ReturnPathNumbers
from config.model import InterfaceName, IPAddress
from metallb_py.kernel.host import HostKernel
from metallb_py.status.host import GatewayProblem, IpRange, ReturnPathsStatus, ReturnPathStatus
from speaker.decide.health import OFF_LINK, Check, Fault, GatewayState
from speaker.decide.world import World
from speaker.layer2 import vlans
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.host.reverse_path import rp_filter
from speaker.return_path import gateway, paths, strict_filter
from speaker.return_path.kernel import ReturnPathKernel
from speaker.return_path.paths import PATHS_MAX, ReturnPath

INTERVAL_S: Final = 1.0
"""How soon a rule that another program has deleted comes back."""
RETRY_S: Final = 4.0
REPLY_S: Final = 0.1
SETTLE_ROUNDS: Final = 2
"""For how many more rounds a new speaker waits for a gateway's MAC address, which it may have to overhear."""
ROUTING_CHECK_S: Final = 15.0
"""How often the node's own routes are checked."""
NOT_PERMITTED: Final = "the speaker lacks the capability NET_ADMIN, which traffic steering grants"


class ReturnPaths:
    """Installs this node's return paths, and monitors their gateways.

    Keep run() running, and set `world_changed`.

    `warn` is called once for each new problem, with the L2Advertisement's name and a message.
    `own_ips` returns the IPs that this node answers for on an interface. `publish` gets the gateways' states after each round.
    `settled` is clear during the first rounds, before which a node should take no IP.
    """

    def __init__(
        self,
        world: Callable[[], World],
        numbers: ReturnPathNumbers,
        warn: Callable[[str, str], None],
        own_ips: Callable[[InterfaceName], Iterable[IPAddress]],
        publish: Callable[[Mapping[Fault, GatewayState]], None],
        host: HostKernel,
        settled: asyncio.Event,
        budget: ArpBudget,
    ) -> None:
        self.settled = settled
        self._budget = budget
        self.world_changed = asyncio.Event()
        self._world = world
        self._warn = warn
        self._own_ips = own_ips
        self._publish = publish
        self._host = host
        self._kernel = ReturnPathKernel(numbers, host)
        self._paths: list[ReturnPath] = []
        self._gateways: dict[object, gateway.Gateway] = {}
        self._has_work = True
        """Whether a path is wanted, or the kernel may still have one."""
        self._all_resolved = False
        self._too_strict: set[ReturnPath] = set()
        self._errors: dict[ReturnPath, str] = {}
        self._warned: set[tuple[str, str]] = set()
        self._failing: list[GatewayProblem] = []

    async def run(self, caches_synced: asyncio.Event) -> None:
        """Keep the return paths installed and check their gateways, until cancelled."""
        self.settled.clear()
        await caches_synced.wait()
        try:
            await self._run_rounds()
        finally:
            self.settled.set()
            while self._gateways:
                _, router = self._gateways.popitem()
                router.close()

    async def _run_rounds(self) -> None:
        last_inputs = None
        last_filters = None
        now = asyncio.get_running_loop().time
        routing_due_at = now()
        for round_number in count():
            self.world_changed.clear()
            world = self._world()
            inputs = (world.cluster.config, world.cluster.nodes.get(world.me), world.links)
            inputs_changed = inputs != last_inputs
            if inputs_changed:
                self._paths = paths.paths(world, self._paths)
                last_inputs = inputs
            error = await _error_of(self._apply, self._paths)
            await self._follow_gateways()
            self._report(world, error)
            self._publish(dict(self._states(world)))
            if error or self._all_resolved or round_number >= SETTLE_ROUNDS:
                self.settled.set()
            filters = [rp_filter(path.link.name, self._host.read_sysctl) for path in self._paths]
            if inputs_changed or filters != last_filters or now() >= routing_due_at:
                routing_due_at = now() + ROUTING_CHECK_S
                last_filters = filters
                with suppress(OSError):
                    await self._check_routing(world)
            await asyncio.sleep(RETRY_S if error else INTERVAL_S)
            if not error and not self._has_work:
                await self.world_changed.wait()

    async def _check_routing(self, world: World) -> None:
        """Record the return paths on which strict rp_filter drops client packets for Pods on other nodes."""
        too_strict = set()
        for path in self._paths:
            if await strict_filter.drops_requests_for_other_nodes(path, world, self._host):
                too_strict.add(path)
        self._too_strict = too_strict

    async def _apply(self, wanted: list[ReturnPath]) -> None:
        """Install these return paths' routing and nftables rules, and remove others. Only an error common to all is raised."""
        self._errors = {}
        self._has_work = await self._kernel.read_rules(wanted)
        if not self._has_work:
            return
        self._errors = {path: await self._add_rules(path) for path in wanted}
        if NOT_PERMITTED in self._errors.values():
            return
        without_collision = [path for path in wanted if not self._kernel.collision(path)]
        await self._kernel.keep_only(without_collision)

    async def _add_rules(self, path: ReturnPath) -> str:
        """Add a path's routing rules; return why that failed, or an empty string."""
        collision = self._kernel.collision(path)
        if collision:
            return collision
        return await _error_of(self._kernel.add_rules, path)

    async def _follow_gateways(self) -> None:
        wanted_keys = {_key(path) for path in self._paths}
        for key in self._gateways.keys() - wanted_keys:
            self._gateways.pop(key).close()
        ready = [path for path, error in self._errors.items() if not error]
        self._all_resolved = True  # Until _follow_gateway() finds one that is not.
        errors = await asyncio.gather(*(_error_of(self._follow_gateway, path) for path in ready))
        self._errors.update(zip(ready, errors, strict=True))

    async def _follow_gateway(self, path: ReturnPath) -> None:
        router = self._gateways.get(_key(path))
        if router is None:
            router = gateway.Gateway(path, self._budget)
            self._gateways[_key(path)] = router
        await router.refresh(path, self._sender)
        resolved = await router.entry.is_resolved()
        if not resolved:
            await asyncio.sleep(REPLY_S)
            resolved = await router.entry.is_resolved()
        self._all_resolved &= resolved
        if resolved or router.contact.state is GatewayState.SILENT:
            await self._kernel.set_routes(path, gateway_answers=resolved)

    def _sender(self, path: ReturnPath) -> IPAddress | None:
        """Return the source IP for ARP or NDP requests to a gateway. Some routers answer only their own subnet."""
        if path.gateway.version == 6:
            return ip_address(path.link.link_local) if path.link.link_local else None
        gateway_subnets = [subnet for subnet in path.subnets if path.gateway in subnet]
        for allowed in (gateway_subnets, path.ranges):
            for ip in self._own_ips(path.link.name):
                is_allowed = any(ip in block for block in allowed)
                if is_allowed and ip != path.gateway:
                    return ip
        return None

    def _state(self, path: ReturnPath) -> GatewayState:
        if self._kernel.collision(path):
            return GatewayState.SILENT
        router = self._gateways.get(_key(path))
        if router is None or self._errors.get(path):
            return GatewayState.DOUBTFUL
        return router.contact.state

    def _own_paths(self, advertisement: str, address: IPAddress) -> list[ReturnPath]:
        return [path for path in self._paths if path.gateway == address and advertisement in path.advertisements]

    def _combined_state(self, own_paths: list[ReturnPath]) -> GatewayState:
        """Return a gateway's state over several interfaces: ANSWERS if it answers on any, and otherwise the worst."""
        states = set(map(self._state, own_paths))
        return GatewayState.ANSWERS if GatewayState.ANSWERS in states else min(states)

    def _states(self, world: World) -> Iterator[tuple[Fault, GatewayState]]:
        for advertisement in vlans.own_advertisements(world):
            for address in advertisement.gateways:
                own_paths = self._own_paths(advertisement.name, address.ip)
                if own_paths:
                    fault = Fault(Check.UNREACHABLE, OFF_LINK[address.version], advertisement.name)
                    yield fault, self._combined_state(own_paths)

    def _report(self, world: World, error: str) -> None:
        warned_before = self._warned
        self._warned = set()
        self._failing = []
        for advertisement in vlans.own_advertisements(world):
            for address in advertisement.gateways:
                ip = address.ip
                problem = error or self._problem(advertisement.name, ip)
                if not problem:
                    continue
                for span in vlans.ranges_of(advertisement, ip.version, world):
                    entry = GatewayProblem(
                        advertisement=advertisement.name,
                        first=str(span.first),
                        last=str(span.last),
                        gateway=str(ip),
                        problem=problem,
                    )
                    self._failing.append(entry)
                    self._warned.add((advertisement.name, f'node "{world.me}" does not reply through {ip}: {problem}'))
        for name, text in sorted(self._warned - warned_before):
            self._warn(name, text)

    def _problem(self, advertisement: str, address: IPAddress) -> str:
        own_paths = self._own_paths(advertisement, address)
        if not own_paths:
            return f"it has no usable interface for the L2Advertisement, or more than {PATHS_MAX} gateways"
        for path in own_paths:
            error = self._errors.get(path)
            if error:
                return error
        if self._combined_state(own_paths) is GatewayState.SILENT:
            interfaces = ", ".join(path.link.name for path in own_paths)
            return f"the gateway does not answer on {interfaces}"
        for path in own_paths:
            if path in self._too_strict:
                name = path.link.name
                return f"rp_filter=1 drops the requests for Pods that are routed through {name} too; set rp_filter=2 on it"
        return ""

    async def stop(self, *, replaced: bool) -> None:
        """Remove the return paths' rules and routes, unless a new speaker Pod will follow. Call it after run() is cancelled."""
        if replaced:
            for path in self._paths:
                await gateway.pin(path)
        else:
            with suppress(OSError):
                await self._apply([])
        self._kernel.table.close()

    def report(self) -> ReturnPathsStatus:
        """Return the state for /status."""
        return ReturnPathsStatus(
            paths=[self._describe(path) for path in self._paths],
            problems=self._failing,
        )

    def _describe(self, path: ReturnPath) -> ReturnPathStatus:
        ranges_in_effect = () if self._errors.get(path) else path.ranges
        return ReturnPathStatus(
            interface=path.link.name,
            gateway=str(path.gateway),
            subnets=[str(subnet) for subnet in path.subnets],
            ranges=[IpRange(first=str(span.first), last=str(span.last)) for span in ranges_in_effect],
        )


def _key(path: ReturnPath) -> object:
    """Return the key of a path's Gateway object. It changes when the interface is recreated, which needs new sockets."""
    return path.next_hop, path.link.incarnation


async def _error_of[T](step: Callable[[T], Awaitable[None]], subject: T) -> str:
    try:
        await step(subject)
    except OSError as error:
        if error.errno == errno.EPERM:
            return NOT_PERMITTED
        return str(error).removeprefix(f"[Errno {error.errno}] ")
    return ""
