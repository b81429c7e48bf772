"""Synchronises the nftables sets of known connections with conntrack.

The forwarding rules recognise this node's connections by their *fingerprints*, hashes of the addresses and ports. There are
three sets: `opening` after a SYN, `open` afterwards, and `closing` after a FIN or RST. An element expires without packets.
When an IP moves away, seed() fills the sets with the connections that are already open. count() then tells how many are left.

A *flow* is a conntrack entry. Flows are read in batches, so only their fingerprints take memory.
"""

from __future__ import annotations

import asyncio
from array import array
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from config.model import IPAddress
from config.networks import Network
from metallb_py.kernel.host import Conntrack, NftTable
from metallb_py.kernel.netfilter.flows import Flow
from speaker.decide.buckets import NONE, BucketSet
from speaker.steering.forwarding.model.next_hops import Policies
from speaker.steering.forwarding.rules import connection_sets
from speaker.steering.rule_loading.pod_networks import NetworkSet

ELEMENTS_AT_ONCE: Final = 5000
"""How many set elements go into one commit. A change of the rules waits for at most one such commit."""
LOOKUPS_AT_ONCE: Final = 500
LOOKUP_PAUSE_S: Final = 0.02
"""The pause after so many lookups in forget_ended(). It leaves most of the CPU to the seeding for another move."""

type BucketsByIp = Mapping[IPAddress, BucketSet]
type Seeded = Mapping[str, Sequence[int]]
"""The fingerprints of the TCP connections that were added to each set."""
_NO_BUCKETS: Final[BucketsByIp] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Connections:
    """Reads the connections that this node serves from conntrack, and mirrors them in nftables sets.

    Connections from `own_clients`, the node and its Pods, are left out, because their packets never pass the rules.
    """

    table: NftTable
    conntrack: Conntrack
    own_clients: Collection[Network]

    async def addresses_in_use(self, addresses: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return those of the IPs that have an open connection."""
        in_use: set[IPAddress] = set()
        async for flows in self._flows_to(addresses):
            in_use.update(flow.address for flow in flows if not flow.ended)
        return frozenset(in_use)

    async def seed(self, buckets: BucketsByIp, policies: Policies, fresh: BucketsByIp = _NO_BUCKETS) -> Seeded:
        """Copy the open connections in these hash buckets from conntrack into the nftables sets. Call forget_ended() next.

        In the `fresh` buckets, the rules have recorded every live handshake already. So one that conntrack lists there is not
        copied: it may have failed, and its client may have reused the ports for a connection to another node.
        """
        elements: dict[str, list[str]] = defaultdict(list)
        seeded: dict[str, array[int]] = defaultdict(lambda: array("L"))
        async for flows in self._flows_to(buckets):
            for flow in flows:
                policy = policies[flow.address]
                bucket = flow.bucket(by_client=policy.by_client)
                has_failed = flow.opening and bucket in fresh.get(flow.address, NONE)
                if bucket in buckets[flow.address] and not flow.ended and not has_failed:
                    name, element = connection_sets.element(flow, policy)
                    elements[name].append(element)
                    if flow.protocol == "tcp":
                        seeded[name].append(connection_sets.fingerprint_in(element))
            full_sets = [name for name, batch in elements.items() if len(batch) >= ELEMENTS_AT_ONCE]
            for name in full_sets:
                await self.table.add(name, elements.pop(name))
        for name, batch in elements.items():
            await self.table.add(name, batch)
        return seeded

    async def forget_ended(self, seeded: Seeded) -> None:
        """Remove the connections that ended after conntrack had listed them, and before seed() added them.

        No further packet would remove them, so they would claim a later connection that has their ports on another node.
        They are moved to `closing` and not deleted: a client may reuse the ports here while nft starts, and that connection
        would then be in no set.
        """
        for name in ("open", "opening"):
            fingerprints = seeded.get(name, ())
            ended: set[int] = set()
            for start in range(0, len(fingerprints), LOOKUPS_AT_ONCE):
                ended |= self.table.contains("closing", fingerprints[start : start + LOOKUPS_AT_ONCE])
                await asyncio.sleep(LOOKUP_PAUSE_S)
            stale = self.table.contains(name, ended)
            not_reopened = self.table.contains("closing", stale)  # A SYN may have come during the search.
            await self.table.move(name, "closing", not_reopened)

    async def count(self, buckets: BucketsByIp, policies: Policies) -> dict[IPAddress, Counter[int]]:
        """Count the live connections in each of these hash buckets: those in conntrack that have had recent packets.

        The same pass cleans the sets. The rules see only the client's packets, so they miss a reset that the Pod sends.
        """

        def bucket_of(flow: Flow) -> int:
            return flow.bucket(by_client=policies[flow.address].by_client)

        counts = {ip: Counter[int]() for ip in buckets}
        stale: dict[str, set[int]] = {"open": set(), "opening": set()}
        async for batch in self._flows_to(buckets):
            flows = [flow for flow in batch if bucket_of(flow) in buckets[flow.address]]
            for flow in self._still_passing(flows):
                counts[flow.address][bucket_of(flow)] += 1
            # conntrack calls a reset connection CLOSE. A client's reset would have put it into `closing`. If it is not
            # there, the Pod has reset it, and its fingerprint is stale. contains() returns those that are in a set.
            reset = {flow.fingerprint for flow in flows if flow.state == "CLOSE"}
            for name, fingerprints in stale.items():
                if len(fingerprints) < ELEMENTS_AT_ONCE:
                    unnoticed = reset - self.table.contains("closing", reset)
                    fingerprints.update(self.table.contains(name, unnoticed))
        for name, fingerprints in stale.items():
            await self.table.discard(name, fingerprints)
        return counts

    def _still_passing(self, flows: list[Flow]) -> list[Flow]:
        """Return the flows that are also in the sets. conntrack alone would count an idle connection for days."""
        live = {flow.fingerprint: flow for flow in flows if not flow.ended}
        in_open = self.table.contains("open", live)
        in_closing = self.table.contains("closing", live.keys() - in_open)
        return [live[fingerprint] for fingerprint in in_open | in_closing]

    async def _flows_to(self, addresses: Collection[IPAddress]) -> AsyncIterator[list[Flow]]:
        own_clients = NetworkSet(self.own_clients)
        async for flows in self.conntrack.flows_to(addresses):
            yield [flow for flow in flows if not _starts_here(flow, own_clients)]


def _starts_here(flow: Flow, own_clients: NetworkSet) -> bool:
    """Return whether a flow comes from this node or one of its Pods.

    With IPVS the external IP is a local address, so the node connects from it.
    """
    return flow.client in own_clients or flow.client == flow.address
