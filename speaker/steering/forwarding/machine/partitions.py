"""Prepares for the end of a partition, during which other nodes have served this node's IPs without its knowledge.

Example: this node announces an IP, and loses its link for ten seconds. Node b takes the IP over, and accepts connections.

    event                        method         this node
    it hears no other host       step()         works out that b would win the IP, and adds b to the IP's ring
    the link comes back          announcing()   delays its gratuitous ARP until its rules forward to b
    it hears b announce the IP   claimed()      adds b to the ring, even if it had presumed another node
"""

from __future__ import annotations

from collections.abc import Collection

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL
from speaker.decide.plan import Plan
from speaker.steering.forwarding.machine.asking import Asker
from speaker.steering.forwarding.machine.state import ForwardingState


class PartitionFollower:
    """Adds the nodes that may have served this node's IPs unnoticed to the rings. `plan` has this node's elections."""

    def __init__(self, state: ForwardingState, asker: Asker, plan: Plan) -> None:
        self._state = state
        self._asker = asker
        self._plan = plan
        self._was_alone = False
        """Whether this node heard no other host at the last step."""

    def step(self, now: float) -> None:
        """Notice the beginning or the end of a partition."""
        state = self._state
        is_alone = state.peers.table.is_alone()
        if is_alone and not self._was_alone:
            # When the partition ends, packets may arrive before this node can ask anyone. So it presumes now.
            announced_ips = self._plan.layer2()
            direct_return_ips = state.placement.shares
            self._asker.add_presumed_owners([*announced_ips, *direct_return_ips], now)
        if not is_alone:
            state.queries.rejoined()  # ask_on_rejoin() waits only once for each partition, and may now wait again.
        self._was_alone = is_alone

    def announcing(self, addresses: Collection[IPAddress], now: float, *, cut_off: bool) -> None:
        """Delay a repeated announcement of these IPs until their rules are loaded.

        `cut_off` says that this node has not heard another host again yet. No query would normally be sent then.
        """
        state = self._state
        self._asker.add_presumed_owners(addresses, now)
        for address in filter(state.placement.needs_rules, addresses):
            state.announcement_delays.delay(address, now)
            if cut_off:
                # A presumed owner gets UDP packets only once it has confirmed its connections, so await its answer anyway.
                for node in state.placement.rings[address].unconfirmed:
                    state.queries.ask_on_rejoin(node, address, now)

    def claimed(self, address: IPAddress, node: NodeName, now: float) -> None:
        """Record that another node has announced one of this node's IPs, and so may have accepted connections to it."""
        state = self._state
        # With direct server return, the shares decide who gets a connection, whichever node announces the IP.
        if state.phase.can_forward and address not in state.placement.shares:
            state.placement.add(node, address, ALL, now)
