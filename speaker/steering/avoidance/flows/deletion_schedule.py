"""Decides when the conntrack entries that lead to a failed node are deleted, so that their clients reconnect. Pure.

A node that only pauses, as in a live migration, should keep its flows. So the deletion waits. If node c is avoided from 0 s:

    node c            its TCP flows are deleted                              its UDP flows are deleted
    is silent         at 1.8 s, or once memberlist has dropped its speaker,  at 3 s
                      whichever is later
    does not forward  never                                                  at 13 s

The flows to a node that is avoided for any other reason stay.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from config.model import NodeName
from metallb_py.kernel.netfilter.flows import FlowGroup
from speaker.decide.peer_table import PeerTable
from speaker.decide.time_limits import FORWARD_TO_LOST_S, KEEP_UDP_FLOWS_S
from speaker.steering.avoidance.ending.lost_endpoints import real_node
from speaker.steering.avoidance.nodes.node_conditions import NOT_FORWARDING, SILENT
from speaker.steering.avoidance.redirects import Redirects

UDP_AFTER_S: Final = {SILENT: KEEP_UDP_FLOWS_S, NOT_FORWARDING: KEEP_UDP_FLOWS_S + 10}
"""How long a node must have failed before its UDP flows are deleted. A failed health check outlasts its cause by seconds."""

type _NodeAndProtocol = tuple[NodeName, str]


class DeletionSchedule:
    """When the flows to each failed node are deleted. Call step() after every change, and at `wake_at`."""

    def __init__(self) -> None:
        self.wake_at: float | None = None
        self._failed_since: dict[NodeName, float] = {}
        # The last result of step(), and what it was computed from. There may be thousands of flows, so it is reused.
        self._flows: set[FlowGroup] = set()
        self._redirects: Redirects | None = None
        self._due: set[_NodeAndProtocol] = set()

    def step(
        self, avoided: Mapping[NodeName, str], redirects: Redirects, peers: PeerTable, now: float, *, cut_off: bool
    ) -> set[FlowGroup]:
        """Return the flows whose time has come, out of those that `redirects` lists as leading to an avoided endpoint.

        `avoided` has the reason for each avoided node. `cut_off` says that this node seems to have lost the network.
        """
        failed = {node: reason for node, reason in avoided.items() if reason in (SILENT, NOT_FORWARDING)}
        if cut_off:  # The others' silence proves nothing, so their clocks start again.
            self._failed_since = {}
        self._failed_since = {node: self._failed_since.get(node, now) for node in failed}

        delete_at = self._deletion_times(failed, peers)
        self.wake_at = min((at for at in delete_at.values() if at > now), default=None)
        due = {node_and_protocol for node_and_protocol, at in delete_at.items() if at <= now}

        if redirects is not self._redirects or due != self._due:
            self._flows = _flows_to(due, redirects)
            self._redirects = redirects
            self._due = due
        return self._flows

    def _deletion_times(self, failed: Mapping[NodeName, str], peers: PeerTable) -> dict[_NodeAndProtocol, float]:
        delete_at: dict[_NodeAndProtocol, float] = {}
        for node, reason in failed.items():
            delete_at[node, "udp"] = self._failed_since[node] + UDP_AFTER_S[reason]
            is_dead = reason == SILENT and node not in peers.members
            if is_dead:  # After the deletion, the client's next packet gets a reset.
                delete_at[node, "tcp"] = self._failed_since[node] + FORWARD_TO_LOST_S
        return delete_at


def _flows_to(due: set[_NodeAndProtocol], redirects: Redirects) -> set[FlowGroup]:
    """Return the flows to avoided endpoints whose node and protocol are in `due`."""
    flows: set[FlowGroup] = set()
    for (frontend_or_client, endpoint_ip), node in redirects.all_flows.items():
        if (real_node(node), frontend_or_client.protocol) in due:
            flows.add((frontend_or_client, endpoint_ip))
    return flows
