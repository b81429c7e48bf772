"""The host probe against real kernels, behind the firewalls that nodes have."""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from lab.faults.injector import Delayer
from lab.network import namespaces, netns, topology
from lab.network.topology import Topology
from speaker.gossip.hosts import host_probe
from speaker.gossip.hosts.host_probe import HostProber
from speaker.gossip.hosts.host_sockets import PingSockets
from speaker.gossip.messages import HostState
from speaker.processes.spawner import SENTINEL_PORT
from tests.support.networks.hosts import nft
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.needs("root")

NO_TCP = "meta l4proto tcp drop;"
NO_PING = "icmp type echo-request drop; icmpv6 type echo-request drop;"
DEAD = "drop;"


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Topology]:
    planned = topology.plan(topology.lab_id(tmp_path_factory.mktemp("hosts")))
    try:
        asyncio.run(netns.build(planned))
        with namespaces.tcp_listener(planned.netns("n3"), host_probe.KUBELET_PORT):  # n2 refuses connections, n3 accepts them.
            yield planned
    finally:
        netns.tear_down(planned.lab_id)


def firewall(hosts: Topology, **rules: str) -> None:
    for name, text in rules.items():
        script = f"flush ruleset; table inet firewall {{ chain input {{ type filter hook input priority 0; {text} }}; }}"
        nft(hosts.netns(name), script)


@pytest.mark.parametrize("family", ["ip", "ip6"])
@pytest.mark.parametrize(
    ("target", "control", "expected"),
    [
        (NO_TCP, "", HostState.ALIVE),
        (NO_PING + "tcp dport 7946 drop;", "", HostState.ALIVE),
        (NO_PING + "tcp dport 10250 drop;", "", HostState.ALIVE),
        (NO_PING + NO_TCP, NO_PING + "tcp dport != 7946 drop;", HostState.UNKNOWN),
        (DEAD, NO_PING, HostState.SILENT),
        (DEAD, NO_TCP, HostState.SILENT),
    ],
)
def test_silence_counts_only_where_a_live_host_responds(
    hosts: Topology, family: str, target: str, control: str, expected: HostState
) -> None:
    firewall(hosts, n2=target, n3=control)
    addresses = ([getattr(hosts.node(name), family)] for name in ("n2", "n3"))
    with namespaces.inside(hosts.netns("n1")):
        assert asyncio.run(HostProber(PingSockets).probe(*addresses, 7946)) is expected


@pytest.mark.parametrize("family", ["ip", "ip6"])
@pytest.mark.parametrize(
    ("open_ports", "rules", "expected"),
    [
        ((), "", True),
        ((7946,), "", False),
        ((SENTINEL_PORT,), "", False),
        ((host_probe.KUBELET_PORT,), "", False),
        ((), f"tcp dport {SENTINEL_PORT} drop;", False),
        ((), f"tcp dport {SENTINEL_PORT} reject with tcp reset;", False),
        ((), f"tcp dport {host_probe.KUBELET_PORT} reject;", False),
    ],
)
def test_a_host_has_stopped_only_if_it_refuses_the_ports_that_a_live_one_accepts(hosts, family, open_ports, rules, expected):
    firewall(hosts, n2=rules, n3=rules)
    target, control = (getattr(hosts.node(name), family) for name in ("n2", "n3"))
    with ExitStack() as stack:
        stack.enter_context(namespaces.tcp_listener(hosts.netns("n3"), SENTINEL_PORT))
        for port in open_ports:
            stack.enter_context(namespaces.tcp_listener(hosts.netns("n2"), port))
        with namespaces.inside(hosts.netns("n1")):
            assert asyncio.run(HostProber(PingSockets).has_stopped(target, 7946, control)) is expected


@pytest.mark.parametrize("family", ["ip", "ip6"])
def test_another_hosts_icmp_is_no_reply_although_it_arrives_before_the_socket_is_connected(hosts, family, monkeypatch):
    firewall(hosts, n2=DEAD, n3="")
    dead, live = (getattr(hosts.node(name), family) for name in ("n2", "n3"))
    connect = socket.socket.connect

    def connect_after_icmp(raw, address):
        raw.sendto(bytes.fromhex("0800f7ff00000000" if family == "ip" else "8000000000000000"), (str(live), 0))
        assert select.select([raw], [], [], PATIENCE_S)[0]
        connect(raw, address)

    with namespaces.inside(hosts.netns("n1")), monkeypatch.context() as patched:
        patched.setattr(socket.socket, "connect", connect_after_icmp)
        assert asyncio.run(HostProber(PingSockets).probe([dead], [live], 7946)) is HostState.SILENT


def test_a_host_that_replied_late_is_given_the_time_that_it_needs(hosts: Topology, tmp_path: Path) -> None:
    firewall(hosts, n2="", n3="")
    slow, control = [hosts.node("n2").ip], [hosts.node("n3").ip]
    prober, delayer = HostProber(PingSockets), Delayer(hosts, tmp_path)

    patience = partial(prober.patience, "n2")

    async def behind_a_slow_link() -> None:
        try:
            await delayer.follow({"n2": (0.3, 0.3)})
            with namespaces.inside(hosts.netns("n1")):
                async with asyncio.timeout(PATIENCE_S):  # A busy machine distorts single measurements.
                    while (
                        patience() == host_probe.ROUNDS
                        or await prober.probe(slow, control, 7946, patience) is not HostState.ALIVE
                    ):
                        await prober.measure("n2", slow)
                assert await prober.measure("n3", control)
        finally:
            await delayer.follow({})

    asyncio.run(behind_a_slow_link())
    assert prober.patience("n3") == host_probe.ROUNDS


def test_a_host_that_returns_from_a_fault_is_not_taken_for_slow(hosts: Topology) -> None:
    firewall(hosts, n2=NO_PING + "tcp dport 10250 numgen inc mod 1000 < 3 drop;")  # It answers the first retransmitted SYN.
    prober = HostProber(PingSockets)
    with namespaces.inside(hosts.netns("n1")):
        assert asyncio.run(prober.measure("n2", [hosts.node("n2").ip]))
    assert prober.patience("n2") == host_probe.ROUNDS
