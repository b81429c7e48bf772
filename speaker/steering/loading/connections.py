"""Compares the sets of the forwarding table with conntrack. Flows pass through in batches, so memory does not grow with them."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Mapping
from typing import Final, TypeAlias

from config.model import IPAddress
from config.networks import Network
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
        full_sets = [name for name, batch in elements.items() if len(batch) >= ELEMENTS_AT_ONCE]
        for name in full_sets:
            await table.add(name, elements.pop(name))
    for name, batch in elements.items():
        await table.add(name, batch)


async def addresses_in_use(
    conntrack: Conntrack, addresses: Collection[IPAddress], own_clients: Collection[Network]
) -> set[IPAddress]:
    """Return those of the IPs to which a client from outside has an open connection through this node."""
    in_use: set[IPAddress] = set()
    async for flows in conntrack.flows_to(addresses):
        for flow in flows:
            is_news = not flow.ended and flow.address not in in_use
            if is_news and not _starts_here(flow, own_clients):
                in_use.add(flow.address)
    return in_use


def _starts_here(flow: Flow, own_clients: Collection[Network]) -> bool:
    if flow.client == flow.address:  # With IPVS the external IP is a local address, so the node connects from it.
        return True
    return any(flow.client in network for network in own_clients)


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
        open_keys = table.contains("open", live)
        closing_keys = table.contains("closing", live.keys() - open_keys)
        for key in open_keys | closing_keys:
            flow = live[key]
            counts[flow.address][_bucket(flow, policies)] += 1
        reset = {flow.fingerprint for flow in flows if flow.state == "CLOSE"}
        for name, stale_keys in stale.items():
            if len(stale_keys) < ELEMENTS_AT_ONCE:
                unnoticed = reset - table.contains("closing", reset)
                stale_keys.update(table.contains(name, unnoticed))
    for name, stale_keys in stale.items():
        await table.discard(name, stale_keys)
    return counts


def _bucket(flow: Flow, policies: Mapping[IPAddress, Policy]) -> int:
    return flow.bucket(by_client=policies[flow.address].by_client)


async def _flows_in(conntrack: Conntrack, buckets: Buckets, policies: Mapping[IPAddress, Policy]) -> AsyncIterator[list[Flow]]:
    def is_wanted(flow: Flow) -> bool:
        bit = 1 << _bucket(flow, policies)
        return bool(buckets[flow.address] & bit)

    async for flows in conntrack.flows_to(buckets):
        yield [flow for flow in flows if is_wanted(flow)]
