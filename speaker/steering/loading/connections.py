"""Compares the sets of the forwarding table with conntrack. Flows pass through in batches, so memory does not grow with them."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Mapping
from typing import Final, TypeAlias

from config.model import IPAddress
from metallb_kernel.host import Conntrack, NftTable
from metallb_kernel.netfilter.flows import Flow
from speaker.steering.forwarding import forward_rules
from speaker.steering.forwarding.routes import Policy

ELEMENTS_AT_ONCE: Final = 5000
"""How many go into one commit. A change of the rules waits for at most one such commit."""

Buckets: TypeAlias = Mapping[IPAddress, int]


async def seed(table: NftTable, conntrack: Conntrack, buckets: Buckets, policies: Mapping[IPAddress, Policy]) -> None:
    """Add this node's open connections in these buckets to the sets."""
    elements: dict[str, list[str]] = defaultdict(list)
    async for flows in _flows_in(conntrack, buckets, policies):
        for flow in flows:
            if not flow.ended:
                name, element = forward_rules.element(flow, policies[flow.address])
                elements[name].append(element)
        for name in [name for name, some in elements.items() if len(some) >= ELEMENTS_AT_ONCE]:
            await table.add(name, elements.pop(name))
    for name, some in elements.items():
        await table.add(name, some)


async def addresses_in_use(conntrack: Conntrack, addresses: Collection[IPAddress]) -> set[IPAddress]:
    """Return those of the IPs to which this node has an open connection."""
    in_use: set[IPAddress] = set()
    async for flows in conntrack.flows_to(addresses):
        in_use.update(flow.address for flow in flows if not flow.ended)
    return in_use


async def count(
    table: NftTable, conntrack: Conntrack, buckets: Buckets, policies: Mapping[IPAddress, Policy]
) -> Mapping[IPAddress, Counter[int]]:
    """Return how many connections each of these buckets has: those that conntrack has and whose packets still pass.

    Connections that the server has reset are removed from the sets. The rules see only the client's packets, and so have missed that.
    """
    counts = {ip: Counter[int]() for ip in buckets}
    stale: dict[str, set[int]] = {"open": set(), "opening": set()}
    async for flows in _flows_in(conntrack, buckets, policies):
        live = {flow.fingerprint: flow for flow in flows if not flow.ended}
        in_use = table.contains("open", live)
        for flow in (live[key] for key in in_use | table.contains("closing", live.keys() - in_use)):
            counts[flow.address][flow.bucket(by_client=policies[flow.address].by_client)] += 1
        reset = {flow.fingerprint for flow in flows if flow.state == "CLOSE"}
        for name, found in stale.items():
            if len(found) < ELEMENTS_AT_ONCE:
                found.update(table.contains(name, reset - table.contains("closing", reset)))
    for name, found in stale.items():
        await table.discard(name, found)
    return counts


async def _flows_in(conntrack: Conntrack, buckets: Buckets, policies: Mapping[IPAddress, Policy]) -> AsyncIterator[list[Flow]]:
    async for flows in conntrack.flows_to(buckets):
        yield [flow for flow in flows if buckets[flow.address] >> flow.bucket(by_client=policies[flow.address].by_client) & 1]
