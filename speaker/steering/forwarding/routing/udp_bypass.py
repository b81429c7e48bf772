"""Chooses the draining nodes that an IP's UDP packets skip.

UDP has no SYN, so the rules cannot tell a new flow from an old flow of another node. The first packet of every new flow
therefore visits each draining node, and comes back if none knows it.

Example: an IP has moved from node a to node b, and a's link then starts to lose packets. If b kept forwarding UDP to a, all new
flows would suffer. If b skips a, only a's old flows break. So UDP skips every node that may not send a packet back:

    on all ports   it has forwarding turned off, has failed or has no rules, is shutting down, or has an unreliable link
    on one port    the port's Service is Local, and has no ready Pod there
    on port 53     it is merely suspected to have failed
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from config.model import IPAddress, NodeName
from speaker.decide.peer_table import Host
from speaker.decide.sharing import services_at
from speaker.decide.world import Service, TrafficPolicy
from speaker.lost_pods import DNS_PORT
from speaker.steering.forwarding.model.next_hops import NO_BYPASS, UdpBypass
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.ring_state.peer_status import PeerStatus


def udp_bypass(
    address: IPAddress, rings: Rings, without_rules: frozenset[NodeName], peers: PeerStatus, now: float, *, has_shares: bool
) -> UdpBypass:
    """Return the draining nodes that UDP packets skip, for each port. The nodes `without_rules` have forwarding turned off."""
    if not rings.drains:
        return NO_BYPASS
    skipped_on_all_ports = set(without_rules)
    for node, drain in rings.drains.items():
        has_failed = now >= drain.udp_until  # It has a fault, and the grace period for a false alarm is over.
        has_failed |= peers.has_exited(node) and now >= drain.rules_end_at
        # A sole owner has no rules at all. It would keep each new flow, although its Pods may have gone with its speaker.
        has_failed |= peers.table[node].exited_unnoticed and drain.connections is None and not has_shares
        if has_failed or peers.table.is_shutting_down(node) or drain.has_unreliable_link:
            skipped_on_all_ports.add(node)

    ports_by_skipped: dict[frozenset[NodeName], list[int]] = defaultdict(list)
    for port, skipped_on_port in _skipped_by_port(address, rings, peers):
        skipped = _bypass_all_if_none_confirmed(skipped_on_all_ports | skipped_on_port, rings)
        ports_by_skipped[skipped].append(port)

    # The default skips every node that some port skips. Only ports that differ from it are listed,
    # so that IPs with different ports can usually share their nftables rules.
    # Example: port 53 skips a, and port 443 nobody. Then the default is {a}, with the exception {} for port 443.
    skipped_sets = ports_by_skipped.keys()
    skipped_on_any_port = skipped_on_all_ports.union(*skipped_sets)
    default = _bypass_all_if_none_confirmed(skipped_on_any_port, rings)
    exceptions = tuple((tuple(ports), skipped) for skipped, ports in ports_by_skipped.items() if skipped != default)
    return UdpBypass(default, exceptions)


def _bypass_all_if_none_confirmed(skipped: set[NodeName], rings: Rings) -> frozenset[NodeName]:
    """Return the nodes to skip: `skipped`, or all draining peers if the rest are only presumed to drain.

    An unconfirmed node may have no forwarding rules, and would then keep every new flow.
    """
    remaining = [drain for node, drain in rings.drains.items() if node not in skipped]
    drains_here = rings.own_drain is not None  # This node counts as a confirmed one.
    some_confirmed = drains_here or any(not drain.is_guess for drain in remaining)
    return frozenset(skipped if some_confirmed else rings.drains)


def _skipped_by_port(address: IPAddress, rings: Rings, peers: PeerStatus) -> Iterator[tuple[int, set[NodeName]]]:
    """Yield each UDP port of an IP, with the draining nodes that are skipped for that port's own reasons."""
    for service in services_at(address, peers.world):
        for port in service.udp_ports:
            skipped = {node for node in rings.drains if _lacks_endpoint(node, service)}
            if port == DNS_PORT:  # Any Pod can answer a DNS query, so skipping a node on mere suspicion breaks nothing.
                skipped |= {node for node, drain in rings.drains.items() if drain.fault or _may_be_down(node, peers)}
            yield port, skipped


def _lacks_endpoint(node: NodeName, service: Service) -> bool:
    """Return whether a Service with externalTrafficPolicy Local has ready Pods, but none on the node."""
    return service.policy is TrafficPolicy.LOCAL and service.ready and node not in service.ready_nodes


def _may_be_down(node: NodeName, peers: PeerStatus) -> bool:
    """Return whether a node is silent or no longer a member.

    A node whose speaker has left counts too, because it may be shutting down.
    """
    return node not in peers.table.members or peers.table[node].host is Host.SILENT
