"""Assembles the return path (speaker/return_path/) when an L2Advertisement names a gateway, or an earlier speaker left one."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Mapping

from config.gateway import LABEL
from config.model import InterfaceName, IPAddress, ObjectRef, ServiceKey
from metallb_py.status.host import ReturnPathsStatus
from speaker import optional
from speaker.followers import Follower
from speaker.layer2.ownership import Ownership
from speaker.subsystems.api import ApiSubsystem
from speaker.subsystems.context import Context
from speaker.subsystems.membership import MembershipSubsystem


class ReturnPathSubsystem(Follower):
    """Routes replies through a service VLAN's gateway.

    It loads once an L2Advertisement has a gateway, or old rules need cleaning up.
    Keep run() running.
    """

    def __init__(self, context: Context, api: ApiSubsystem, membership: MembershipSubsystem, ownership: Ownership) -> None:
        self._context = context
        self._api = api
        self._publish = membership.health.follow_gateways
        self._ownership = ownership
        self._part: optional.ReturnPaths | None = None
        self._wanted = asyncio.Event()
        self._settled = asyncio.Event()  # Set once the return path is set up, or is not needed.
        self._settled.set()
        if membership.memberlist is not None:
            # A node wins IPs as soon as it joins memberlist, so it must first be able to route their replies.
            membership.memberlist.prerequisites.append(self._settled)

    def observed(self, changed: Collection[ServiceKey], bgp_sessions: Mapping[str, bool]) -> None:
        """Start the routing of replies once an L2Advertisement names a gateway, and after that wake it for each snapshot."""
        advertisements = self._api.observer.world.cluster.config.l2_advertisements
        if self._part is not None:
            self._part.world_changed.set()
        elif any(advertisement.gateways for advertisement in advertisements):
            self._wanted.set()

    async def run(self, caches_synced: asyncio.Event) -> None:
        """Wait until replies must be routed through an L2Advertisement's gateway, then keep those routes until cancelled."""
        self._settled.clear()
        await caches_synced.wait()
        try:
            if not self._wanted.is_set() and not await self._may_have_old_rules():
                self._settled.set()
                await self._wanted.wait()
            await self._load().run(caches_synced)
        finally:
            self._settled.set()

    async def _may_have_old_rules(self) -> bool:
        """Return whether the kernel may have the routing rules of a return path. They are added first and removed last."""
        priorities = self._context.settings.return_path.priorities
        try:
            rules = [rule async for rule in self._context.edges.kernel.routing.rules()]
        except OSError:
            return True
        has_own_rule = any(rule.by_kernel and rule.priority in priorities for rule in rules)
        return has_own_rule or any(rule.incoming == LABEL for rule in rules)  # LABEL marks our rules at other priorities.

    def _load(self) -> optional.ReturnPaths:
        if self._part is None:
            self._part = optional.ReturnPaths(
                lambda: self._api.observer.world,
                self._context.settings.return_path,
                self._warn,
                self._ips_on,
                self._publish,
                self._context.edges.kernel,
                self._settled,
                self._context.arp_budget,
            )
        return self._part

    def _warn(self, advertisement: str, text: str) -> None:
        self._context.log.warning("return_path_unavailable", advertisement=advertisement, detail=text)
        ref = ObjectRef("L2Advertisement", self._context.namespace, advertisement)
        resource = self._api.stores.configuration_object(ref)
        if resource is not None:
            self._api.l2_status.about(ref, resource, "ReturnPathUnavailable", text)

    def _ips_on(self, interface: InterfaceName) -> Iterator[IPAddress]:
        """Yield an interface's own IPs, and then the external IPs that are announced on it."""
        for address in self._context.links.addresses.get(interface, ()):
            yield address.ip
        yield from self._ownership.announced_on(interface)

    async def stop(self, *, replaced: bool) -> None:
        """Remove the routing rules and routes for replies, unless another speaker will take this one's place.

        Call it after run() is cancelled.
        """
        if self._part is not None or (not replaced and await self._may_have_old_rules()):
            await self._load().stop(replaced=replaced)

    def report(self) -> ReturnPathsStatus:
        """Return the state for /status."""
        return ReturnPathsStatus() if self._part is None else self._part.report()
