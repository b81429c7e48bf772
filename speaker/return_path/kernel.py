"""Puts return paths into the kernel, and removes them. All state is there, so a speaker can clean up after an earlier one."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from config.gateway import ReturnPathNumbers
from metallb_py.kernel.host import HostKernel
from metallb_py.kernel.netfilter.ruleset import Ruleset
from metallb_py.kernel.netlink.model import Action, Rule
from metallb_py.kernel.netlink.routing import Neighbor
from metallb_py.kernel.packets.ip import FOREIGN
from speaker.decide.world import Link
from speaker.layer2.host.reverse_path import IPV4_SETTINGS, rp_filter
from speaker.return_path import gateway, marks, precedence, rules
from speaker.return_path.paths import PATHS_MAX, ReturnPath

_LOCAL_ROUTE = 1, None
"""The result of a route lookup for a local address: the loopback interface, without a gateway."""


class ReturnPathKernel:
    """Manages the return paths' routing rules, routes and nftables table. A method that raises OSError can be repeated."""

    def __init__(self, numbers: ReturnPathNumbers, host: HostKernel) -> None:
        self.table = host.open_table(rules.KIND)
        self._routing = host.routing
        self._read_sysctl = host.read_sysctl
        self._numbers = numbers
        self._marking: Ruleset | None = None
        self._present: set[Rule] = set()
        self._foreign: list[Rule] = []
        self._host = rules.HostSetup(numbers, marks.for_connections(numbers))
        self._paths: set[ReturnPath] = set()
        """The paths that this speaker may have put into the kernel, if only in part."""
        self._inheriting = True
        """Whether an earlier speaker may have left further paths there."""

    async def read_rules(self, paths: Sequence[ReturnPath]) -> bool:
        """Read the kernel's routing rules; return whether there is anything to add, keep or remove for these paths."""
        if paths or self._paths or self._inheriting:
            all_rules = [rule async for rule in self._routing.rules()]
            self._present = self._own_rules(all_rules)
            self._foreign = [rule for rule in all_rules if rule not in self._present]
            if not paths and not self._present:
                self._inheriting = False
            self._host = await self._read_host(paths)
        return bool(paths or self._paths or self._inheriting)

    def _own_rules(self, all_rules: Sequence[Rule]) -> set[Rule]:
        """Return the rules that a speaker has added."""
        priorities = self._numbers.priorities
        own = {rule for rule in all_rules if rule.by_kernel and rule.priority in priorities}
        own |= precedence.repeated(all_rules, self._numbers)
        return own

    async def _read_host(self, paths: Sequence[ReturnPath]) -> rules.HostSetup:
        versions: set[int] = {path.gateway.version for path in paths}
        unrouted = {version for version in versions if await self._routing.look_up(FOREIGN[version]) is None}

        def is_filtered(link: Link) -> bool:
            passes_loose_check = 4 not in unrouted and bool(link.subnets_of(4))
            harmless_modes = {0, 2} if passes_loose_check else {0}  # 0 is off, and 2 is loose.
            return rp_filter(link.name, self._read_sysctl) not in harmless_modes

        ipv4_paths = [path for path in paths if path.gateway.version == 4]
        filtered = frozenset(path for path in ipv4_paths if is_filtered(path.link))
        proxies = await self._proxy_rules() if filtered else ()
        layout = marks.for_packets(paths, self._numbers, self._foreign)
        repeat_at = {version: precedence.first_priority(version, self._numbers, self._foreign) for version in versions}
        return rules.HostSetup(self._numbers, layout, filtered, proxies, frozenset(unrouted), repeat_at)

    async def _proxy_rules(self) -> tuple[Rule, ...]:
        """Return the rules of transparent proxies: with their mark, a packet to any address is delivered locally."""
        proxies = []
        for rule in self._foreign:
            routes_by_mark = rule.mask and rule.version == 4 and rule.action == Action.LOOKUP
            if routes_by_mark and await self._routing.look_up(FOREIGN[4], rule.mark) == _LOCAL_ROUTE:
                proxies.append(rule)
        return tuple(proxies)

    def collision(self, path: ReturnPath) -> str:
        """Describe the foreign routing rule that collides with a path's firewall mark; empty if there is none."""
        return marks.collision(path, self._host.marks, self._numbers, self._foreign)

    async def add_rules(self, path: ReturnPath) -> None:
        """Add a return path's missing policy routing rules. Replies use the path only once its table has routes to clients."""
        self._paths.add(path)
        for rule in rules.routing(path, self._host):
            if rule not in self._present:
                await self._routing.add(rule)
        to_gateway, *_ = rules.routes(path, self._numbers)
        await self._routing.add(to_gateway)  # A reverse path filter needs it for the gateway's NDP.
        if path in self._host.filtered and not self._has_src_valid_mark(path.link.name):
            await self._routing.add(self._reminder(path.link.name))
            self._routing.set_src_valid_mark(path.link.name, on=True)

    def _has_src_valid_mark(self, interface: str) -> bool:
        return any(self._read_sysctl(IPV4_SETTINGS / name / "src_valid_mark") for name in ("all", interface))

    async def keep_only(self, paths: Sequence[ReturnPath]) -> None:
        """Load the nftables rules that mark these return paths' connections, and delete all other paths' routes and rules."""
        marking = rules.marking(paths, self._host)
        if marking != self._marking or not self.table.renew():
            await self.table.check(marking)
            await self.table.load(marking)
            self._marking = marking
        if self._inheriting or self._paths != set(paths):
            await self._remove_other_routes(paths)
        await self._remove_other_rules(paths)
        self._paths = set(paths)
        self._inheriting = False

    async def set_routes(self, path: ReturnPath, *, gateway_answers: bool) -> None:
        """Add a path's routes, or delete the one through a silent gateway: remote clients are then routed as without a path."""
        _, *to_local_clients, through_gateway = rules.routes(path, self._numbers)
        if gateway_answers:
            for route in (*to_local_clients, through_gateway):
                await self._routing.add(route)
        else:
            await self._routing.delete(through_gateway)

    def _reminder(self, interface: str) -> Rule:
        """Return a no-op routing rule, which records in the kernel that an interface's src_valid_mark was off."""
        return Rule(4, self._numbers.priority + 3, Action.NOP, incoming=interface)

    async def _remove_other_routes(self, paths: Sequence[ReturnPath]) -> None:
        wanted = {route for path in paths for route in rules.routes(path, self._numbers)}
        tables = range(self._numbers.table, self._numbers.table + PATHS_MAX)
        stale = []
        for table in tables:
            stale += [route async for route in self._routing.routes(table) if route not in wanted]
        for route in stale:
            await self._routing.delete(route)
        old_next_hops = {(route.link, route.gateway) for route in stale if route.gateway}
        old_next_hops |= {path.next_hop for path in self._paths}
        wanted_next_hops = {path.next_hop for path in paths}
        for next_hop in old_next_hops - wanted_next_hops:
            await gateway.forget(Neighbor(*next_hop))

    async def _remove_other_rules(self, paths: Sequence[ReturnPath]) -> None:
        wanted = {rule for path in paths for rule in rules.routing(path, self._host)}
        wanted |= {self._reminder(path.link.name) for path in self._host.filtered.intersection(paths)}
        # The order of the actions deletes a lookup before the jump over it. Otherwise requests would briefly use its table.
        for rule in sorted(self._present - wanted, key=lambda rule: rule.action):
            if rule == self._reminder(rule.incoming):
                with suppress(OSError):  # The interface is gone.
                    self._routing.set_src_valid_mark(rule.incoming, on=False)
            await self._routing.delete(rule)
