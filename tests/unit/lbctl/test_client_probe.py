"""How many connections `lbctl probe` makes, and its input checks. Its verdicts are in situations.py."""

from __future__ import annotations

import socket
from ipaddress import ip_address

import pytest

from lbctl.__main__ import main
from lbctl.analysis.explain.explanation import explain
from lbctl.client_probe.model import Datagrams, Neighbor, Observation, Outcome, Path, Route
from lbctl.client_probe.observe import CONNECTIONS_MAX, connect, observe
from lbctl.client_probe.target import Port, Target
from lbctl.client_probe.target import target as target_of
from lbctl.client_probe.verdict import judge
from tests.support.lbctl.clusters import ADDRESS, a_cluster, a_service, announced


@pytest.mark.parametrize("endpoints", [2, 3, 10, 72])
def test_one_dead_endpoint_is_missed_at_most_once_in_a_thousand_probes(endpoints):
    connections = min(Port(paths=endpoints).connections, CONNECTIONS_MAX)
    assert (1 - 1 / endpoints) ** connections <= 0.001


@pytest.mark.parametrize(("second", "blames_the_pool"), [("mac-n2", False), ("nas", True)])
def test_only_a_foreign_host_is_a_reason_to_change_the_pool(second, blames_the_pool):
    address = ip_address("192.0.2.10")
    seen = Observation(address, Route(Path.ON_LINK, "eth0"), Neighbor("mac-n1", "REACHABLE"), ("mac-n1", second))
    target = Target(address, owner="n1", nodes_by_mac={"mac-n1": "n1", "mac-n2": "n2"})
    (finding,) = judge(seen, target).findings
    assert ("or from the pool" in finding.remedy) == blames_the_pool


def test_probe_reports_reaching_its_limit():
    address, port = ip_address("127.0.0.1"), Port(paths=100)
    with socket.create_server((str(address), 0), backlog=1024) as server:
        number = server.getsockname()[1]
        seen = connect(address, {number: port.connections}, 60)
    assert seen.ports == {number: (Outcome.ACCEPTED,) * CONNECTIONS_MAX}
    verdict = judge(seen, Target(address, ports={number: port}))
    assert verdict.status == "WARN"
    assert "over the limit" in verdict.skipped[0]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("127.0.0.1:80", "--port"),
        ("127.0.0.0/30", "one IP"),
        ("::", "unicast"),
        ("web -p 0", "65535"),
        ("web --timeout nan", "--timeout"),
        ("svc/web", "name its IP"),
    ],
)
def test_bad_input_is_an_error_with_a_remedy(words, message, tmp_path, capsys):
    assert main(["probe", *words.split(), f"--kubeconfig={tmp_path}/none"]) == 2
    assert message in capsys.readouterr().err


def test_a_closed_udp_port_fails_and_a_silent_one_does_not():
    address = ip_address("127.0.0.1")
    with socket.socket(type=socket.SOCK_DGRAM) as silent, socket.socket(type=socket.SOCK_DGRAM) as closed:
        silent.bind((str(address), 0))
        closed.bind((str(address), 0))
        closed.connect(silent.getsockname())  # It keeps its port, and takes nothing from others.
        _, silent_port = silent.getsockname()
        _, closed_port = closed.getsockname()
        unanswered = judge(observe(address, {}, 0.05, [silent_port]), Target(address))
        refused = judge(observe(address, {}, 60, [closed_port]), Target(address))
    assert (unanswered.status, refused.status) == ("UNKNOWN", "FAIL")
    assert f"port {closed_port}/UDP is closed" in refused.summary


def test_a_udp_port_that_the_service_has_only_for_tcp_is_named():
    address = ip_address("192.0.2.10")
    target = Target(address, ("default/dns",), ports={53: Port()})
    (finding,) = judge(Observation(address, udp={53: Datagrams((Outcome.SILENT,))}), target).findings
    assert "protocol: UDP" in finding.remedy


def test_a_udp_reply_is_evidence():
    address = ip_address("192.0.2.10")
    seen = Observation(address, udp={53: Datagrams((Outcome.ACCEPTED,))})
    assert judge(seen, Target(address, udp_ports={53: Port(paths=1)})).status == "OK"


@pytest.mark.parametrize(("unread", "remedy"), [("", "lbctl services -A"), ("Service", "VLAN")])
def test_the_network_is_not_blamed_for_an_ip_that_no_service_has(unread, remedy):
    address = ip_address(ADDRESS)
    seen = Observation(address, Route(Path.ON_LINK, "eth0"), Neighbor(), replies=())
    (finding,) = judge(seen, target_of(address, [], a_cluster(unread=unread))).findings
    assert remedy in finding.remedy


@pytest.mark.parametrize(("policy", "suggested"), [("Local", True), ("Cluster", False)])
def test_silence_behind_a_router_suggests_its_stale_entry(policy, suggested):
    address = ip_address(ADDRESS)
    facts = a_cluster(a_service(externalTrafficPolicy=policy), announced("n1"))
    seen = Observation(address, Route(Path.ROUTED, "eth0", "198.51.100.2", "198.51.100.1"), ports={80: (Outcome.SILENT,)})
    verdict = judge(seen, target_of(address, [explain("default/web", facts)], facts))
    assert ("LB101" in {finding.code for finding in verdict.findings}) == suggested
