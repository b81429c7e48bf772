"""Puts return paths into the kernel, and removes them. All state is there, so a speaker can clean up after an earlier one."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from config.gateway import ReturnPathNumbers
from metallb_kernel.host import HostKernel
from metallb_kernel.netfilter.ruleset import Ruleset
from metallb_kernel.netlink.model import Action, Rule
from metallb_kernel.netlink.routing import Neighbor
from metallb_kernel.packets.ip import FOREIGN
from speaker.decide.world import Link
from speaker.layer2.host.reverse_path import IPV4_SETTINGS, rp_filter
from speaker.return_path import gateway, marks, precedence, rules
from speaker.return_path.paths import PATHS_MAX, Path

_LOCAL_ROUTE = 1, None
"""Through the loopback interface, without a gateway."""


class Kernel:
    """Methods raise OSError, and can then be repeated."""

    def __init__(self, numbers: ReturnPathNumbers, host: HostKernel) -> None:
        self.table = host.open_table(rules.KIND)
        self._routing = host.routing
        self._read_sysctl = host.read_sysctl
        self._numbers = numbers
        self._marking: Ruleset | None = None
        self._present: set[Rule] = set()
        self._foreign: list[Rule] = []
        self._host = rules.Host(numbers, marks.for_connections(numbers))
        self._paths: set[Path] = set()
        """Those that may be in the kernel, if only in part."""
        self._inheriting = True
        """Whether an earlier speaker may have left others."""

    async def read_rules(self, paths: Sequence[Path]) -> bool:
        """Begin a round for these paths; return whether there is anything to add, keep or remove."""
        if paths or self._paths or self._inheriting:
            first, every = self._numbers.priority, [rule async for rule in self._routing.rules()]
            priorities = {*range(first, first + 4), first + rules.LAST_RESORT}
            self._present = {rule for rule in every if rule.by_kernel and rule.priority in priorities}
            self._present |= precedence.repeated(every, self._numbers)
            self._foreign = [rule for rule in every if rule not in self._present]
            self._inheriting &= bool(paths or self._present)
            self._host = await self._read_host(paths)
        return bool(paths or self._paths) or self._inheriting

    async def _read_host(self, paths: Sequence[Path]) -> rules.Host:
        versions: set[int] = {path.gateway.version for path in paths}
        unrouted = frozenset([version for version in versions if await self._routing.look_up(FOREIGN[version]) is None])

        def is_filtered(link: Link) -> bool:
            passes_loose_check = 4 not in unrouted and any(subnet.version == 4 for subnet in link.subnets)
            return rp_filter(link.name, self._read_sysctl) not in ({0, 2} if passes_loose_check else {0})

        filtered = frozenset(path for path in paths if path.gateway.version == 4 and is_filtered(path.link))
        lookups = [
            rule for rule in self._foreign if filtered and rule.mask and (rule.version, rule.action) == (4, Action.LOOKUP)
        ]
        proxies = [rule for rule in lookups if await self._routing.look_up(FOREIGN[4], rule.mark) == _LOCAL_ROUTE]
        layout = marks.for_packets(paths, self._numbers, self._foreign)
        repeat_at = {version: precedence.first_priority(version, self._numbers, self._foreign) for version in versions}
        return rules.Host(self._numbers, layout, filtered, tuple(proxies), unrouted, repeat_at)

    def collision(self, path: Path) -> str:
        """Return why a path must stay off; empty if it need not."""
        return marks.collision(path, self._host.marks, self._numbers, self._foreign)

    async def add_rules(self, path: Path) -> None:
        """Add a path's routing rules if they are missing. It has no effect until set_routes()."""
        self._paths.add(path)
        for rule in rules.routing(path, self._host):
            if rule not in self._present:
                await self._routing.add(rule)
        await self._routing.add(rules.routes(path, self._numbers)[0])  # A reverse path filter needs it for the gateway's NDP.
        settings = (IPV4_SETTINGS / name / "src_valid_mark" for name in ("all", path.link.name))
        if path in self._host.filtered and not any(map(self._read_sysctl, settings)):
            await self._routing.add(self._reminder(path.link.name))
            self._routing.set_src_valid_mark(path.link.name, on=True)

    async def keep_only(self, paths: Sequence[Path]) -> None:
        """Mark the connections of these paths, and remove what none of them needs."""
        if (marking := rules.marking(paths, self._host)) != self._marking or not self.table.renew():
            await self.table.check(marking)
            await self.table.load(marking)
            self._marking = marking
        if self._inheriting or self._paths != set(paths):
            await self._remove_other_routes(paths)
        await self._remove_other_rules(paths)
        self._paths, self._inheriting = set(paths), False

    async def set_routes(self, path: Path, *, gateway_answers: bool) -> None:
        """Add a path's routes, or delete the one through a silent gateway: remote clients are then routed as without a path."""
        routes = rules.routes(path, self._numbers)
        if gateway_answers:
            for route in routes[1:]:
                await self._routing.add(route)
        else:
            await self._routing.delete(routes[-1])

    def _reminder(self, interface: str) -> Rule:
        """Return the rule without effect which records that src_valid_mark was off."""
        return Rule(4, self._numbers.priority + 3, Action.NOP, incoming=interface)

    async def _remove_other_routes(self, paths: Sequence[Path]) -> None:
        wanted = {route for path in paths for route in rules.routes(path, self._numbers)}
        tables = range(self._numbers.table, self._numbers.table + PATHS_MAX)
        stale = [route for table in tables async for route in self._routing.routes(table) if route not in wanted]
        for route in stale:
            await self._routing.delete(route)
        used = {(route.link, route.gateway) for route in stale if route.gateway} | {path.next_hop for path in self._paths}
        for next_hop in used - {path.next_hop for path in paths}:
            await gateway.forget(Neighbor(*next_hop))

    async def _remove_other_rules(self, paths: Sequence[Path]) -> None:
        wanted = {rule for path in paths for rule in rules.routing(path, self._host)}
        wanted |= {self._reminder(path.link.name) for path in self._host.filtered.intersection(paths)}
        # A lookup goes before the jump over it, or it would take requests for a moment.
        for rule in sorted(self._present - wanted, key=lambda rule: rule.action):
            if rule == self._reminder(rule.incoming):
                with suppress(OSError):  # The interface is gone.
                    self._routing.set_src_valid_mark(rule.incoming, on=False)
            await self._routing.delete(rule)
