"""The main job on real Kubernetes, as a client that is not a node sees it."""

import json
from ipaddress import ip_address

import pytest

from lab.clients.kubectl import CommandError
from lab.cluster.handle import SYSTEM, Cluster
from lab.faults import model as faults
from lab.waiting import wait_for
from tests.cluster.services import DUAL_STACK_POOL, create_service


@pytest.mark.parity("L2 > type=Loadbalancer > should work for ExternalTrafficPolicy=Cluster")
def test_a_service_gets_an_ip_that_answers_and_frees_it_when_deleted(cluster: Cluster) -> None:
    cluster.apply(DUAL_STACK_POOL)
    for name in ("first", "second"):
        assert create_service(cluster, name, "dual-stack") == ["192.168.20.200"]
        wait_for(lambda: cluster.curl("192.168.20.200"), f"an answer from {name}")
        cluster.kubectl("delete", "service", name)
        wait_for(lambda: not cluster.curl("192.168.20.200"), f"{name} to stop answering")


@pytest.mark.parity("L2 > type=Loadbalancer > should work for ExternalTrafficPolicy=Local")
def test_a_dual_stack_service_answers_on_both_ips_and_sees_the_client_ip(cluster: Cluster) -> None:
    cluster.apply(DUAL_STACK_POOL)
    ips = create_service(cluster, "local", "dual-stack", ipFamilyPolicy="RequireDualStack", externalTrafficPolicy="Local")
    assert ips == ["192.168.20.200", "2001:db8:20::1000"]
    for ip, source in zip(ips, (cluster.topology.client.ip, cluster.topology.client.ip6), strict=True):
        _, node, _, peer = wait_for(lambda ip=ip: cluster.curl(ip), f"an answer from {ip}").split()
        assert ip_address(peer.rpartition(":")[0]) == source
        assert node in cluster.nodes


def test_lbctl_reaches_every_daemon_through_port_forward(cluster: Cluster) -> None:
    status = json.loads(cluster.lbctl("status", "-o", "json").stdout)
    assert (status["controllers"], status["speakers"], status["unread"]) == ("1/1 ready", "3/3 ready", [])
    ip = cluster.external_ip("web")
    explained = cluster.lbctl("explain", "svc/web")
    assert explained.returncode == 0, explained.stdout + explained.stderr
    assert ip in explained.stdout


def test_explain_tells_an_open_target_port_from_a_closed_one(cluster: Cluster) -> None:
    cluster.apply(DUAL_STACK_POOL)
    create_service(cluster, "ports", "dual-stack")
    ports = [{"name": "open", "port": 80}, {"name": "closed", "port": 81, "targetPort": 8099}]
    cluster.kubectl("patch", "service", "ports", "--type=merge", "-p", json.dumps({"spec": {"ports": ports}}))

    def located() -> bool:
        hops = json.loads(cluster.lbctl("explain", "svc/ports", "-o", "json").stdout)["hops"]
        ports_tried = {hop["hop"]: (hop["state"], hop["target_ports"]) for hop in hops if "target_ports" in hop}
        return ports_tried == {"port 80/TCP": ("OK", [80]), "port 81/TCP": ("FAIL", [8099])}

    wait_for(located, "the result of each port")
    cluster.kubectl("delete", "service", "ports")


def test_layer2_and_bgp_survive_a_power_cut_and_the_node_returns(cluster: Cluster) -> None:
    """One test for both protocols, because the boot takes most of its time."""
    bird = cluster.start_bird(bfd_ms=1000)
    cluster.kubectl("apply", "-f", "docs/tutorial/bgp.yaml")
    cluster.kubectl("delete", "bgppeer/r2", "-n", SYSTEM)
    layer2, (routed,) = cluster.external_ip("web"), create_service(cluster, "routed", "routed")

    def wait_for_next_hops(nodes: set[str]) -> None:
        expected = sorted(str(cluster.topology.node(name).ip) for name in nodes)
        wait_for(lambda: bird.kernel().get(f"{routed}/32") == expected, f"a route through {nodes}", retry=CommandError)
        wait_for(lambda: cluster.curl(routed), f"an answer from {routed}")

    wait_for_next_hops({*cluster.nodes})
    wait_for(lambda: all(bird.bfd_sessions().values()), "the BFD sessions", retry=CommandError)
    victim = wait_for(lambda: cluster.curl(layer2) and cluster.announcer(layer2), "the announcing node", retry=CommandError)
    survivors = {*cluster.nodes} - {victim}

    cluster.inject(faults.Kill(victim))
    wait_for(lambda: cluster.announcer(layer2) in survivors, "a gratuitous ARP from another node", retry=CommandError)
    wait_for(lambda: cluster.curl(layer2), f"an answer from {layer2}")
    wait_for_next_hops(survivors)

    cluster.heal()
    wait_for_next_hops({*cluster.nodes})
    wait_for(lambda: victim in (cluster.curl(layer2) or "").split(), f"an answer from the Pod on {victim}")
    assert (cluster.external_ip("web"), cluster.external_ip("routed")) == (layer2, routed)
