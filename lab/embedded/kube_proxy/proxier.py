"""Applies the dataplane on every node: nftables rules, health check node ports and the addresses of IPVS mode.

Only differences are applied; see ruleset.py.

`nftables` is the default mode. `ipvs` reproduces how IPVS mode breaks layer 2 load balancers: every Service IP is assigned to
an interface on every node (`lo`, because not every kernel has dummy devices), so all nodes answer ARP for it. `ipvs-strict-arp`
adds the remedy, `strictARP: true`: the kernel answers only for addresses of the receiving interface.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from ipaddress import IPv4Address, IPv6Address

import msgspec

from kube.objects import EndpointSlice
from lab.apiserver.http1 import Handler, Request, Response, Server
from lab.embedded.kube_proxy import dataplane
from lab.embedded.kube_proxy.dataplane import FAMILIES, Health
from lab.embedded.kube_proxy.ruleset import Ruleset, changes
from lab.network import namespaces, netns, nft
from lab.network.topology import IPVS_STRICT_ARP, NFTABLES, Topology
from lab.pods.kinds import ProxiedService

SYN_SENT_TIMEOUT_S = "5"
"""The conntrack timeout for unanswered SYNs, normally 120 s. The lab's client can reuse a port within 20 s, and a stale entry would send the new connection to an endpoint that no longer exists.
so many requests that it uses each port again after 20 s, and the new request would go to an endpoint that no longer exists.
"""


class HealthPorts:
    """The health check node ports of one node: an HTTP server on each, like kube-proxy's."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._answers: Mapping[int, Health] = {}
        self._servers: dict[int, Server] = {}

    async def serve(self, answers: Mapping[int, Health]) -> None:
        """Serve these health checks and close all other ports."""
        self._answers = answers
        for port in set(self._servers) - set(answers):
            await self._servers.pop(port).aclose()
        for port in set(answers) - set(self._servers):
            self._servers[port] = Server(self._answering(port))
            await self._servers[port].listen(namespaces.tcp_listener(self._namespace, port))

    def _answering(self, port: int) -> Handler:
        async def answer(_: Request) -> Response:
            health = self._answers[port]
            headers = [("X-Content-Type-Options", "nosniff"), ("X-Load-Balancing-Endpoint-Weight", str(health.local_endpoints))]
            body = msgspec.json.format(msgspec.json.encode(health), indent=4)
            return Response(body, status=200 if health.local_endpoints else 503, headers=headers)

        return answer


class Proxier:
    """kube-proxy on all nodes."""

    def __init__(self, topology: Topology, mode: str = NFTABLES) -> None:
        self._topology = topology
        self._mode = mode
        self._installed: dict[str, tuple[Ruleset, ...]] = {}
        self._health = {node.name: HealthPorts(topology.netns(node.name)) for node in topology.nodes}
        self._local: dict[str, set[IPv4Address | IPv6Address]] = {}

    def are_written(self, nodes: Iterable[str]) -> bool:
        """Return whether these nodes have the rules of the last write()."""
        return all(name in self._installed for name in nodes)

    async def forget(self, node: str) -> None:
        """Handle a power-off: close the node's health check ports and rewrite all its rules next time."""
        self._installed.pop(node, None)
        await self._health[node].serve({})

    async def close(self) -> None:
        """Close all health check ports."""
        for ports in self._health.values():
            await ports.serve({})

    async def write(self, services: Iterable[ProxiedService], slices: Iterable[EndpointSlice], nodes: Iterable[str]) -> None:
        """Bring these nodes up to date. A failure on one does not affect the others.

        Raises:
            DataplaneError, OSError, NetlinkError: the first failure.
        """
        services, slices = list(services), list(slices)
        grouped = {family: dataplane.by_service(slices, family) for family in FAMILIES}
        local = dataplane.local_addresses(services) if self._mode != NFTABLES else set()

        async def write_one(name: str) -> None:
            node = self._topology.node(name)
            wanted = tuple(
                dataplane.render(services, grouped[family], node=node, topology=self._topology, family=family)
                for family in FAMILIES
            )
            before = self._installed.pop(name, None)  # After a failure the installed rules are unknown.
            commands = "".join(map(changes, before or (None,) * len(FAMILIES), wanted))
            if commands:
                await nft.apply(self._topology.netns(name), commands)
            if before is None:
                await netns.set_sysctls(
                    self._topology.netns(name), {"net/netfilter/nf_conntrack_tcp_timeout_syn_sent": SYN_SENT_TIMEOUT_S}
                )
            self._installed[name] = wanted
            await self._health[name].serve(dataplane.health(services, slices, node=node))
            await self._sync_addresses(name, local)

        results = await asyncio.gather(*map(write_one, nodes), return_exceptions=True)
        for failed in results:
            if failed is not None:
                raise failed

    async def _sync_addresses(self, node: str, wanted: AbstractSet[IPv4Address | IPv6Address]) -> None:
        """Assign exactly these Service IPs to the node's loopback interface."""
        if self._mode == NFTABLES:
            return
        namespace = self._topology.netns(node)
        if node not in self._local and self._mode == IPVS_STRICT_ARP:
            await netns.set_sysctls(namespace, {"net/ipv4/conf/all/arp_ignore": "1", "net/ipv4/conf/all/arp_announce": "2"})
        held = self._local.setdefault(node, set())
        async with namespaces.netlink(namespace) as route:
            (lo,) = await route.link_lookup(ifname="lo")
            for address in sorted(held ^ wanted, key=str):
                verb = "add" if address in wanted else "del"
                await route.addr(verb, index=lo, address=str(address), prefixlen=address.max_prefixlen)
                held ^= {address}
