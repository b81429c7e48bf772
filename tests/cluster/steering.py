"""What the tests of traffic steering and direct server return do to the real cluster, and read from it."""

from __future__ import annotations

import itertools
import json
import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import Cluster
from lab.harness.client import clean_for_s, requests_to
from lab.harness.connections import Connection, Connections
from lab.harness.site import load_balancer, usual_owner
from lab.harness.traffic import Protocol, Target
from lab.waiting import wait_for
from tests.cluster.speakers import logs, wait_until_settled


def redirects(cluster: Cluster, node: str) -> str:
    return cluster.run(node, "nft", "list table inet metallb-py", check=False)


def lease_s(cluster: Cluster, node: str) -> int:
    listed = json.loads(cluster.run(node, "nft", "--json", "list set inet metallb-py lease"))
    return sum(one["elem"]["expires"] + 1 for one in listed["nftables"][1]["set"].get("elem", ()))


def event(cluster: Cluster, reason: str, text: str) -> None:
    listing = ("get", "events", "--all-namespaces", f"--field-selector=reason={reason}")
    wait_for(lambda: text in cluster.kubectl(*listing), f"the Event {reason}: {text}", retry=CommandError)


def expose(cluster: Cluster, name: str, annotations: dict[str, str] | None = None, **spec: object) -> str:
    cluster.apply(load_balancer(name, "web", annotations or {}, **spec))
    return cluster.external_ip(name)


def add_ipv6_pool(cluster: Cluster) -> None:
    cluster.apply(
        custom_resource("IPAddressPool", "six", addresses=["2001:db8:20::1000/120"]),
        custom_resource("L2Advertisement", "six", ipAddressPools=["six"]),
    )


def owner(cluster: Cluster, ip: str, *, other_than: str = "") -> str:
    def found() -> str | None:
        return cluster.curl(ip) and (node := cluster.announcer(ip)) != other_than and node

    node = wait_for(found, f"an owner of {ip}", retry=CommandError)
    delete_untranslated_flows(cluster, node, ip)
    return node


def lasting_owner(cluster: Cluster, ip: str) -> str:
    """Like owner(), but never a node that only stands in for one that an earlier test has taken down."""
    wait_until_settled(cluster)
    usual = usual_owner(ip, cluster.nodes)
    wait_for(lambda: owner(cluster, ip) == usual, f"{ip} to be on {usual}")
    return usual


def delete_untranslated_flows(cluster: Cluster, node: str, ip: str) -> None:
    """A request before kube-proxy's rules left an entry without NAT, which fails the next connection from that port."""
    cluster.run(node, "conntrack", "--delete", "--proto=tcp", "--state=SYN_SENT", f"--reply-src={ip}", check=False)


def wait_until_all_succeed(cluster: Cluster, ip: str) -> None:
    with requests_to(cluster, ip, rate=40) as attempts:
        since = time.monotonic()
        wait_for(lambda: clean_for_s({ip: attempts}, since) >= 1, f"all connections to {ip} to succeed")


def wait_until_no_redirects(cluster: Cluster) -> None:
    wait_for(lambda: not any(redirects(cluster, node) for node in cluster.nodes), "the redirects to end", retry=CommandError)


def wait_for_profile(cluster: Cluster, profile: str) -> None:
    """Wait until all speakers detect failures with this profile."""

    def active() -> set[str]:
        each = logs(cluster).split('"gossip_started"')[1:]
        return {re.findall(r'"profile":"(\w+)"', log)[-1] for log in each}

    wait_for(lambda: active() == {profile}, f"the profile {profile}", retry=CommandError)


class Page(NamedTuple):
    """What a web Pod says about a connection."""

    pod: str
    node: str
    source_ip: str

    @classmethod
    def of(cls, connection: Connection) -> Page:
        pod, node, _, source = connection.first_answer.split()
        return cls(pod, node, source.rpartition(":")[0])


class HeldConnections:
    """HTTP connections to the web Pods, which are idle between the calls, counted by the node of their Pod."""

    def __init__(self, ip: str, client: Connections) -> None:
        self._target = Target("web", (ip,))
        self._client = client
        self.pages: dict[Connection, Page] = {}
        """Of those that were intact at the latest check."""

    def open(self, count: int, port: int = 0) -> Counter[str]:
        """Open more connections, from any port or this one; return how many each node serves."""
        added = [Connection(self._target, self._target.ips[0], Protocol.HTTP, source_port=port) for _ in range(count)]
        for connection in added:
            self._client.add(connection)
        wait_for(lambda: all(connection.answered_at or connection.failure for connection in added), "the first answers")
        if failures := [connection.failure for connection in added if not connection.answered_at]:
            raise ConnectionError(failures)
        self.pages |= {connection: Page.of(connection) for connection in added}
        return Counter(self.pages[connection].node for connection in added)

    def by_node(self) -> Counter[str]:
        return Counter(page.node for page in self.pages.values())

    def broken(self) -> Counter[str]:
        """Use every connection; return how many have broken since the last call. None may just fall silent."""
        self._client.confirm()
        broken = [connection for connection in self.pages if connection.is_broken]
        assert {connection.failure for connection in broken} <= {"ECONNRESET", "EPIPE", "closed"}
        return Counter(self.pages.pop(connection).node for connection in broken)


@contextmanager
def connections(cluster: Cluster, ip: str) -> Iterator[HeldConnections]:
    """The kernel chooses the source ports, because consecutive ones would fall into neighboring buckets."""
    any_port = itertools.repeat(0)
    with Connections(cluster.topology, idle=True, ports=any_port, give_up_s=120, reopen=False, read_pages=True) as client:
        yield HeldConnections(ip, client)
