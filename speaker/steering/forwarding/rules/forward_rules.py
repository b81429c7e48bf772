"""Renders the nftables table that forwards packets to other nodes. It is in the netdev family, so it acts before conntrack.

The table remembers this node's own connections in sets of *fingerprints*, which are hashes of the addresses and ports.
Example: 192.0.2.10 has moved here from node a. A SYN stays here, and its fingerprint is recorded, so the rest of that
connection stays too. A packet of a's connection is in no set, and is sent to a. In short, the table is:

    pass-at-eth0     ip daddr != 192.0.2.10 accept      `accept` keeps a packet on this node
                     FINGERPRINT @open accept           the connection is this node's
                     SYN accept
                     ether daddr set A fwd to TUNNEL    A is node a's end of the tunnel
    record-at-eth0   add FINGERPRINT to the sets        sees only the packets that have stayed

The input is a Policy for each IP: its next hops on each interface, and some options.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from ipaddress import ip_address
from itertools import chain
from typing import Final

from msgspec.structs import replace

from config.model import IPAddress
from metallb_py.kernel.netfilter.ruleset import Kind, Ruleset
from speaker.decide.time_limits import RULES_LEASE_S
from speaker.steering.forwarding.model.next_hops import Device, Hop, NextHops, Policies, Policy, with_own_connections
from speaker.steering.forwarding.rules import connection_sets
from speaker.steering.forwarding.rules.families import FAMILIES
from speaker.steering.forwarding.rules.forward_chains import ForwardChains, IpGroup, IpsByRoutes
from speaker.steering.forwarding.rules.table import FORWARDING_STAGE, TableBuilder

KIND: Final = Kind("netdev", port=17473, lease_s=RULES_LEASE_S, hook='type filter hook ingress device "lo" priority -20')


def render(
    policies: Policies,
    recorded: Policies | None = None,
    watched: Collection[tuple[Device, IPAddress]] = (),
) -> Ruleset:
    """Render the nftables forwarding table.

    It also records this node's connections to the `recorded` IPs, which are about to be forwarded or recently were.
    It counts the packets for the `watched` IPs, which shows whether clients still reach this node.
    """
    table = TableBuilder()
    _add_counters(table, watched)
    # Where both this node and another may have connections to an IP, only the sets tell them apart.
    needing_sets = with_own_connections(policies)
    _add_recording(table, {**(recorded or {}), **needing_sets})
    for group, ips_by_routes in _groups(policies).items():
        verdict = ForwardChains(table, group, ips_by_routes).steer()
        table.hook(FORWARDING_STAGE, group.device, group.version, _all_ips(ips_by_routes), verdict)
    return table.ruleset()


def render_beside_inherited(recorded: Policies) -> Ruleset:
    """Render rules that only record connections, to be added to a previous speaker's table.

    They replace none of its chains, because its rules may cover further IPs, whose connections must still be recorded.
    """
    table = TableBuilder(prefix="also-")
    _add_recording(table, recorded)
    return table.ruleset()


def _add_counters(table: TableBuilder, watched: Collection[tuple[Device, IPAddress]]) -> None:
    devices = sorted({device for device, _ in watched}, key=lambda device: device.name)
    versions = sorted({address.version for _, address in watched})
    for device in devices:
        for version in versions:
            addresses = [str(ip) for its_device, ip in watched if its_device == device and ip.version == version]
            table.hook(FORWARDING_STAGE, device, version, addresses, "counter")


def _add_recording(table: TableBuilder, policies: Policies) -> None:
    """Add the sets and the rules that record the connections to these IPs."""
    for group, ips_by_routes in _groups(policies).items():
        table.sets |= connection_sets.declarations()
        verdict = table.chain("record", connection_sets.recording_rules(FAMILIES[group.version], group.policy))
        table.hook("record", group.device, group.version, _all_ips(ips_by_routes), verdict)


def _groups(policies: Policies) -> Mapping[IpGroup, IpsByRoutes]:
    """Group the IPs that can use the same chains, and within each group those with the same next hops (*routes*).

    Example: three IPv4 addresses on eth0 have the same options. Two have moved here from node a, and one from node b.
    That gives one group, with {routes to a: [ip1, ip2], routes to b: [ip3]}.

    The largest groups come last, because the last rule need not list its IPs, and each listed IP slows nft down.
    """
    alike: dict[tuple[int, Policy], list[str]] = defaultdict(list)
    for address, policy in policies.items():
        alike[address.version, policy].append(str(address))
    groups: dict[IpGroup, dict[tuple[NextHops, ...], list[str]]] = defaultdict(lambda: defaultdict(list))
    for (version, policy), addresses in sorted(alike.items(), key=lambda item: len(item[1])):
        routes_by_device = policy.next_hops_by_device
        only_options = replace(policy, next_hops_by_device=())
        for device, routes in routes_by_device:
            may_have_connections = bool(policy.inside)
            group = IpGroup(version, device, only_options, has_sets=may_have_connections)
            groups[group][routes] += addresses
    return dict(sorted(groups.items(), key=lambda item: sum(map(len, item[1].values()))))


def _all_ips(ips_by_routes: IpsByRoutes) -> list[str]:
    return list(chain.from_iterable(ips_by_routes.values()))


def addresses_in(listing: str) -> frozenset[IPAddress | Hop]:
    """Return the external IPs in a listing of the table, and the neighbors that it passes packets to."""
    named: set[IPAddress | Hop] = {bytes.fromhex(mac.replace(":", "")) for mac in re.findall(r"ether daddr set (\S+)", listing)}
    # The rule that accepts health probes lists the addresses of all nodes, which are not meant here.
    without_probe_sources = re.sub(r"saddr (\{[^}]*\}|\S+) accept", "", listing)
    for text in re.findall(r"[\da-f]*[.:][\da-f.:]+", without_probe_sources):
        with suppress(ValueError):
            named.add(ip_address(text))
    return frozenset(named)
