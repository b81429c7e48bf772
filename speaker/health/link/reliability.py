"""Detects link flapping, packet loss and CPU starvation on this node, and exchanges link statistics with other speakers."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Mapping
from typing import Final

from config.model import InterfaceAddress, InterfaceName, NodeName
from memberlist import effects
from metallb_py.kernel.timer import Timer
from speaker.decide.health import UNRELIABLE_LINK, NodeHealth
from speaker.decide.time_limits import ANSWER_S
from speaker.decide.world import Link, World
from speaker.health.forwarding_check.probe_sockets import ForwardingCheckSockets
from speaker.health.link import impairments, routers
from speaker.health.link.flapping import Flaps
from speaker.health.link.impairments import Impairment, ImpairmentKind
from speaker.health.link.own_link import OwnLink
from speaker.health.link.ping_loss import PingLoss
from speaker.health.link.router_requests import RouterRequests
from speaker.health.reports.exchange import HealthExchange
from speaker.health.reports.messages import LinkQuery, LinkReport
from speaker.health.tally import Loss
from speaker.layer2.arp_budget import ArpBudget

STARVATION_LASTS_S: Final = 15.0
"""How long a report of CPU starvation counts. memberlist repeats its event sooner than this, for as long as it holds."""
REPORTED_STALL_S: Final = 0.1
"""The shortest wait for CPU that is worth a warning. Shorter ones are usual on a busy node, and no client notices them."""
COMPARED_NODES: Final = 8


class Reliability:
    """Detects this node's impairments: a flapping link, packet loss and CPU starvation.

    Keep `requests` running. Calls `on_change` when `impairments` has changed.
    """

    def __init__(
        self,
        exchange: HealthExchange,
        open_sockets: Callable[[], ForwardingCheckSockets],
        budget: ArpBudget,
        on_change: Callable[[], None],
    ) -> None:
        self.impairments: Mapping[ImpairmentKind, Impairment] = {}
        self.memberlist_has_carrier = True
        self.listeners: list[Callable[[], None]] = []
        """Called after each change of the link or the members, and after each round of requests to the routers."""
        self._exchange = exchange
        self._membership = exchange.membership
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._own_link = OwnLink(self._loop.time())
        self.requests = RouterRequests(self._own_link, self._membership.peers, open_sockets, budget, self._update)
        self._memberlist_link: InterfaceName | None = None

        # Lost pings and contacts in memberlist do not show whose link is bad. So they are reported, but move no IP.
        self._ping_loss = PingLoss()
        self._lost_contacts = Flaps(self._loop.time())
        self._alone_since: float | None = None
        self._starvation: Impairment | None = None
        self._starved_until = -math.inf
        self._stalls_until = -math.inf

        self._timer = Timer(self._update)

    @property
    def ranks_last(self) -> bool:
        """Whether an impairment affects clients, so that this node should rank last in elections."""
        return any(impairment.ranks_last for impairment in self.impairments.values())

    @property
    def router_is_silent(self) -> bool:
        """Whether this node is probing its routers by ARP or NDP, and none answers."""
        return self._own_link.log.is_silent

    def follow(self, world: World, own: Mapping[InterfaceAddress, Link]) -> None:
        """Update the routers to probe and the carrier state from a snapshot. `own` has this node's address in each subnet."""
        networks = routers.client_networks(world, own)
        self.requests.routers = routers.choose(networks)
        dead_links = {link.name for link in world.links if not link.is_live}
        if self._memberlist_link not in dead_links:  # An interface may lose its addresses with its carrier.
            address = self._membership.address
            with_address = (link.name for own_address, link in own.items() if address in own_address.network)
            self._memberlist_link = next(with_address, None)
        # Only memberlist's interface counts here, and not while all the clients' interfaces work. local.py checks those.
        client_links = {network.link.name for network in networks}
        clients_are_spared = bool(client_links) and client_links.isdisjoint(dead_links)
        self.memberlist_has_carrier = self._memberlist_link not in dead_links
        has_carrier = self.memberlist_has_carrier or clients_are_spared
        self._own_link.set_carrier(self._loop.time(), has_carrier=has_carrier, patience_s=self._membership.patience_s)
        self._update()

    # memberlist's events. Each has the timer call _update(), because an exception in a direct call would stop memberlist.

    def member_missed(self) -> None:
        """Start watching this node's link, because a member is suspected or dead."""
        now = self._loop.time()
        self._own_link.start_watching(now)
        is_alone = not self._membership.peers.members or self._membership.is_cut_off(now)
        if is_alone and self._alone_since is None:
            self._alone_since = min(now, self._membership.heard_at())
        self._timer.set(now)

    def member_regained(self) -> None:
        """Start watching this node's link, because a suspected or dead member is back."""
        now = self._loop.time()
        self._own_link.start_watching(now)
        if self._alone_since is not None and now - self._alone_since > ANSWER_S:
            self._lost_contacts.outage_ended(self._alone_since, now)
        self._alone_since = None
        self._timer.set(now)

    def ping_lost(self, event: effects.PingLost) -> None:
        """Count a ping that a live member did not answer."""
        now = self._loop.time()
        self._ping_loss.lost(event, now)
        self._own_link.loses_pings(until=self._ping_loss.ends_at)
        self._timer.set(now)

    def starved(self, event: effects.Starved) -> None:
        """Record that this process keeps stalling."""
        now = self._loop.time()
        self._stalls_until = now + STARVATION_LASTS_S
        if event.longest_s >= REPORTED_STALL_S:
            self._starvation = impairments.of_starvation(event)
            self._starved_until = self._stalls_until
        self._timer.set(now)

    # The comparison with other nodes

    def receive(self, sender: NodeName, message: LinkQuery | LinkReport) -> None:
        """Answer another speaker's query for this node's packet loss, or store its answer."""
        now = self._loop.time()
        if isinstance(message, LinkQuery):
            self._exchange.send(sender, self._own_link.answer(message, now))
        else:
            self._own_link.reported(sender, message, now)
        self._update()

    def _nodes_to_compare_with(self) -> list[NodeName]:
        """Return some members on the routers' subnet. They are far apart in the list, as similar names often share a rack."""
        others = sorted(self._membership.peers.members)
        others = list(filter(self._shares_a_router, others)) or others
        step = max(1, math.ceil(len(others) / COMPARED_NODES))
        return others[::step]

    def _shares_a_router(self, node: NodeName) -> bool:
        addresses = self._exchange.speakers.health.get(node, NodeHealth()).addresses
        return any(router.source in address.network for router in self.requests.routers for address in addresses)

    # The result

    def _update(self) -> None:
        now = self._loop.time()
        own_link = self._own_link
        own_link.update(now)
        self._forget_explained_trouble(now)
        self._lost_contacts.update(now)
        if query := own_link.take_query(now):
            own_link.compared_nodes = self._nodes_to_compare_with()
            for node in own_link.compared_nodes:
                self._exchange.send(node, query)
        self.requests.follow_pace(now)

        wake_times = [own_link.wake_at(now), self._lost_contacts.wake_at, self._starved_until]
        self._timer.set(min((at for at in wake_times if at is not None and at > now), default=None))
        current = self._link_impairments() or self._suspicions(now)
        if self._starvation is not None and now < self._starved_until:
            current[ImpairmentKind.SPEAKER_STARVED] = self._starvation
        if current != self.impairments:
            self.impairments = current
            self._on_change()
        for listener in self.listeners:
            listener()

    def _forget_explained_trouble(self, now: float) -> None:
        """Discard ping losses and lost contacts that have a known cause.

        A node that is known to have a bad link is the likely cause. A starved speaker reads its replies too late.
        """
        if now < self._stalls_until:
            self._ping_loss.explained()
        reports = filter(None, self._exchange.reports.values())
        if any(UNRELIABLE_LINK in report.faults for report in reports):
            self._lost_contacts = Flaps(now)
            self._ping_loss.explained()

    def _link_impairments(self) -> dict[ImpairmentKind, Impairment]:
        proven = {}
        if self._own_link.is_flapping:
            proven[ImpairmentKind.LINK_FLAPPING] = impairments.OWN_FLAPPING
        match self._own_link.loss:
            case Loss(share, is_minority=True):
                proven[ImpairmentKind.PACKET_LOSS] = impairments.own_loss(share)
            case Loss(share, lossy, well):
                proven[ImpairmentKind.PACKET_LOSS] = impairments.ambiguous_loss(share, [self._exchange.me, *lossy], well)
        return proven

    def _suspicions(self, now: float) -> dict[ImpairmentKind, Impairment]:
        suspected = {}
        if self._lost_contacts.is_flapping:
            suspected[ImpairmentKind.LINK_FLAPPING] = impairments.UNLOCATED_FLAPPING
        share = self._ping_loss.share_to_report(now)
        if share is not None:
            suspected[ImpairmentKind.PACKET_LOSS] = impairments.unlocated_loss(share, self._ping_loss.targets())
        return suspected
