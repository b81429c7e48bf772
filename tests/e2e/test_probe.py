"""`lbctl probe` on the lab's client tells the faults between it and the cluster apart, in both families."""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import contextmanager
from ipaddress import ip_address, ip_network

import pytest

from lab.harness.stage import NAMESPACE, Stage
from lab.waiting import WaitTimeoutError, wait_for
from tests.e2e.installed import clear, install

pytestmark = [pytest.mark.needs("root", "nginx", "nft")]

IPS = ("192.168.20.77", "2001:db8:20::1077")
LBCTL = (sys.executable, "-m", "lbctl")


@pytest.fixture(scope="module")
def served(lab):
    """The lab with a dual-stack Service. Nothing listens behind its port 81."""

    async def prepare():
        async with Stage.opened(lab.paths) as stage:
            await stage.add_layer2_pool("both", addresses=[f"{ip}-{ip}" for ip in IPS])
            await stage.deploy_backends()
            ports = [{"name": "open", "port": 80}, {"name": "closed", "port": 81}]
            await stage.create_service("web", ipFamilyPolicy="RequireDualStack", ports=ports)
            await stage.settled_owner(f"{NAMESPACE}/web")

    install(lab)
    clear(lab)
    asyncio.run(prepare())
    yield lab
    clear(lab)


def probe(lab, status, code=None, *, port=80, lbctl=LBCTL, subject=None):
    """Probe until every IP has this result, since a busy machine may miss a timeout; return the probes."""
    subject = subject or (f"{NAMESPACE}/web", *lab.handle.lbctl_flags())
    runs = []

    def as_expected():
        runs.append(done := lab.run_on("client", *lbctl, "probe", *subject, f"--port={port}", "--timeout=1", "-o", "json"))
        assert done.stdout, done.stderr
        probes = json.loads(done.stdout)["probes"]
        results = {(one["status"], next((found["code"] for found in one["findings"]), None)) for one in probes}
        return results == {(status, code)} and probes

    try:
        probes = wait_for(as_expected)
    except WaitTimeoutError:
        raise AssertionError(runs[-1].stdout) from None
    assert runs[-1].returncode == (status == "FAIL")
    return probes


@contextmanager
def changed(lab, machine, do, undo):
    lab.handle.execute(machine, "sh", "-ec", do, check=True)
    try:
        yield
    finally:
        lab.handle.execute(machine, "sh", "-ec", undo, check=True)
        for ip in IPS:
            lab.run_on("client", "ip", "neighbour", "flush", "to", ip)


def for_both(command):
    return "; ".join(command.format(ip) for ip in IPS)


def dropping(lab, rules):
    table = f"table netdev lossy {{ chain in {{ type filter hook ingress device eth0 priority 0; {rules}; }}; }}"
    return changed(lab, "client", f"nft '{table}'", "nft delete table netdev lossy")


def test_a_healthy_service_is_answered_by_its_node(served):
    probes = probe(served, "OK")
    assert tuple(one["address"] for one in probes) == IPS
    for one in probes:
        assert one["replies"] == [{"mac": served.topology.node(one["announced_by"]).mac, "node": one["announced_by"]}]
        assert (one["route"]["path"], one["neighbor"]["agrees"]) == ("on-link", True)
        assert ip_address(one["address"]) in ip_network(one["route"]["prefix"])


def test_probe_fails_without_replies(served):
    with dropping(served, f"arp saddr ip {IPS[0]} drop; icmpv6 type nd-neighbor-advert drop"):
        assert [one["replies"] for one in probe(served, "FAIL", "LB070")] == [[], []]


def test_a_stale_neighbor_entry(served):
    stale = for_both("ip neighbour replace {} dev eth0 lladdr 02:00:00:00:00:99")
    with changed(served, "client", stale, for_both("ip neighbour del {} dev eth0")):
        assert [one["neighbor"]["agrees"] for one in probe(served, "FAIL", "LB101")] == [False, False]


def test_a_closed_port(served):
    assert all("refused" in one["ports"]["81"] for one in probe(served, "FAIL", "LB072", port=81))


def test_the_sender_of_an_icmp_error_is_named(served):
    node, client = probe(served, "OK")[0]["announced_by"], served.topology.machine("client").mac
    chain = f"type filter hook forward priority 10; ether saddr {client} reject with icmpx admin-prohibited;"
    with changed(served, node, f"nft 'table inet own {{ chain out {{ {chain} }}; }}'", "nft delete table inet own"):
        for result in probe(served, "FAIL", "LB100"):
            assert result["icmp_errors"]["80"]["kind"] == "administratively prohibited"
            assert result["findings"][0]["finding"].startswith(f"node {node} ")


def test_the_nodes_route_back_to_the_client_is_named(served):
    healthy = probe(served, "OK")
    node = healthy[0]["announced_by"]
    routes = [f"blackhole {result['route']['source']}" for result in healthy]
    add = "; ".join(f"ip route add {route}" for route in routes)
    delete = "; ".join(f"ip route del {route}" for route in routes)
    with changed(served, node, add, delete):
        for result in probe(served, "FAIL", "LB132"):
            assert f"node {node} has no route there" in result["findings"][0]["finding"]


def test_connections_that_stall_after_the_handshake(served):
    with dropping(served, "tcp sport 80 tcp flags & syn == 0 drop"):
        assert all("stalled" in result["ports"]["80"] for result in probe(served, "FAIL", "LB161"))


def test_lost_replies(served):
    with dropping(served, "tcp sport 80 drop"):
        assert all(set(one["ports"]["80"]) == {"silent"} for one in probe(served, "FAIL", "LB102"))


@pytest.mark.parametrize(
    ("lbctl", "skipped"),
    [
        (
            (
                sys.executable,
                "-c",
                "import runpy, sys; sys.modules['scapy'] = None; runpy.run_module('lbctl', run_name='__main__')",
            ),
            "scapy",
        ),
        (("setpriv", "--bounding-set=-net_raw", *LBCTL), "CAP_NET_RAW"),
    ],
    ids=["scapy", "root"],
)
def test_ports_are_probed_without_kubeconfig_or_neighbor_probes(served, lbctl, skipped, tmp_path):
    (one,) = probe(served, "WARN", lbctl=lbctl, subject=(IPS[0], f"--kubeconfig={tmp_path}/none"))
    assert (one["replies"], set(one["ports"]["80"])) == (None, {"accepted"})
    assert skipped in one["skipped"][0]


def test_a_foreign_host(served):
    with changed(served, "r1", for_both("ip address add {} dev eth0 nodad"), for_both("ip address del {} dev eth0")):
        for one in probe(served, "FAIL", "LB071"):
            assert {"mac": served.topology.machine("r1").mac, "node": None} in one["replies"]
