"""Prepares a real cluster for the outage benchmark: a load balancer, and one Service for each path that traffic can take.

The Services share the Pods of lab/cluster/web.yaml, except the one for the ingress controller. The node that fails, the victim,
is the one that runs the load balancer's controller, or in a stacked cluster the one that leads kube-controller-manager.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import tempfile
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bench.outage.client import TIMEOUT_S, Client, Traffic, clean_for_s
from lab.clients import kubectl
from lab.cluster import images
from lab.cluster.handle import MANIFESTS, NAMESPACE, Cluster, wait_for
from lab.network.setns import inside
from lab.network.topology import CLIENT, SWITCH
from lab.routers.fabric import ROUTER_AS, SPEAKER_AS

__all__ = ["TARGETS", "Testbed", "clean_for_s", "install", "install_fast_failover", "install_metallb"]

BFD_MS: Final = 100
NETWORKS: Final = {"default": "192.168.20", "nic": "198.51.100", "bgp": "203.0.113"}
"""The /24 of each IPAddressPool."""
_PROFILE_CHANGED: Final = re.compile(r'"gossip_profile_changed".*"profile":"(\w+)","configured":"(\w+)"')


@dataclass(frozen=True, slots=True)
class Target:
    """A Service: its pool, its externalTrafficPolicy, the node that announces it (0 is the victim), and its Pods."""

    pool: str
    policy: str
    node: int = 0
    app: str = "web"


TARGETS: Final = {
    "l2-local": Target("default", "Local"),
    "l2-cluster": Target("default", "Cluster"),
    "l2-elsewhere": Target("default", "Cluster", node=1),
    "l2-third": Target("default", "Cluster", node=2),
    "nic-cluster": Target("nic", "Cluster"),
    "nic-elsewhere": Target("nic", "Cluster", node=1),
    "nic-third": Target("nic", "Cluster", node=2),
    "bgp-local": Target("bgp", "Local"),
    "bgp-cluster": Target("bgp", "Cluster"),
    "ingress": Target("default", "Local", app="ingress"),
}


def install(cluster: Cluster, *components: str) -> None:
    """Install metallb-py with components of manifests/components."""
    with tempfile.TemporaryDirectory() as folder:
        base = os.path.relpath(MANIFESTS, folder)
        overlay = {"resources": [base], "components": [f"{base}/components/{name}" for name in components]}
        Path(folder, "kustomization.yaml").write_text(json.dumps(overlay), encoding="utf-8")
        cluster.install(Path(folder))


def install_fast_failover(cluster: Cluster) -> None:
    """Install metallb-py with the fast-failover component."""
    install(cluster, "fast-failover")


def install_metallb(cluster: Cluster, programs: Path) -> None:
    """Run MetalLB's `controller` and `speaker` from our manifests: native BGP mode, no webhooks, no probes."""
    image, names = "localhost/metallb:bench", ("controller", "speaker")
    cluster.load_image(images.from_host(image, [str(programs / name) for name in names], []))
    documents = [one for one in kubectl.documents(kubectl.MANIFESTS) if one["kind"] != "ValidatingWebhookConfiguration"]
    for pod in (one["spec"]["template"]["spec"] for one in documents if one["kind"] in {"DaemonSet", "Deployment"}):
        container = {key: value for key, value in pod["containers"][0].items() if not key.endswith("Probe")}
        container["args"] += ["--webhook-mode=disabled"] if container["name"] == "controller" else []
        container["env"].append({"name": "METALLB_BGP_TYPE", "value": "native"})
        pod["containers"] = [container | {"image": image}]
    accounts = (f"--serviceaccount={NAMESPACE}:{name}" for name in names)
    cluster.kubectl("create", "clusterrolebinding", "metallb", "--clusterrole=cluster-admin", *accounts)
    cluster.apply(*documents)
    cluster.wait_installed()


class Testbed:
    """Creates the named TARGETS in a cluster that has a load balancer and the web Pods."""

    __test__ = False

    def __init__(self, cluster: Cluster, targets: Collection[str]) -> None:
        self.cluster = cluster
        self.victim = ""
        self.ips: dict[str, str] = {}
        self._targets = {name: TARGETS[name] for name in targets}
        self._pools = {one.pool for one in self._targets.values()}
        if "nic" in self._pools:
            self._add_service_network()
        if "bgp" in self._pools:
            self._add_router()
        if "ingress" in targets:
            cluster.deploy_ingress()
        self.choose_victim()

    def choose_victim(self) -> None:
        """Find the victim, and give each Service an IP on the node that it asks for."""
        if self.cluster.control_planes == self.cluster.nodes:
            victim = self.cluster.leader()
        else:
            victim = self.pods("controller")[0]["spec"]["nodeName"]
        if victim != self.victim:
            self.victim, taken = victim, set(self.ips.values())
            for name, target in self._targets.items():
                self.ips[name] = self._free_ip(target, taken | set(self.ips.values()))
            self.cluster.apply(*(_service(name, ip) for name, ip in self.ips.items()))

    def pods(self, component: str) -> list[Any]:
        """Return the Pods of the controller or the speaker."""
        return self.cluster.items(f"/api/v1/namespaces/{NAMESPACE}/pods?labelSelector=component={component}")

    def restarted_speakers(self) -> set[str]:
        """Return the nodes on which the kubelet has restarted the speaker."""
        statuses = ((pod["spec"]["nodeName"], pod["status"]["containerStatuses"]) for pod in self.pods("speaker"))
        return {node for node, containers in statuses if any(one["restartCount"] for one in containers)}

    def backing_off(self) -> bool:
        """Return whether a speaker's log says that it detects failures more slowly than configured, as after a false alarm."""
        for pod in self.pods("speaker"):
            folder = self.cluster.hosts[pod["spec"]["nodeName"]].disk / "log" / "pods"
            log = max(folder.glob(f"*_{pod['metadata']['uid']}/speaker/*.log"), key=lambda one: int(one.stem))
            if any(profile != configured for profile, configured in _PROFILE_CHANGED.findall(log.read_text())[-1:]):
                return True
        return False

    def save_logs(self) -> None:
        """Copy the Pods' logs to the cluster's log directory, where they outlast the Pods and the cluster."""
        for node in self.cluster.nodes:
            with suppress(OSError):  # The kubelet has just removed one.
                shutil.copytree(
                    self.cluster.hosts[node].disk / "log" / "pods", self.cluster.paths.logs / node, dirs_exist_ok=True
                )

    def wait_ready(self) -> None:
        """Wait until all nodes and Pods are Ready."""
        self.cluster.wait_nodes()
        self.cluster.wait_installed()
        self.cluster.wait_installed("default")

    def replace_speakers(self) -> None:
        """Start new speaker Pods, of which neither the kubelet nor their peers remember anything."""
        self.cluster.kubectl("delete", "pods", "-n", NAMESPACE, "--selector=component=speaker", "--grace-period=1")
        running = ["Running"] * len(self.cluster.nodes)
        wait_for(lambda: [pod["status"]["phase"] for pod in self.pods("speaker")] == running, "new speaker Pods")
        self.cluster.wait_installed()

    @contextmanager
    def traffic(self, targets: Collection[str], *, clean_s: float) -> Iterator[Traffic]:
        """Open new connections while the body runs. It starts when all Pods are Ready and the traffic is steady."""
        self.wait_ready()
        with self.steady_client(targets, clean_s=clean_s) as client:
            yield client.traffic

    @contextmanager
    def steady_client(self, targets: Collection[str], *, clean_s: float, timeout_s: float = TIMEOUT_S) -> Iterator[Client]:
        """Run a client. The body starts when the Services have used their usual nodes and lost nothing for `clean_s`."""
        with Client(self.cluster.topology.netns(CLIENT), {name: self.ips[name] for name in targets}, timeout_s) as client:
            since = time.monotonic()

            def settled() -> bool:
                nonlocal since
                if not self.on_usual_nodes(targets):
                    # A node that announced an IP by mistake keeps its traffic for as long as the client's ARP cache is in use.
                    self.ip(CLIENT, "neighbour flush all")
                    since = time.monotonic()
                return clean_for_s(client.traffic, since) >= clean_s

            wait_for(settled, "steady traffic through the usual nodes", timeout_s=400)
            yield client

    def on_usual_nodes(self, targets: Collection[str]) -> bool:
        """Return whether the traffic of these Services enters where it does in a healthy cluster."""
        entry = self.entry_nodes()
        return all(entry[name] == self._usual_nodes(TARGETS[name], self.ips[name]) for name in targets)

    def entry_nodes(self) -> dict[str, set[str]]:
        """Return where each Service's traffic enters the cluster, according to the client's ARP cache and the router's routes."""
        topology, found = self.cluster.topology, {}
        with inside(topology.netns(CLIENT)):
            neighbours = Path("/proc/thread-self/net/arp").read_text(encoding="ascii").splitlines()
        for ip, _, flags, mac, *_ in map(str.split, neighbours):
            found[ip] = {node.name for node in topology.nodes if mac == node.mac and flags != "0x0"}
        routes = self.cluster.run(topology.routers[0].name, "ip", "-json", "route") if "bgp" in self._pools else "[]"
        for route in json.loads(routes):
            gateways = {hop.get("gateway") for hop in route.get("nexthops", [route])}
            found[route["dst"]] = {node.name for node in topology.nodes if str(node.ip) in gateways}
        return {name: found.get(ip, set()) for name, ip in self.ips.items()}

    def _usual_nodes(self, target: Target, ip: str) -> set[str]:
        """Return all nodes for BGP, else the winner of the layer 2 election, which is the same in both products."""
        nodes = self.cluster.nodes
        return (
            set(nodes)
            if target.pool == "bgp"
            else {min(nodes, key=lambda one: hashlib.sha256(f"{one}#{ip}".encode()).digest())}
        )

    def _free_ip(self, target: Target, taken: Collection[str]) -> str:
        node = sorted(self.cluster.nodes, key=lambda one: one != self.victim)[target.node]
        free = (ip for host in range(50, 100) if (ip := f"{NETWORKS[target.pool]}.{host}") not in taken)
        return next(ip for ip in free if node in self._usual_nodes(target, ip))

    def power_on(self) -> None:
        """End all faults, and boot the victim."""
        self.cluster.heal()
        if "nic" in self._pools:
            self.connect_service_nic(self.victim)

    def connect_service_nic(self, name: str) -> None:
        """Give a machine eth1, with the port svc-NAME on a second switch. A power cut removes it."""
        machine, netns = self.cluster.topology.machine(name), self.cluster.topology.netns(name)
        self.cluster.run(SWITCH, "ip", "link", "delete", f"svc-{name}", check=False)
        self.ip(SWITCH, f"link add svc-{name} master br1 up type veth peer name eth1 address {machine.mac} netns {netns}")
        self.ip(name, f"address add {NETWORKS['nic']}.{machine.ip.packed[-1]}/24 dev eth1")
        self.ip(name, "link set eth1 up")

    def _add_service_network(self) -> None:
        self.ip(SWITCH, "link add br1 up type bridge")
        for name in (CLIENT, *self.cluster.nodes):
            self.connect_service_nic(name)
        self.cluster.apply(_pool("nic"), _resource("L2Advertisement", "nic", ipAddressPools=["nic"], interfaces=["eth1"]))

    def _add_router(self) -> None:
        self.cluster.start_bird(bfd_ms=BFD_MS)
        router = str(self.cluster.topology.routers[0].ip)
        self.cluster.apply(
            _pool("bgp"),
            _resource("BFDProfile", "bgp", receiveInterval=BFD_MS, transmitInterval=BFD_MS, detectMultiplier=3),
            _resource("BGPPeer", "bgp", "v1beta2", myASN=SPEAKER_AS, peerASN=ROUTER_AS, peerAddress=router, bfdProfile="bgp"),
            _resource("BGPAdvertisement", "bgp", ipAddressPools=["bgp"]),
        )

    def ip(self, machine: str, arguments: str) -> None:
        """Run an iproute2 command on a machine or the switch."""
        self.cluster.run(machine, "ip", *arguments.split())


def _resource(kind: str, name: str, version: str = "v1beta1", **spec: object) -> dict[str, Any]:
    return {
        "apiVersion": f"metallb.io/{version}",
        "kind": kind,
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": spec,
    }


def _pool(name: str) -> dict[str, Any]:
    return _resource("IPAddressPool", name, addresses=[f"{NETWORKS[name]}.50-{NETWORKS[name]}.99"], autoAssign=False)


def _service(name: str, ip: str) -> dict[str, Any]:
    metadata = {"name": name, "annotations": {"metallb.io/loadBalancerIPs": ip}}
    spec = {
        "type": "LoadBalancer",
        "externalTrafficPolicy": TARGETS[name].policy,
        "selector": {"app": TARGETS[name].app},
        "ports": [{"port": 80}],
    }
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}
