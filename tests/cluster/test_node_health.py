"""Node health, speaker restarts and key rotation, with a real kubelet and kube-proxy."""

import asyncio
import json
import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address

from lab.clients.kubectl import CommandError
from lab.cluster.handle import SYSTEM, Cluster
from lab.faults import model as faults
from lab.harness import events
from lab.waiting import wait_for
from tests.cluster.services import DUAL_STACK_POOL, create_service, health, owner_of, resolve, unbroken_connections
from tests.cluster.speakers import logs, wait_until_settled
from tests.support.marks import long, recommended
from tests.support.networks.wire import questions
from tests.support.programs import ROOT

ROTATION = (ROOT / "docs/how-to/maintenance.md").read_text(encoding="utf-8").partition("## Rotate the memberlist key")[2]


def wait_moved(cluster: Cluster, ip: str, owner: str) -> None:
    wait_for(lambda: resolve(cluster, ip) not in {None, owner}, f"{ip} to leave {owner}", retry=CommandError)


def all_paths_are_proven(cluster: Cluster) -> bool:
    """Whether each speaker checks one other node, and has had answers for both pools through it."""
    pool_networks = ["0.0.0.0/0", "192.168.20.0/24"]
    checked = set()
    for status in asyncio.run(cluster.speaker_statuses()).values():
        paths = [path for path in status["probes"]["paths"] if path["network"] in pool_networks]
        if sorted(path["network"] for path in paths) != pool_networks or any(path["state"] != "passing" for path in paths):
            return False
        checked |= {path["node"] for path in paths}
    return checked == set(cluster.nodes)


@contextmanager
def speakers_patched(cluster: Cluster, pod_spec: dict) -> Iterator[None]:
    cluster.kubectl("patch", "ds/speaker", "-n", SYSTEM, "-p", json.dumps({"spec": {"template": {"spec": pod_spec}}}))
    cluster.wait_installed()
    try:
        yield
    finally:
        cluster.heal()
        cluster.kubectl("rollout", "undo", "ds/speaker", "-n", SYSTEM)
        cluster.wait_nodes()
        cluster.wait_installed()


def rotate_the_memberlist_key(cluster: Cluster) -> None:
    """Follow the manual: the deleted Secret returns, the speakers add its key, and a rollout revokes the old one."""

    def key() -> str:
        return cluster.kubectl("get", "secret/memberlist", "-n", SYSTEM, "--ignore-not-found", "-ojsonpath={.data}")

    delete, *restart = (shlex.split(line) for line in re.findall(r"^ +kubectl (.*)", ROTATION, re.MULTILINE))
    old = key()
    cluster.kubectl(*delete)
    wait_for(lambda: logs(cluster).count("memberlist_key_added") == 3, "the new key in all speakers", retry=CommandError)
    assert key() not in {"", old}
    for command in restart:
        cluster.kubectl(*command)
    cluster.wait_installed()
    wait_for(lambda: logs(cluster).count("announcing_allowed") == 3, "all speakers to have started", retry=CommandError)


def test_silence_and_a_carrier_flap_of_any_node_break_no_connection(cluster: Cluster) -> None:
    ip = cluster.external_ip("web")
    wait_until_settled(cluster)
    owner = owner_of(cluster, ip)
    other = next(node for node in cluster.nodes if node != owner)
    deaths = logs(cluster).count("member_dead")
    with unbroken_connections(cluster, ip):
        for node, keeps_carrier in (owner, True), (other, True), (owner, False):
            events.interrupt_link(cluster, node, 1, keeps_carrier=keeps_carrier)
            assert owner_of(cluster, ip) == owner
    assert logs(cluster).count("member_dead") == deaths


@recommended
def test_key_rotation_is_hitless_and_forwarding_failure_moves_ips(cluster: Cluster) -> None:
    """One test for both, because the rollout takes most of its time."""
    bird = cluster.start_bird(bfd_ms=1000)
    cluster.kubectl("apply", "-f", "docs/tutorial/bgp.yaml")
    cluster.kubectl("delete", "bgppeer/r2", "-n", SYSTEM)
    ip, (routed,) = cluster.external_ip("web"), create_service(cluster, "forwarded", "routed")
    wait_for(lambda: len(bird.kernel().get(f"{routed}/32", ())) == 3, "three next hops", retry=CommandError)
    wait_until_settled(cluster)
    owner = owner_of(cluster, ip)

    with unbroken_connections(cluster, ip):
        rotate_the_memberlist_key(cluster)
    assert not re.search("speaker_with_other_key|nobodyAnswered|address_claimed_by", logs(cluster))
    with questions(cluster.topology, "client") as client:
        wait_for(lambda: client.macs_of(IPv4Address(ip)) == {cluster.topology.node(owner).mac}, "one owner")
    # A node is blamed for routed IPs only by a speaker that has seen them work through it.
    wait_for(lambda: all_paths_are_proven(cluster), "probes of both pools through every node")

    with events.stop_forwarding(cluster, owner):
        wait_moved(cluster, ip, owner)
        others = sorted(str(node.ip) for node in cluster.topology.nodes if node.name != owner)
        wait_for(lambda: bird.kernel().get(f"{routed}/32") == others, "the route to be withdrawn", retry=CommandError)
        # On a busy machine, the others may also report that they lack CPU, which moves nothing.
        faulty = {node: state for node, state in health(cluster).items() if state not in {"OK", "SpeakerStarved"}}
        assert faulty.keys() == {owner}
        assert "NotForwarding" in faulty[owner]
        assert "NotForwarding" in cluster.lbctl("explain", "svc/web").stdout
        selector = f"--field-selector=reason=NodeUnhealthy,involvedObject.name={owner}"
        wait_for(lambda: "NotForwarding" in cluster.kubectl("get", "events", selector), "the Event", retry=CommandError)
    wait_until_settled(cluster)
    assert owner_of(cluster, ip) == owner


@long
@recommended
def test_ips_leave_a_node_whose_rules_were_flushed_and_stay_away_until_they_are_back(cluster: Cluster) -> None:
    owner = owner_of(cluster, ip := cluster.external_ip("web"))
    create_service(cluster, "second", "default")
    cluster.component(owner, "kube-proxy").stop()
    try:
        cluster.run(owner, "sh", "-c", "iptables -t nat -F; nft delete table ip kube-proxy", check=False)
        wait_moved(cluster, ip, owner)
        # An observer that starts afresh must come to the same verdict.
        observer = cluster.nodes[cluster.nodes.index(owner) - 1]
        events.replace_speaker(cluster, observer)
        cluster.wait_installed()
        others = {node: "OK" for node in cluster.nodes if node != owner}
        wait_for(lambda: others.items() <= health(cluster).items(), "the new observer's probes")
        assert "NotForwarding" in health(cluster)[owner]
    finally:
        cluster.component(owner, "kube-proxy").start()
    assert owner_of(cluster, ip) == owner


def test_an_ip_leaves_a_node_that_the_autoscaler_removes(cluster: Cluster) -> None:
    owner = owner_of(cluster, ip := cluster.external_ip("web"))
    cluster.kubectl("taint", "node", owner, "ToBeDeletedByClusterAutoscaler=1:NoSchedule")
    wait_moved(cluster, ip, owner)
    cluster.kubectl("taint", "node", owner, "ToBeDeletedByClusterAutoscaler-")
    wait_for(lambda: resolve(cluster, ip) == owner, "the IP to return", retry=CommandError)


def test_an_ip_leaves_a_node_whose_kube_proxy_hangs_while_pods_are_replaced(cluster: Cluster) -> None:
    owner = owner_of(cluster, ip := cluster.external_ip("web"))
    with events.stall_kube_proxy(cluster, owner):
        events.update(cluster, "web")
        wait_moved(cluster, ip, owner)
        wait_for(lambda: "KubeProxyFailing" in health(cluster)[owner], "the reason")
    wait_until_settled(cluster)
    assert owner_of(cluster, ip) == owner


@long
@recommended
def test_an_ipv6_address_with_the_local_policy_leaves_a_node_that_stops_forwarding(cluster: Cluster) -> None:
    cluster.apply(DUAL_STACK_POOL)
    (ip,) = create_service(cluster, "ipv6", "dual-stack", ipFamilies=["IPv6"], externalTrafficPolicy="Local")
    owner = owner_of(cluster, ip)
    with events.stop_forwarding(cluster, owner, "ip6"):
        wait_moved(cluster, ip, owner)
    assert owner_of(cluster, ip) == owner


@long
def test_a_deleted_speaker_hands_its_ips_over(cluster: Cluster) -> None:
    ip = cluster.external_ip("web")
    cluster.kubectl("label", "nodes", "--all", "speaker=yes")
    with speakers_patched(cluster, {"nodeSelector": {"speaker": "yes"}}):
        owner = owner_of(cluster, ip)
        cluster.kubectl("label", "node", owner, "speaker-")
        wait_moved(cluster, ip, owner)
    cluster.kubectl("label", "nodes", "--all", "speaker-")


@long
def test_without_memberlist_ips_need_a_ready_node_with_a_speaker(cluster: Cluster) -> None:
    first = owner_of(cluster, ip := cluster.external_ip("web"))
    cluster.kubectl("label", "nodes", *({*cluster.nodes} - {first}), "speaker=yes")
    container = {"name": "speaker", "env": [{"name": "METALLB_ML_LABELS", "value": ""}]}
    with speakers_patched(cluster, {"nodeSelector": {"speaker": "yes"}, "containers": [container]}):
        wait_moved(cluster, ip, first)
        second = cluster.announcer(ip)
        cluster.inject(faults.Kill(second))
        wait_moved(cluster, ip, second)
    cluster.kubectl("label", "nodes", "--all", "speaker-")
