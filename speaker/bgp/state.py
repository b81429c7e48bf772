"""The state of one BGP session, and the routes sent on it (its Adj-RIB-Out).

exabgp/rib.py maintains it; metrics, /status and sessions/health.py read it. A NeighborState outlives its TCP connections.

Routes reach the router as commands to ExaBGP, which acknowledges or rejects each. A prefix moves through the fields like this:

    its route in `desired` changes    it becomes `dirty`
    a command for it is issued        it moves from `dirty` to `in_flight`, and `sent` is updated at once
    it changes again meanwhile        it is also `deferred`
    ExaBGP answers the command        it leaves `in_flight`; if it was `deferred`, it is `dirty` again
    that answer is a rejection        it moves from `sent` to `uncertain`, and is `dirty` again at `retry_at`
    the session is re-established     it moves from `sent` to `uncertain`, and is `dirty` again
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import replace

from config.model import IPAddress
from speaker.bgp.model import Family, Neighbor, PeerNotification, PeerOpen, Prefix, Route, with_graceful_shutdown

Routes = Mapping[Prefix, Route]


class NeighborState(msgspec.Struct):
    """One neighbor: the state of its session, and its desired and advertised routes."""

    neighbor: Neighbor
    desired: Routes
    up: bool = False
    local: IPAddress | None = None
    """The source address of the connection."""
    families: frozenset[Family] = frozenset()
    """The negotiated address families."""
    hold_time_s: int | None = None
    """The negotiated hold time."""
    peer: PeerOpen | None = None
    """The router's last OPEN message."""
    notification: PeerNotification | None = None
    """The last NOTIFICATION from the router. config_file.py does not ask ExaBGP for those that it sends."""
    down_reason: str = ""
    """Why the last connection ended, even one that never became an established session. Empty while `up`."""
    lost_reason: str = ""
    """Why the last established session ended. Failed attempts to reconnect do not overwrite it."""
    established: int = 0
    """How often the session came up."""
    updates: int = 0
    """How many prefix advertisements and withdrawals were passed to ExaBGP for this neighbor."""
    messages: Counter[str] = msgspec.field(default_factory=Counter)
    """BGP messages of all connections to this neighbor, by names such as `send-open` or `receive-update`."""

    # The Adj-RIB-Out, as described at the top of this file.
    sent: dict[Prefix, Route] = msgspec.field(default_factory=dict)
    uncertain: set[Prefix] = msgspec.field(default_factory=set)
    """The prefixes that the router may or may not have: from an earlier session, or from a rejected command."""
    dirty: dict[Prefix, None] = msgspec.field(default_factory=dict)
    """The prefixes that may need another command, as an ordered set; all others are in sync."""
    unacknowledged: int = 0
    """The number of commands that ExaBGP has yet to acknowledge."""
    in_flight: set[Prefix] = msgspec.field(default_factory=set)
    """The prefixes in unacknowledged commands."""
    deferred: set[Prefix] = msgspec.field(default_factory=set)
    """In-flight prefixes that need another command. It must wait, because ExaBGP may reorder two changes to one prefix."""
    end_of_rib_due: bool = False
    """Whether End-of-RIB is still to be sent, after the routes."""
    tries: dict[Prefix, int] = msgspec.field(default_factory=dict)
    """How often in a row ExaBGP has rejected each prefix."""
    retry_at: dict[Prefix, float] = msgspec.field(default_factory=dict)
    """When to send each rejected prefix again."""
    draining_until: dict[Prefix, float] = msgspec.field(default_factory=dict)
    """Until when each removed route is tagged GRACEFUL_SHUTDOWN instead of withdrawn, earliest first."""
    opening: bool = False
    """Whether the router's last OPEN has not led to an established session."""

    @property
    def keeps_routes(self) -> bool:
        """Whether the router keeps our routes when the session ends without a NOTIFICATION (RFC 4724)."""
        we_offer = self.neighbor.graceful_restart_s is not None
        router_offers = self.peer is not None and self.peer.graceful_restart_s is not None
        return self.up and we_offer and router_offers

    def router_may_have(self, prefix: Prefix) -> bool:
        """Return whether the router has, or may have, our route to a prefix."""
        return prefix in self.sent or prefix in self.uncertain

    def record_sent(self, prefix: Prefix, route: Route | None) -> None:
        """Record that a pending change was sent: the prefix was announced with this route, or withdrawn if it is None."""
        del self.dirty[prefix]
        self.uncertain.discard(prefix)
        self.sent.pop(prefix, None)  # A replaced route moves to the end.
        if route is not None:
            self.sent[prefix] = route

    def update_draining(self, changed: Iterable[Prefix], until: float | None) -> None:
        """Start the graceful shutdown (RFC 8326) of the changed prefixes that are no longer desired, unless `until` is None.

        A route that drains already keeps its deadline, or a stream of withdrawals would hold all of them back.
        """
        for prefix in changed:
            if prefix in self.desired:
                self.draining_until.pop(prefix, None)
            elif until is not None:
                self.draining_until.setdefault(prefix, until)

    def due(self, prefix: Prefix) -> Route | None:
        """Return the route that the router should have for a prefix now; None if it should have none."""
        wanted = self.desired.get(prefix)
        route = None if wanted is None else self.sendable(prefix, wanted)
        being_withdrawn = route is None and prefix in self.sent
        if being_withdrawn and prefix in self.draining_until:
            return with_graceful_shutdown(self.sent[prefix])
        return route

    def sendable(self, prefix: Prefix, route: Route) -> Route | None:
        """Return the route with its next hop for this session; None if the session cannot carry it."""
        if Family.of(prefix) not in self.families:
            return None
        must_be_external = self.neighbor.peer_as is None  # The BGPPeer has dynamicASN: external.
        is_internal = self.peer is not None and self.peer.asn == self.neighbor.local_as
        if must_be_external and is_internal:
            return None  # peers/peering.py is about to reject this session.
        if route.next_hop is not None:
            return route
        # Next-hop-self: use the source address of the connection, which must be of the same IP version.
        if self.local is None or self.local.version != prefix.version:
            return None
        return replace(route, next_hop=self.local)

    @property
    def unsendable(self) -> tuple[Prefix, ...]:
        """The desired prefixes that this session cannot carry."""
        return tuple(prefix for prefix, route in self.desired.items() if self.sendable(prefix, route) is None)
