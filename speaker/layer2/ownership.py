"""The IPs that this node owns in layer 2 mode: takes them over, hands them over and defends them.

reconcile.py passes in the changes from each batch of decisions. In between, received frames and one shared timer drive
planned_moves.py, defense.py and gossip/sticky.py, and the engine applies their effects. This module runs no election and does
not write to the API server: the reconcile loop collects its conflict reports.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Protocol

from config.model import InterfaceName, IPAddress, NodeName
from metallb_py.kernel.packets import sockets
from metallb_py.kernel.timer import Timer
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.plan import Decision, Plan
from speaker.decide.world import Link, Speakers
from speaker.gossip.membership import Membership
from speaker.gossip.sticky import StickyTable
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.defense import ConflictReport, Defend, Defense
from speaker.layer2.planned_moves import WAIT_S, Cause, PlannedMoves, Release
from speaker.layer2.responder import engine
from speaker.layer2.responder.engine import ResponderEngine
from speaker.layer2.responder.state_machine import Claimed

REANNOUNCE_AFTER_S = 0.05
"""The wait before IPs are announced again after a partition. News that comes with its end may first move them elsewhere."""


class SpeakerSource(Protocol):
    """The interface that provides the current memberlist members; gossip/membership.py implements it."""

    @property
    def speakers(self) -> Speakers:
        """The current snapshot of the memberlist cluster."""
        ...


class OwnershipCounters(engine.FrameCounters, Protocol):
    """Per-IP counters of frames, conflicts and planned moves."""

    def foreign_claims(self, address: IPAddress, count: int) -> None:
        """Count claims of an owned IP by a foreign host."""

    def handed_over(self, address: IPAddress) -> None:
        """Record that the successor announced an IP while this node still replied for it."""


class MoveListener(Protocol):
    """Callbacks by which layer 2 tells traffic steering of IP moves, even those that no local election shows."""

    def attach(self, on_release: Callable[[], None]) -> None:
        """Connect traffic steering to layer 2. `on_release` sends the ARP and NDP frames that waited for nftables rules."""

    def announcing(self, addresses: Collection[IPAddress]) -> None:
        """Called before this node announces IPs that it already has again, so that forwarding rules can be loaded first."""

    def claimed(self, address: IPAddress, node: NodeName) -> None:
        """Record that another speaker has announced an owned IP."""


class Ownership:
    """Announces this node's layer 2 IPs, hands them over to other nodes, and defends them against conflicts.

    `plan` gives the interfaces of each IP; `dirty` is set to wake the reconcile loop. `memberlist` is None if it is disabled.
    `repeat_s` is the interval of periodic announcements; 0 disables them. `is_delayed` says if an IP awaits forwarding rules.
    """

    def __init__(
        self,
        plan: Plan,
        gossip: SpeakerSource,
        sticky_table: StickyTable,
        counters: OwnershipCounters,
        log: Logger,
        dirty: asyncio.Event,
        open_socket: sockets.OpenSocket = sockets.PacketSocket,
        *,
        budget: ArpBudget,
        repeat_s: float = 0,
        moves: MoveListener | None = None,
        is_delayed: Callable[[IPAddress], bool] = lambda _: False,
        memberlist: Membership | None = None,
    ) -> None:
        self._plan = plan
        self._gossip = gossip
        self.sticky_table = sticky_table
        self._counters = counters
        self._log = log
        self._dirty = dirty
        self._loop = asyncio.get_running_loop()
        self._engine = ResponderEngine(
            counters,
            log,
            open_socket,
            on_claim=self.on_claim,
            on_change=dirty.set,
            before_announcing=self._before_announcing,
            is_held=is_delayed,
            budget=budget,
            repeat_s=repeat_s,
        )
        self.planned_moves = PlannedMoves()
        self._memberlist = memberlist
        self._moves = moves
        if moves is not None:
            moves.attach(self._engine.send_held)
        self._handed_over = asyncio.Event()
        self.defense = Defense(sticky_table.me)
        self._healed_partitions = 0
        self._timer = Timer(self._tick)
        self._reannounce_timer = Timer(self._reannounce)
        self._conflict_reports: list[ConflictReport] = []

    def owned(self) -> Mapping[IPAddress, frozenset[InterfaceName]]:
        """Return the IPs that this node replies for, with their interfaces, including those being handed over."""
        return self._engine.owned()

    def resolved_off_subnet(self) -> set[IPAddress]:
        """Return the owned IPs that a host has asked for, although they are outside the subnets of its link."""
        return self._engine.resolved_off_subnet()

    def settled(self) -> frozenset[IPAddress]:
        """Return the IPs that this node announces, without those that are moving to another node."""
        return frozenset(self._engine.owned().keys() - self.planned_moves.successors.keys())

    def announced_on(self, interface: InterfaceName) -> Iterable[IPAddress]:
        """Return the IPs whose traffic should come to an interface now."""
        return (address for address in self._engine.active_on(interface) if address not in self.planned_moves)

    def answered_on(self, interface: InterfaceName) -> list[IPAddress]:
        """Return the IPs for which an interface replies, including those that their successor has yet to announce."""
        return list(self._engine.active_on(interface))

    def take_conflict_reports(self) -> Sequence[ConflictReport]:
        """Return and clear the pending conflict reports."""
        taken, self._conflict_reports = self._conflict_reports, []
        return taken

    def unusable_links(self) -> Mapping[InterfaceName, str]:
        """The links on which no socket could be opened, and why."""
        return self._engine.unusable_links()

    def set_links(self, links: Sequence[Link]) -> None:
        """Pass the node's current interfaces to the ARP and NDP responder."""
        before = self._engine.unusable_links()
        self._engine.set_links(links)
        if self._engine.unusable_links() != before:
            self._dirty.set()  # The next reconcile picks it up.

    def apply(
        self,
        touched: Iterable[IPAddress],
        successors: Mapping[IPAddress, NodeName],
        sticky: Sequence[Decision],
        patient: AbstractSet[IPAddress] = frozenset(),
    ) -> None:
        """Start or stop announcing the `touched` IPs, as their elections demand.

        `successors` names the new owners of those that move. The `patient` IPs still work here, so their move may be slow.
        `sticky` are the decisions, changed or not, of sticky elections, in which an IP stays on its current node.
        """
        owned = self._engine.owned()
        changes: dict[IPAddress, frozenset[InterfaceName]] = {}
        moving: dict[IPAddress, NodeName] = {}
        for address in touched:
            interfaces = self._plan.interfaces_of(address)
            if not interfaces and address in owned and address in successors:
                moving[address] = successors[address]
            elif interfaces != owned.get(address, frozenset()) or address in self.planned_moves:
                changes[address] = interfaces
        if changes or moving:
            self._change(changes, moving, patient)
        if sticky:
            self._update_sticky(sticky)

    def _change(
        self,
        changes: Mapping[IPAddress, frozenset[InterfaceName]],
        moving: Mapping[IPAddress, NodeName],
        patient: AbstractSet[IPAddress],
    ) -> None:
        """Start and stop answering ARP and NDP for IPs.

        One that moves to another node is answered until that node announces it.
        """
        now = self._loop.time()
        reclaimed = [address for address, interfaces in changes.items() if interfaces and address in self.planned_moves]
        self.planned_moves.cancel(changes)
        if changes:
            self._engine.own(changes)
        if reclaimed:
            self._engine.announce(reclaimed)
        lost = moving.keys() | {address for address, interfaces in changes.items() if not interfaces}
        self.defense.forget(lost)
        self._defend(now)
        if moving:
            self._start_planned_moves(moving, patient)

    def _start_planned_moves(self, successors: Mapping[IPAddress, NodeName], patient: AbstractSet[IPAddress]) -> None:
        self._engine.stop_announcing(successors)
        self._release(self.planned_moves.begin(successors, self._loop.time(), patient))
        self._wake_for_planned_moves()

    def _wake_for_planned_moves(self) -> None:
        if self.planned_moves:
            self._timer.no_later_than(self.planned_moves.wake_at())
            self._timer.no_later_than(self._loop.time() + WAIT_S)

    def _remind_successors(self) -> None:
        """Send this speaker's SpeakerInfo to the nodes that are taking over its IPs.

        After a partition, a silent successor may not know that this node has announced its IPs.
        """
        if self._memberlist is not None:
            for node in sorted(set(self.planned_moves.successors.values())):
                self._memberlist.send_info(node)

    async def move_away(self, successors: Mapping[IPAddress, NodeName]) -> None:
        """Wait until other nodes have announced these IPs. The caller limits the time.

        This node goes on replying for its other IPs until close().
        """
        self._handed_over.clear()
        owned = self._engine.owned()
        leaving = {address: successor for address, successor in successors.items() if address in owned}
        self._start_planned_moves({**leaving, **self.planned_moves.successors}, patient=leaving.keys())
        if self.planned_moves:
            await self._handed_over.wait()

    def close(self) -> None:
        """Stop replying and announcing."""
        self._timer.cancel()
        self._reannounce_timer.cancel()
        self._engine.close()

    def observe_speakers(self, speakers: Speakers) -> None:
        """Update the known speakers for IP conflict handling, so that one that just left is not taken for a foreign host."""
        now = self._loop.time()
        self.defense.observe(speakers, now)
        self._defend(now)

    def reannounce_after_partition(self, healed_partitions: int) -> None:
        """Announce all IPs again after a network partition heals, because the other side may have announced them too."""
        if healed_partitions != self._healed_partitions:
            self._healed_partitions = healed_partitions
            self._reannounce_timer.no_later_than(self._loop.time() + REANNOUNCE_AFTER_S)

    def _reannounce(self) -> None:
        staying = [address for address in self._engine.owned() if address not in self.planned_moves]
        self._engine.announce(staying)  # With all rounds: a client that misses a single frame would stay with the other side.

    def _before_announcing(self, addresses: Collection[IPAddress]) -> None:
        if self._moves is not None:
            self._moves.announcing(addresses)

    def on_claim(self, claimed: Claimed) -> None:
        """Process another host's ARP or NDP claim to one of this node's IPs: it completes a planned move, or is a conflict."""
        now, speakers = self._loop.time(), self._gossip.speakers
        disputed = claimed.address not in self.planned_moves
        by = speakers.node_of.get(claimed.mac)
        if claimed.to_all:  # A unicast reply may come from the previous owner, in response to our announcement.
            self._release(self.planned_moves.announced(claimed.address, now, by))
        if disputed:
            if by is not None and self._moves is not None:
                self._moves.claimed(claimed.address, by)
            self.defense.observe(speakers, now)
            self._defend(now)
            self.defense.claimed(claimed.address, claimed.mac, claimed.interface, now)
            self._defend(now)

    def _defend(self, now: float) -> None:
        """Reannounce the IPs that other hosts have claimed, and queue the conflict reports, as far as that is due."""
        effects = self.defense.tick(now)
        defended = [effect.address for effect in effects if isinstance(effect, Defend)]
        if defended:
            self._engine.announce(defended, once=True)
        if reports := [effect for effect in effects if isinstance(effect, ConflictReport)]:
            for effect in reports:
                if effect.speaker is None:
                    self._counters.foreign_claims(effect.address, effect.new)
            self._conflict_reports += reports
            self._dirty.set()
        self._timer.no_later_than(self.defense.wake_at())

    def _release(self, released: Sequence[Release]) -> None:
        if released:
            self._engine.own({release.address: frozenset() for release in released})
        for release in released:
            if release.cause is Cause.SUCCESSOR_HEARD:
                self._counters.handed_over(release.address)
            self._log.info(
                "address_handed_over",
                address=str(release.address),
                to=release.to,
                cause=release.cause.value,
                waited_s=round(release.waited_s, 4),
            )
        if not self.planned_moves:
            self._handed_over.set()

    def _update_sticky(self, sticky: Sequence[Decision]) -> None:
        """For IPs in sticky election mode, record whether this node is preferred, and gossip those that it announces."""
        now = self._loop.time()
        for one in sticky:
            self.sticky_table.prefer(one.sticky_ips[0], now, me=one.preferred == self.sticky_table.me)
        self._claim_sticky([ip for decision in sticky if decision.announce is not None for ip in decision.sticky_ips])
        self._timer.no_later_than(self.sticky_table.wake_at())

    def _claim_sticky(self, addresses: Iterable[IPAddress]) -> None:
        """Broadcast that this node holds these IPs, unless that is already known."""
        if messages := self.sticky_table.take(addresses):
            if self._memberlist is not None:
                self._memberlist.broadcast(messages)
            self._dirty.set()

    def _tick(self) -> None:
        """Run the timers of all state machines."""
        now = self._loop.time()
        self._remind_successors()
        self._release(self.planned_moves.tick(now))
        self.observe_speakers(self._gossip.speakers)
        # These sticky IPs have preferred this node for long enough. Claim those that still do.
        if settled := self.sticky_table.settled(now):
            preferred = {
                decision.sticky_ips[0]
                for decision in self._plan.decisions.values()
                if decision.preferred == self.sticky_table.me
            }
            self._claim_sticky([address for address in settled if address in preferred])
        self._wake_for_planned_moves()
        self._timer.no_later_than(self.sticky_table.wake_at())
