"""What connection forwarding knows at one moment. The parts of its state machine (forwarder.py) share this one record.

Example: an IP has just moved from node a to this node. The fields change in this order:

    placement              says that this node holds the IP's buckets, and that a drains them
    queries                has an open query to a, until a answers
    announcement_delays    has the IP, so its gratuitous ARP waits
    policies               says "forward unknown packets to a", once a has answered
    loaded                 says the same, once nft has run; then the delay ends
"""

from __future__ import annotations

from collections.abc import Collection

from config.model import IPAddress, NodeName
from speaker.decide.peer_table import PeerTable
from speaker.decide.world import World
from speaker.gossip.ring_messages import Outbox
from speaker.layer2.planned_moves import PlannedMoves
from speaker.steering.forwarding.machine.announcement_delays import AnnouncementDelays
from speaker.steering.forwarding.machine.review import Review
from speaker.steering.forwarding.model.loader_requests import RulesLoaded
from speaker.steering.forwarding.model.next_hops import Policies
from speaker.steering.forwarding.model.pending_queries import PendingQueries
from speaker.steering.forwarding.model.startup import ForwardingPhase, InheritedState
from speaker.steering.forwarding.ring_state.peer_status import PeerStatus
from speaker.steering.forwarding.ring_state.placement import Placement
from speaker.steering.forwarding.routing.neighbors import Neighbors


class ForwardingState:
    """The data of the state machine. Code outside it may read the fields, but must not assign them."""

    def __init__(self, world: World, peers: PeerTable) -> None:
        self.me = world.me
        self.phase = ForwardingPhase.CHECKING
        """How far the start-up has come."""
        self.inherited = InheritedState()
        """The rules and connections that were in the kernel before this speaker started."""

        self.peers = PeerStatus(peers, world)
        """Whether each other node can answer queries and serve connections."""
        self.neighbors = Neighbors(world)
        """Through which end of the tunnel each other node is reached."""

        self.placement = Placement(world.me)
        """Which nodes have connections to each IP."""
        self.review = Review(self.placement, self.neighbors)
        """What follows from that for each IP."""
        self.queries = PendingQueries(world.me)
        """The queries that other speakers have yet to answer."""
        self.announcement_delays = AnnouncementDelays()
        """The IPs whose announcement waits for their rules."""
        self.planned_moves = PlannedMoves()
        """Layer 2's record of the lost IPs for which this node still answers ARP and NDP."""
        self.policies: Policies | None = None
        """How each IP is to be forwarded, as last requested from the rule loader; None while the rules must not change."""
        self.loaded = RulesLoaded()
        """The policies that are in the kernel. They lag behind `policies`."""

        self.outbox: Outbox = []
        """The messages to send to other speakers, each with its recipient."""
        self.poll_at = 0.0
        """When the next polls and periodic reports are due. A change sets it to the present, so that peers hear at once."""

    @property
    def world(self) -> World:
        """The snapshot of the cluster on which the last elections ran."""
        return self.peers.world

    @property
    def members(self) -> Collection[NodeName]:
        """The other nodes whose speaker is in memberlist."""
        return self.peers.table.members

    def is_loaded(self, address: IPAddress) -> bool:
        """Return whether the rules in the kernel are the ones last requested for an IP. Equal policies are one object."""
        return self.policies is not None and self.policies.get(address) is self.loaded.in_effect.get(address)

    def is_all_loaded(self) -> bool:
        """Return whether the rules in the kernel are the ones last requested for every IP."""
        return self.policies == self.loaded.in_effect
