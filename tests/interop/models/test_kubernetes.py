"""kube-proxy before its first sync, its cleanup of UDP flows, and the update of a DaemonSet with unready Pods."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest
import yaml

from lab.network.setns import inside
from lab.waiting import until
from metallb_py.kernel.netfilter.flows import Flow
from metallb_py.kube.client import KubeClient
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import DAEMON_SETS, ENDPOINT_SLICES, NODES, PODS, SERVICES, Resource
from speaker.health.service_proxy.kube_proxy import FirstSync, Masquerading, Result
from speaker.health.service_proxy.proxy_client import ProxyClient
from tests.interop.models.programs import running_program
from tests.interop.peers import US, wired
from tests.support.api_servers import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, Server, client_of, rbac_in_force, running_server
from tests.support.networks.hosts import execute
from tests.support.simulated_cluster.nftables import Packet
from tests.support.simulated_cluster.node import Tracked
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.pods import SPEAKER
from tests.support.simulated_cluster.scripts.controls import run
from tests.support.simulated_cluster.story import Ip, Layout

pytestmark = pytest.mark.needs("root", "nft", "iptables", "conntrack")

WEB = Ip(host=70, mode="layer2", policy="Cluster", workloads=("web",))
LAYOUT = Layout(nodes=3, recommended=False, ips=(WEB,), web_on=("n1",))
EXTERNAL_IP = "192.0.2.70"
OLD_POD = "192.0.2.1"
NEW_POD = "198.51.100.1"
UNREADY = ("n2", "n3")
WHOLE_PODS = Resource("", "v1", "pods", "Pod", RawObject)


@asynccontextmanager
async def api_with_nodes(folder: Path) -> AsyncIterator[tuple[Server, KubeClient]]:
    with wired():
        async with running_server(folder, also_in=US) as server, client_of(server) as client:
            for number, name in enumerate(LAYOUT.node_names, start=10):
                status = {"addresses": [{"type": "InternalIP", "address": f"192.0.2.{number}"}]}
                await client.create(NODES, {"metadata": {"name": name}, "status": status})
            yield server, client


@contextmanager
def kube_proxy(kubeconfig: Path, mode: str, *extra_flags: str) -> Iterator[None]:
    leave_host_alone = ("--conntrack-max-per-core=0", "--oom-score-adj=0")
    flags = (f"--kubeconfig={kubeconfig}", "--hostname-override=n1", f"--proxy-mode={mode}", *leave_host_alone)
    with running_program("kube-proxy", *flags, *extra_flags):
        yield


def on_node(script: str) -> str:
    return execute(US, "sh", "-ec", script)


# The first sync.


async def answers_of(proxy: ProxyClient) -> tuple[Result, FirstSync | None, Masquerading]:
    health = await proxy.get_healthz()
    return health, await proxy.get_first_sync(health), await proxy.get_masquerading()


@pytest.fixture(scope="module")
def modeled_answers():
    """Return what a speaker hears before the first sync, and after it."""
    answers = []

    async def script(controls):
        model = controls.node("n1").kube_proxy
        model.first_sync_s = 2
        await asyncio.sleep(1)
        answers.append(await answers_of(ProxyClient(model.get)))
        assert not model.synced
        await controls.wait_for(lambda: model.synced)
        answers.append(await answers_of(ProxyClient(model.get)))

    run(LAYOUT, script)
    return answers


async def let_proxy_read(client: KubeClient, *resources: str) -> None:
    metadata = {"name": resources[0]}
    rule = {"apiGroups": ["*"], "resources": resources, "verbs": ["get", "list", "watch"]}
    await client.create(CLUSTER_ROLES, {"metadata": metadata, "rules": [rule]})
    grant = {"roleRef": {"kind": "ClusterRole", **metadata}, "subjects": [{"kind": "User", "name": "proxy"}]}
    await client.create(CLUSTER_ROLE_BINDINGS, {"metadata": metadata, **grant})
    await rbac_in_force(client)


def act_as_proxy(kubeconfig: Path) -> None:
    document = yaml.safe_load(kubeconfig.read_text())
    document["users"][0]["user"]["as"] = "proxy"
    kubeconfig.write_text(yaml.safe_dump(document))


@pytest.mark.parametrize("mode", ["iptables", "nftables"])
async def test_kube_proxy_is_healthy_before_it_has_rules(mode, modeled_answers, tmp_path):
    before_sync, after_sync = modeled_answers

    def ask_on_node():
        with inside(US):
            return asyncio.run(answers_of(ProxyClient()))

    async def answers(expected) -> bool:
        assert await asyncio.to_thread(ask_on_node) == expected
        return True

    def has_rules() -> bool:
        return "services" in on_node("nft list ruleset; iptables-save").lower()

    async with api_with_nodes(tmp_path) as (server, client):
        act_as_proxy(server.kubeconfig)
        await let_proxy_read(client, "nodes", "servicecidrs")
        with kube_proxy(server.kubeconfig, mode, "--cluster-cidr=10.244.0.0/16"):
            await until(lambda: on_node("ss -Hlt sport 10256"), "the health port")
            await until(lambda: answers(before_sync), "the model's answers before the sync", retry=AssertionError)
            assert not has_rules()
            await let_proxy_read(client, "services", "endpointslices")
            await until(has_rules, "the rules")
            await until(lambda: answers(after_sync), "the model's answers after the sync", retry=AssertionError)


# UDP flows.


@pytest.fixture
def modeled_flow():
    """Return whether a flow is tracked after its Service has lost all Pods, and after it has got another."""
    is_tracked = []

    async def script(controls):
        control_plane = controls.cluster.control_plane
        node = controls.node("n1")
        (service,) = controls.cluster.services
        await controls.wait_for_pods()
        await asyncio.sleep(2)
        (pod,) = control_plane.pods_of("web", node)
        packet = Packet(Flow("udp", "", FIRST.address("r1", 4), 1024, service.addresses[0], service.port))
        node.conntrack[packet] = Tracked(pod, pod.container)
        for web_on in ([], [node]):
            control_plane.web_on = web_on
            control_plane.sync_soon()
            await controls.wait_for_pods()
            await asyncio.sleep(2)
            is_tracked.append(packet in node.conntrack)

    run(LAYOUT, script)
    return is_tracked


class UdpService:
    """A real Service, and one flow to it."""

    def __init__(self, client: KubeClient, port: int) -> None:
        self._client = client
        self._port = port
        self._name = f"udp-{port}"

    async def create(self) -> None:
        ports = [{"protocol": "UDP", "port": self._port}]
        service = {"metadata": {"name": self._name}, "spec": {"type": "LoadBalancer", "ports": ports}}
        await self._client.create(SERVICES, service, namespace="default")
        status = {"loadBalancer": {"ingress": [{"ip": EXTERNAL_IP}]}}
        await self._client.patch(SERVICES, self._name, {"status": status}, namespace="default", subresource="status")
        metadata = {"name": self._name, "labels": {"kubernetes.io/service-name": self._name}}
        await self._client.create(
            ENDPOINT_SLICES, {"metadata": metadata, "addressType": "IPv4", "ports": ports}, namespace="default"
        )
        await self.set_pods(OLD_POD)

    async def set_pods(self, *ips: str) -> None:
        endpoints = [{"addresses": [ip]} for ip in ips]
        await self._client.patch(ENDPOINT_SLICES, self._name, {"endpoints": endpoints}, namespace="default")

    def open_flow(self) -> bool:
        with inside(US), socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.sendto(b"query", (EXTERNAL_IP, self._port))
        return self.has_flow()

    def has_flow(self) -> bool:
        return bool(on_node(f"conntrack -L -p udp --dport {self._port} --reply-src {OLD_POD}"))


async def test_kube_proxy_keeps_udp_flows_while_a_service_has_no_endpoints(modeled_flow, tmp_path):
    async with api_with_nodes(tmp_path) as (server, client):
        on_node("sysctl net.netfilter.nf_conntrack_udp_timeout=1000")
        service = UdpService(client, 53)
        control = UdpService(client, 54)

        async def wait_for_cleanup() -> None:
            """kube-proxy sees changes in order, and starts no sync before the cleanup of the previous one has ended."""
            await control.set_pods(NEW_POD)
            await until(lambda: not control.has_flow(), "the cleanup")
            await control.set_pods(OLD_POD)
            await until(control.open_flow, "the next sync")

        await service.create()
        await control.create()
        is_tracked = []
        with kube_proxy(server.kubeconfig, "nftables"):
            await until(lambda: service.open_flow() and control.open_flow(), "the flows")
            for pods in ([], [NEW_POD]):
                await service.set_pods(*pods)
                await wait_for_cleanup()
                is_tracked.append(service.has_flow())
    assert is_tracked == modeled_flow == [True, False]


# DaemonSets.


@pytest.fixture
def modeled_survivors():
    """Return the nodes that keep their old Pod in an update, if the Pods of UNREADY never become ready."""
    survivors = set()

    async def script(controls):
        control_plane = controls.cluster.control_plane
        await controls.wait_for_pods()
        old_pods = control_plane.pods_of(SPEAKER)
        for name in UNREADY:
            await controls.kill_speaker(controls.node(name))
        await asyncio.sleep(1)
        control_plane.revisions[SPEAKER] += 1
        control_plane.sync_soon()
        await asyncio.sleep(1)
        survivors.update(pod.node.name for pod in old_pods if not pod.deleted)

    run(LAYOUT, script)
    return survivors


async def test_an_update_of_a_daemon_set_replaces_all_unready_pods_at_once(modeled_survivors, tmp_path):
    labels = {"app": "agent"}

    def template(image: str) -> dict[str, object]:
        spec = {"containers": [{"name": "agent", "image": image}], "tolerations": [{"operator": "Exists"}]}
        return {"metadata": {"labels": labels}, "spec": spec}

    async with api_with_nodes(tmp_path) as (server, client):

        async def reports(field: str, count: int) -> bool:
            document = (await client.get(DAEMON_SETS, "agent", "default")).document
            is_current = document["status"].get("observedGeneration") == document["metadata"]["generation"]
            return is_current and document["status"].get(field) == count

        async def old_pods() -> dict[str, str]:
            """Return the name of each node's Pod. Without a scheduler, only its affinity tells the node."""
            pods, _ = await client.list(WHOLE_PODS, namespace="default", label_selector="pod-template-generation=1")
            names = {}
            for pod in pods:
                affinity = pod.document["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
                (node,) = affinity["nodeSelectorTerms"][0]["matchFields"][0]["values"]
                names[node] = pod.metadata.name
            return names

        spec = {"selector": {"matchLabels": labels}, "template": template("old")}
        await client.create(DAEMON_SETS, {"metadata": {"name": "agent"}, "spec": spec}, namespace="default")
        flags = ("--controllers=daemonset,serviceaccount", "--leader-elect=false", "--secure-port=0")
        with running_program("kube-controller-manager", f"--kubeconfig={server.kubeconfig}", *flags):
            await until(lambda: reports("currentNumberScheduled", LAYOUT.nodes), "the Pods")
            for node, name in (await old_pods()).items():
                status = {"conditions": [{"type": "Ready", "status": str(node not in UNREADY)}]}
                await client.patch(PODS, name, {"status": status}, namespace="default", subresource="status")
            await until(lambda: reports("numberAvailable", 1), "the ready Pod")
            await client.patch(DAEMON_SETS, "agent", {"spec": {"template": template("new")}}, namespace="default")
            await until(lambda: reports("updatedNumberScheduled", len(UNREADY)), "the new Pods")
            assert set(await old_pods()) == modeled_survivors == {"n1"}
