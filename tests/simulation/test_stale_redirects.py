"""A redirect ends by itself, and does little harm while its speaker is late, dead or cut off from the API server."""

import asyncio

import pytest
from msgspec.structs import replace

from metallb_py.kernel.netfilter.flows import Flow
from tests.support.simulated_cluster import containers, story
from tests.support.simulated_cluster.api import SLICES
from tests.support.simulated_cluster.control_plane import SERVICES
from tests.support.simulated_cluster.nftables import Packet
from tests.support.simulated_cluster.node import Tracked
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.scripts.controls import Controls

IP = story.Ip(host=65, mode="layer2", policy="Cluster", workloads=("web",))
"""n1 announces it."""
LAYOUT = story.Layout(nodes=3, recommended=True, ips=(IP,), web_on=("n1", "n2", "n3"))


@pytest.fixture
def without_pre_stop(monkeypatch):
    monkeypatch.setattr(containers, "PRE_STOP_S", 0.01)


def has_redirects(stage):
    return "inet" in stage.cluster.nodes["n1"].tables


async def boot_n3(stage):
    await stage.play(story.Reboot(node="n3", seconds=10))
    await asyncio.sleep(8)
    assert has_redirects(stage)


@pytest.mark.parametrize("cluster_ip", ["None", "10.96.7.7"])
def test_a_service_that_publishes_a_dead_pod_keeps_no_other_redirected(cluster_ip):
    async def script(stage):
        ports = [{"name": "db", "protocol": "TCP", "port": 5432}]
        spec = {"type": "ClusterIP", "clusterIP": cluster_ip, "publishNotReadyAddresses": True, "ports": ports}
        spec["selector"] = {"app": "db"}
        stage.cluster.api.create(SERVICES, {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db"}, "spec": spec})
        endpoint_slice = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": "db-0", "labels": {"kubernetes.io/service-name": "db"}},
            "addressType": "IPv4",
            "ports": ports,
            "endpoints": [{"addresses": ["198.18.3.250"], "nodeName": "n3", "conditions": {"ready": True, "serving": False}}],
        }
        stage.cluster.api.apply(SLICES, endpoint_slice)
        stage.cluster.power_off(stage.cluster.nodes["n3"])
        await asyncio.sleep(55)
        assert has_redirects(stage)
        await asyncio.sleep(20)
        assert not has_redirects(stage)

    run_script(LAYOUT, script)


class SteadySender:
    """UDP flows through n1. As in the kernel, even a datagram that gets no answer makes a conntrack entry."""

    def __init__(self, stage):
        self._cluster = stage.cluster
        (self._service,) = stage.cluster.services
        address = self._service.addresses[0]
        client = self._service.pool.network.address("client", address.version)
        self._packets = [Packet(Flow("udp", "", client, 65535 - n, address, self._service.port)) for n in range(16)]
        self.pods = {}
        self.unanswered = 0

    async def run(self):
        while True:
            self.unanswered = self.send()
            await asyncio.sleep(0.2)

    def send(self):
        """Send a datagram of each flow, and return how many get no answer."""
        cluster = self._cluster
        n1 = cluster.nodes["n1"]
        client = cluster.switch.outsiders["client"]
        unanswered = 0
        for packet in self._packets:
            trip = cluster.packet_path.deliver(packet.reset(""), client, n1, self._service.pool.network)
            if trip.pod is not None:
                n1.conntrack.setdefault(packet, Tracked(trip.pod, trip.pod.container))
            self.pods[packet] = trip.pod
            unanswered += trip.loss is not None
        return unanswered

    def on_n1(self):
        return {packet for packet, pod in self.pods.items() if pod is not None and pod.node.name == "n1"}


@pytest.mark.usefixtures("without_pre_stop")
@pytest.mark.parametrize(
    "mishap",
    [
        story.StallSpeaker(node="n1", seconds=2),
        story.KillSpeaker(node="n1", seconds=5),
        story.StallWatches(node="n1", seconds=8),
    ],
    ids=lambda event: type(event).__name__,
)
def test_udp_flows_leave_a_pod_that_was_deleted_while_the_redirect_was_stale(mishap):
    async def script(stage):
        await boot_n3(stage)
        sender = SteadySender(stage)
        stage.world.spawn(sender.run())
        await asyncio.sleep(1)
        healthy = sender.on_n1()
        stage.world.spawn(stage.play(mishap))
        await stage.play(story.ToggleWebPod(node="n2"))
        await asyncio.sleep(1.8)
        assert sender.unanswered
        await asyncio.sleep(12)
        assert not sender.unanswered
        assert healthy <= sender.on_n1()

    run_script(LAYOUT, script)


@pytest.mark.usefixtures("without_pre_stop")
def test_the_redirects_around_a_booted_node_lapse_soon_after_their_speaker_is_killed():
    async def script(stage):
        await boot_n3(stage)
        stage.world.spawn(stage.play(story.KillSpeaker(node="n1", seconds=9)))
        await stage.play(story.ToggleWebPod(node="n2"))
        await asyncio.sleep(1.8)
        assert SteadySender(stage).send()
        await asyncio.sleep(1.3)
        assert not SteadySender(stage).send()

    run_script(LAYOUT, script)


def test_a_booted_node_stays_avoided_while_kube_proxy_has_no_api_server_either():
    async def script(stage):
        await boot_n3(stage)
        before = Controls(stage).lines("deletes the inet table", "n1")
        await stage.play(story.StopApi(seconds=10))
        await asyncio.sleep(5)
        assert Controls(stage).lines("deletes the inet table", "n1") == before

    run_script(LAYOUT, script)


def test_a_booting_node_stays_avoided_while_its_api_server_starts_with_refusals():
    async def script(stage):
        api = stage.cluster.api
        stage.world.spawn(stage.play(story.Reboot(node="n3", seconds=100)))  # By then, the cache is stale.
        await asyncio.sleep(90)
        await stage.world.until(lambda: api.is_available)
        api.forbidden.append("/apis/discovery.k8s.io/v1/endpointslices")
        await asyncio.sleep(4)
        assert Controls(stage).lines("reason=forbidden", "n1")
        assert not Controls(stage).lines("endpoints_no_longer_avoided", "n1")

    run_script(replace(LAYOUT, control_plane=("n3",)), script)


def test_a_booted_node_stays_avoided_when_the_node_of_the_api_server_dies():
    async def script(stage):
        await boot_n3(stage)
        before = Controls(stage).lines("endpoints_no_longer_avoided", "n1")
        stage.cluster.power_off(stage.cluster.nodes["n4"])
        await asyncio.sleep(10)
        assert Controls(stage).lines("endpoints_no_longer_avoided", "n1") == before

    run_script(replace(LAYOUT, nodes=4, control_plane=("n4",)), script)
