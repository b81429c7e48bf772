"""Compares what routers and Prometheus get from MetalLB's speaker in FRR mode, with Debian's FRR, and from ours.

Each difference is asserted here, and listed in docs/reference/metallb-edge-cases.md or in docs/reference.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, replace
from typing import Any

import pytest

from lab.clients import kubectl
from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster import frr, metallb
from lab.cluster.handle import MANIFESTS, SYSTEM, Cluster
from lab.harness.testbed import install_metallb_with_frr
from lab.routers import fabric
from lab.routers.fabric import ROUTER_AS, SPEAKER_AS
from lab.routers.model import Bfd, Kind, Neighbor, Router
from lab.waiting import wait_for
from tests.cluster.services import create_service, resolve
from tests.support.marks import long
from tests.support.programs import METALLB, NEWEST_METALLB

pytestmark = [
    long,
    pytest.mark.needs("vtysh"),
    pytest.mark.skipif(not METALLB.offered(), reason="make test-long builds MetalLB, with Go"),
]
NODE = "n1"
PREFIXES = {4: "203.0.113.16/32", 6: "2001:db8:113::10/128"}
ASNS = {"r1": ROUTER_AS, "r2": SPEAKER_AS}
PATIENT = 20
"""A BFD multiplier that a busy machine does not reach."""
METRICS_ACCESS = MANIFESTS / "components" / "prometheus" / "access.yaml"
SAMPLE = re.compile(r"(?m)^(metallb_\w+)(?:\{(.*)\})? \S+$")
LABEL = re.compile(r'(\w+)="([^"]*)"')

Session = tuple[str, int]
"""A router's name and an IP version."""
Series = tuple[str, frozenset[tuple[str, str]]]


@dataclass(frozen=True)
class Observed:
    sessions: dict[Session, dict[str, Any]]
    series: set[Series]


def configure(cluster: Cluster) -> None:
    """One node gets an eBGP and an iBGP session in each family."""
    node = cluster.topology.node(NODE)
    # The router offers a long hold time, so that the speaker's default is negotiated.
    usual = Neighbor(name=NODE, asn=SPEAKER_AS, hold_time_s=600, graceful_restart_s=120, bfd=Bfd(multiplier=PATIENT))
    neighbors = tuple(replace(usual, name=f"v{ip.version}", address=str(ip)) for ip in (node.ip, node.ip6))
    routers = []
    peers = []
    for machine in cluster.topology.routers:
        asn = ASNS[machine.name]
        routers.append(Router(kind=Kind.FRR, asn=asn, router_id=str(machine.ip), neighbors=neighbors))
        for ip in (machine.ip, machine.ip6):
            spec = {"myASN": SPEAKER_AS, "peerASN": asn, "peerAddress": str(ip), "bfdProfile": "patient"}
            spec["nodeSelectors"] = [{"matchLabels": {"kubernetes.io/hostname": NODE}}]
            spec["enableGracefulRestart"] = asn == ROUTER_AS
            peers.append(custom_resource("BGPPeer", f"{machine.name}-v{ip.version}", "v1beta2", **spec))
    cluster.set_routers(routers)
    cluster.apply(
        custom_resource("BFDProfile", "patient", detectMultiplier=PATIENT),
        custom_resource("IPAddressPool", "routed", addresses=list(PREFIXES.values()), autoAssign=False),
        custom_resource(
            "BGPAdvertisement", "routed", ipAddressPools=["routed"], localPref=150, communities=["64512:7", "large:64512:1:2"]
        ),
        *peers,
    )
    create_service(cluster, "routed", "routed", ipFamilyPolicy="RequireDualStack")


def seen_by_router(cluster: Cluster, router_name: str, version: int) -> dict[str, Any] | None:
    router = fabric.running(cluster.topology)[router_name]
    paths = json.loads(router.query(f"show bgp ipv{version} unicast {PREFIXES[version]} json")).get("paths", ())
    if not paths or paths[0].get("stale") or not all(router.bfd_sessions().values()):
        return None
    (path,) = paths
    (neighbor,) = json.loads(router.query(f"show bgp neighbors {path['peer']['peerId']} json")).values()
    capabilities = neighbor["neighborCapabilities"]
    return {
        "origin": path["origin"],
        "AS path": path["aspath"]["string"],
        "local preference": path.get("locPrf"),
        "MED": path.get("metric"),
        "communities": path["community"]["string"],
        "large communities": path["largeCommunity"]["string"],
        "next hop": path["nexthops"][0]["ip"],
        "link-local next hop": len(path["nexthops"]) > 1,
        "router ID": neighbor["remoteRouterId"],
        "hold time": neighbor["bgpTimerHoldTimeMsecs"] // 1000,
        "graceful restart": neighbor["gracefulRestartInfo"]["remoteGrMode"],
        "restart time": capabilities.get("gracefulRestartRemoteTimerMsecs"),
    }


def scrape(cluster: Cluster, ip: str, port: int) -> set[Series]:
    token = cluster.kubectl("create", "token", "metrics-reader", "-n", SYSTEM).strip()
    text = cluster.run(
        "cp", "curl", "-skf", "--noproxy", "*", "-H", f"Authorization: Bearer {token}", f"https://{ip}:{port}/metrics"
    )
    return {(name, frozenset(LABEL.findall(labels))) for name, labels in SAMPLE.findall(text)}


def observe(cluster: Cluster, *speaker_ports: int) -> Observed:
    cluster.wait_installed()
    sessions = {}
    for router_name in ASNS:
        for version in PREFIXES:
            session = (router_name, version)
            sessions[session] = wait_for(lambda session=session: seen_by_router(cluster, *session), f"the route of {session}")
    resolve(cluster, cluster.external_ip("web"))  # NODE announces it, and the first request creates the layer 2 counters.
    (controller,) = cluster.get("pods", "-n", SYSTEM, "--selector=component=controller")["items"]
    targets = [(controller["status"]["podIP"], 9120)]
    targets += [(str(cluster.topology.node(NODE).ip), port) for port in speaker_ports]
    series: set[Series] = set()
    for target in targets:
        series |= wait_for(lambda target=target: scrape(cluster, *target), f"the metrics of {target}", retry=CommandError)
    return Observed(sessions, series)


def install_metallb_with_exporter(cluster: Cluster) -> None:
    exporter = METALLB.program(metallb.FRR_EXPORTER, NEWEST_METALLB)
    install_metallb_with_frr(cluster, METALLB.both(NEWEST_METALLB), exporter)
    daemon_set = cluster.get("daemonset/speaker", "-n", SYSTEM)
    # Applied, so that the next apply removes the container again.
    applied = json.loads(daemon_set["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"])
    applied["spec"]["template"]["spec"]["containers"].append(frr.container("frr-metrics", f"/{exporter.name}"))
    cluster.apply(applied)


def install_ours(cluster: Cluster) -> None:
    documents = list(kubectl.basic_documents())
    (daemon_set,) = (document for document in documents if document["kind"] == "DaemonSet")
    daemon_set["spec"]["template"]["spec"]["containers"][0]["env"].append({"name": "METALLB_BGP_TYPE", "value": "frr"})
    cluster.apply(*documents)


def test_routes_and_metrics_differ_only_as_documented(empty_cluster: Cluster) -> None:
    cluster = empty_cluster
    install_metallb_with_exporter(cluster)
    cluster.kubectl("apply", "-f", METRICS_ACCESS)
    cluster.deploy_web()
    configure(cluster)
    theirs = observe(cluster, 9120, 9121)
    install_ours(cluster)
    ours = observe(cluster, 9120)
    cluster.kubectl("delete", "clusterrolebinding/metallb")
    cluster.kubectl("delete", "--ignore-not-found", "-f", METRICS_ACCESS)

    node = cluster.topology.node(NODE)
    for (router_name, version), before in theirs.sessions.items():
        expected = before | {"MED": None, "router ID": str(node.ip), "hold time": 90, "link-local next hop": False}
        if ASNS[router_name] != ROUTER_AS:  # These peers lack enableGracefulRestart.
            assert before["graceful restart"] == "Helper"
            expected |= {"graceful restart": "Disable", "restart time": None}
        assert ours.sessions[router_name, version] == expected
        assert (before["MED"], before["hold time"], before["link-local next hop"]) == (0, 180, version == 6)
        assert before["router ID"] != str(node.ip)

    subsystems = {name.split("_")[1] for name, _ in theirs.series}
    assert subsystems == {"allocator", "bfd", "bgp", "k8s", "layer2", "speaker"}
    assert theirs.series - ours.series == set()
