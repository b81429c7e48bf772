"""The only server, n1, also runs Pods. The stories `only-server-*` have what its reboot costs the clients."""

import asyncio

import pytest
from msgspec.structs import replace

from lab.harness.server import PORT
from metallb_py.kernel.netfilter.flows import Flow
from tests.support.simulated_cluster import api, sockets, stacked, story
from tests.support.simulated_cluster.ingress import Upstream
from tests.support.simulated_cluster.nftables import Packet
from tests.support.simulated_cluster.plan import BACKEND, INGRESS
from tests.support.simulated_cluster.pods import Pod
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.story import Ip, Layout

IPS = (
    Ip(host=65, mode="layer2", policy="Local", workloads=(INGRESS,)),
    Ip(host=66, mode="layer2", policy="Cluster", workloads=("dns",)),
)
LAYOUT = Layout(nodes=3, recommended=True, ips=IPS, inside_clients=("n2",), control_plane=("n1",))
WITHOUT_BRIDGE = replace(LAYOUT, pod_cidr_unused=True)


@pytest.fixture(autouse=True)
def slowest_start(monkeypatch):
    monkeypatch.setattr(stacked, "QUICKEST_START_S", stacked.START_S)


class Site:
    def __init__(self, stage):
        self.stage = stage
        self.cluster = stage.cluster
        self.server, self.agent, self.other_agent = self.cluster.nodes.values()
        (self.ingress,) = self.cluster.control_plane.pods_of(INGRESS, self.agent)
        (self.lost,) = self.cluster.control_plane.pods_of(BACKEND, self.server)

    async def reboot_server(self):
        self.cluster.power_off(self.server)
        await asyncio.sleep(60)
        self.cluster.boot(self.server)

    async def wait_for_api(self):
        assert await self.stage.world.until(lambda: self.cluster.api.is_available, 60)

    def reached_at_lost_ip(self):
        """Return the Pod at which a new connection of the agent's ingress controller ends."""
        flow = Flow("tcp", "ESTABLISHED", self.ingress.ips[4], 1000, self.lost.ips[4], PORT)
        return self.cluster.packet_path.deliver_to_backend(Packet(flow).reset("syn"), self.agent).pod

    def redirected_connections(self):
        pool = [Upstream(self.ingress.container, 4) for _ in range(20)]
        assert {upstream.send().loss for upstream in pool} == {None}
        return [upstream for upstream in pool if upstream.redirected_from]

    async def assert_nothing_fails(self, seconds):
        failures = self.stage.outcome.failures
        before = len(failures)
        await asyncio.sleep(seconds)
        assert failures[before:] == []


def run(script, layout=LAYOUT, flags=()):
    outcome = run_script(layout, lambda stage: script(Site(stage)), flags=flags)
    assert not outcome.findings
    return outcome


def test_the_redirects_end_two_minutes_after_the_api_server_is_back():
    async def script(site):
        await site.reboot_server()
        await site.wait_for_api()
        await site.assert_nothing_fails(119)
        assert site.reached_at_lost_ip() is not site.lost
        await site.assert_nothing_fails(10)
        assert [node for node in site.cluster.nodes.values() if "inet" in node.tables] == []

    assert not run(script).violations


def test_a_kept_redirect_follows_a_rolling_update_that_the_ingress_controller_misses():
    async def script(site):
        await site.reboot_server()
        await site.wait_for_api()
        control_plane = site.cluster.control_plane
        await site.stage.play(story.Update(workload=BACKEND, node="n2"))
        await asyncio.sleep(1)
        assert await site.stage.world.until(control_plane.is_rolled_out, 100)
        await asyncio.sleep(1)
        assert site.reached_at_lost_ip() in control_plane.pods_of(BACKEND)

    run(script)


def test_a_pod_without_a_service_gets_the_connections_to_a_reused_ip():
    async def script(site):
        await site.reboot_server()
        await asyncio.sleep(40)
        pooled = site.redirected_connections()
        newcomer = Pod("blog", 200, site.server, 0, ips=site.lost.ips)
        site.cluster.control_plane.start_sandbox(newcomer)
        await asyncio.sleep(0.8)
        assert site.reached_at_lost_ip() is newcomer
        assert {upstream.send().pod for upstream in pooled} == {newcomer}

    run(script)


async def reboot_twice(site, heir):
    """Reboot the server, give the lost backend's IP to a Pod of the workload `heir`, and reboot again within the backoff."""
    old_ips = site.lost.ips
    await site.reboot_server()
    (pod,) = site.cluster.control_plane.pods_of(heir, site.server)
    pod.ips = old_ips
    await site.wait_for_api()
    await asyncio.sleep(70)
    assert site.reached_at_lost_ip() is pod
    await site.reboot_server()


def test_an_ip_that_its_pod_got_back_is_redirected_after_the_next_boot():
    """k3s-killall.sh deletes the node's record of Pod IPs, so the new Pods get the old ones."""

    async def script(site):
        await reboot_twice(site, BACKEND)
        await site.assert_nothing_fails(60)

    run(script)


def test_an_ip_that_two_workloads_have_had_is_not_redirected_after_the_next_boot():
    """An ingress controller with a stale watch may mean either."""

    async def script(site):
        await reboot_twice(site, "dns")
        await asyncio.sleep(5)
        assert site.reached_at_lost_ip() not in site.cluster.control_plane.pods_of("dns")

    run(script)


def test_a_new_speaker_resets_the_connections_that_were_redirected_from_an_old_ip():
    async def script(site):
        await site.reboot_server()
        pooled = site.redirected_connections()
        await site.wait_for_api()
        await asyncio.sleep(15)
        await site.stage.play(story.KillSpeaker(node="n2", seconds=1))
        await asyncio.sleep(15)
        newcomer = Pod("blog", 200, site.server, 0, ips=site.lost.ips)
        site.cluster.control_plane.start_sandbox(newcomer)
        assert {upstream.send().pod for upstream in pooled} == {newcomer}

    run(script)


@pytest.mark.parametrize("layout", [LAYOUT, WITHOUT_BRIDGE], ids=["policy", "without-bridge"])
def test_an_endpoint_slice_reveals_a_reused_ip_without_pings(layout):
    async def script(site):
        if not layout.pod_cidr_unused:
            site.server.quirks.drops_pod_pings = True
        site.cluster.power_off(site.server)
        await asyncio.sleep(60)
        pooled = site.redirected_connections()
        site.server.quirks.holds_speaker = True
        site.cluster.boot(site.server)
        (newcomer,) = site.cluster.control_plane.pods_of("dns", site.server)
        newcomer.ips = site.lost.ips
        assert await site.stage.world.until(lambda: newcomer.as_reported is newcomer, 60)
        await asyncio.sleep(8)  # The speaker tries to reach the API server every few seconds.
        assert not site.ingress.container.informer.is_watching
        assert site.reached_at_lost_ip() is newcomer
        assert {upstream.send().pod for upstream in pooled} == {newcomer}

    run(script, layout)


def test_a_paused_node_without_a_speaker_gets_its_clients_back():
    async def script(site):
        site.stage.world.spawn(site.stage.play(story.ReplaceSpeaker(node="n1", seconds=90)))
        await asyncio.sleep(10)
        await site.stage.play(story.Pause(node="n1", seconds=6))
        await asyncio.sleep(2)
        assert site.reached_at_lost_ip() is site.lost

    run(script, replace(LAYOUT, control_plane=()))


def test_redirected_connections_keep_their_grace_period_after_a_pause_without_pings():
    async def script(site):
        site.stage.world.spawn(site.stage.play(story.Pause(node="n1", seconds=6)))
        await asyncio.sleep(2.5)  # Slow detection has not set the Pods not ready yet.
        pooled = site.redirected_connections()
        replacements = [upstream.send().pod for upstream in pooled]
        assert await site.stage.world.until(lambda: site.reached_at_lost_ip() is site.lost, 5)
        await asyncio.sleep(1.5)
        assert replacements
        assert [upstream.send().pod for upstream in pooled] == replacements

    run(script, replace(WITHOUT_BRIDGE, control_plane=()), flags=["--ml-profile=patient"])


def test_a_speaker_that_cannot_ping_keeps_no_pod_ip_redirected_and_says_so_once(monkeypatch):
    def refuse(*_):
        raise PermissionError("Operation not permitted")

    async def script(site):
        await site.reboot_server()
        await asyncio.sleep(2)
        assert site.reached_at_lost_ip() is site.lost
        await asyncio.sleep(60)

    monkeypatch.setattr(sockets, "BridgePing", refuse)
    warned = [line.source for line in run(script).timeline if "old_pod_ips_not_pinged" in line.text]
    assert sorted(warned) == ["n2 speaker", "n3 speaker"]


@pytest.mark.parametrize("seconds", [2, 10, 100])
def test_a_server_that_was_cut_off_gets_its_clients_back_within_two_seconds(seconds):
    async def script(site):
        await site.stage.play(story.Isolate(nodes=("n1",), seconds=seconds))
        await asyncio.sleep(2)
        assert site.reached_at_lost_ip() is site.lost
        await asyncio.sleep(3)
        assert "inet" not in site.agent.tables

    run(script)


@pytest.mark.parametrize(("off_s", "unnoticed_s"), [(100, 0), (400, 8)])
def test_an_agent_that_boots_without_a_server_is_avoided_until_it_has_pods(off_s, unnoticed_s):
    """A speaker that starts five minutes after its host reports no boot. Then only the EndpointSlices show it."""

    async def script(site):
        site.cluster.power_off(site.server)
        await asyncio.sleep(20)
        site.cluster.power_off(site.other_agent)
        await asyncio.sleep(20)
        site.cluster.boot(site.other_agent)
        await asyncio.sleep(5)
        await site.assert_nothing_fails(off_s)
        site.cluster.boot(site.server)
        await site.wait_for_api()
        await asyncio.sleep(unnoticed_s)
        await site.assert_nothing_fails(150)

    # Without a majority of the speakers, cluster IPs still lead to the server's Pods.
    run(script, replace(LAYOUT, inside_clients=()))


@pytest.mark.parametrize("one_way_s", [(0.5, 1.0), (1.0, 2.0)])
def test_a_booted_node_stays_avoided_while_the_api_server_is_slow(monkeypatch, one_way_s):
    async def script(site):
        site.stage.world.spawn(site.stage.play(story.PowerOff(node="n1", halt_s=3, seconds=20, routes_late_s=30)))
        await asyncio.sleep(23)
        monkeypatch.setattr(api, "LATENCY_S", one_way_s)
        await site.assert_nothing_fails(60)

    run(script, Layout(nodes=3, recommended=True, ips=(Ip(host=65, mode="layer2", policy="Cluster", workloads=(INGRESS,)),)))
