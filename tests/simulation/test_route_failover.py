"""Route failover: live nodes outbid a dead node's routes, and no fault makes that much worse than having no MED."""

import asyncio
from dataclasses import replace
from ipaddress import ip_address
from itertools import pairwise

import pytest

from config.rules import ROUTE_FAILOVER
from speaker.bgp.advertising.kept_routes import SETTLE_S
from speaker.bgp.advertising.outbidding import FIRST_MED, RETURN_WAIT_S
from speaker.bgp.advertising.route_table import MED_UPDATES_PER_BATCH
from speaker.decide.backlog import SERVICES_PER_BATCH
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.decide.time_limits import GRACEFUL_RESTART_S, KUBERNETES_NOTICES_S, READY_WAIT_S
from speaker.gossip.joining import JOIN_WAIT_MAX_S
from speaker.reconcile import ROUTES_WAIT_S
from tests.support.losses import objects
from tests.support.marks import long
from tests.support.simulated_cluster import plan, programs, story
from tests.support.simulated_cluster.control_plane import SERVICES
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.scripts.controls import Controls, speaker_on
from tests.support.simulated_cluster.story import Ip, Layout

LOCAL = Ip(host=70, mode="bgp", policy="Local", workloads=("dns",))
GRACEFUL = Ip(host=71, mode="bgp-graceful", policy="Local", workloads=("dns",))
WITH_BFD = Ip(host=72, mode="bgp-bfd", policy="Local", workloads=("dns",))
GRACEFUL_WITH_BFD = Ip(host=73, mode="bgp-graceful-bfd", policy="Local", workloads=("dns",))
INSTALLS = {
    "recommended": {"recommended": True},
    "basic": {"recommended": False},
}
in_each_install = pytest.mark.parametrize("install", INSTALLS)
VERDICTS_S = 6
"""The sides of a partition do not reach their verdicts at the same instant."""
WITHOUT_MED = ("--disable-node-health",)
"""Such a speaker publishes no MED."""


class Site(Controls):
    """A cluster with one Service behind a router that has the default hold time."""

    def __init__(self, stage):
        super().__init__(stage)
        (self.service,) = self.cluster.services
        self.router = self.service.pool.router
        self.ip = self.service.addresses[0]

    def next_hops(self):
        return {node.name for node in self.router.next_hops.get(self.ip, ())}

    def meds(self):
        return self.router.meds(self.ip)

    def status(self, name):
        return speaker_on(self.node(name)).report().bgp.route_failover

    def annotate(self, value):
        document = plan.advertisement(self.service.pool.mode, self.cluster.layout)
        document["metadata"]["annotations"] = {ROUTE_FAILOVER: value}
        self.stagger_watches()
        self.cluster.configure(document)

    def route_changes(self):
        return self.lines(f"routes {self.ip} to")

    async def deselect(self, name):
        """Let a node keep its session, but advertise nothing."""
        self.cluster.configure(plan.advertisement(self.service.pool.mode, self.cluster.layout, without=[name]))
        await self.wait_for(lambda: name not in self.meds())

    def cut_power(self, *names):
        for name in names:
            self.cluster.power_off(self.node(name))

    async def routed_to(self, *names, within_s):
        assert await self.world.until(lambda: self.next_hops() == set(names), within_s), self.meds()

    async def next_hops_during(self, seconds):
        seen = set()
        for _ in range(round(seconds / 0.02)):
            seen.add(" ".join(sorted(self.next_hops())))
            await asyncio.sleep(0.02)
        return seen

    async def until_all_have_one_med(self):
        def agree():
            meds = self.meds()
            return len(meds) == len(self.nodes) and len(set(meds.values())) == 1 and 0 not in meds.values()

        await self.wait_for(agree)

    async def lower_the_med(self):
        """Let a node die and return, so that the MED is no longer the one with which speakers begin."""
        await self.stage.play(story.Isolate(nodes=("n1",), seconds=8))
        await asyncio.sleep(70)
        await self.until_all_have_one_med()
        assert max(self.meds().values()) < FIRST_MED


def simulate(script, install="recommended", ip=LOCAL, nodes=3, *, annotated=True, seed=0):
    async def on_stage(stage):
        site = Site(stage)
        if annotated:
            await site.until_all_have_one_med()
            await asyncio.sleep(5)
        stage.outcome.breaks.clear()
        await script(site)

    layout = Layout(nodes=nodes, ips=(ip,), default_hold_time=True, route_failover=annotated, **INSTALLS[install])
    outcome = run_script(layout, on_stage, seed=seed)
    assert [str(finding) for finding in outcome.findings.values()] == []
    return outcome


# A death.


@pytest.mark.parametrize(("install", "limit_s"), [("recommended", 1.5), ("basic", 4.5)])
@pytest.mark.parametrize("nodes", [2, 3])
def test_the_router_leaves_a_dead_node_long_before_the_hold_time(install, limit_s, nodes):
    async def script(site):
        survivors = {node.name for node in site.nodes} - {"n1"}
        site.cut_power("n1")
        await site.routed_to(*survivors, within_s=limit_s)
        assert "n1" in site.meds()
        assert await site.next_hops_during(100) == {" ".join(sorted(survivors))}

    simulate(script, install, nodes=nodes)


def test_the_router_gets_the_updates_of_the_survivors_one_after_the_other():
    async def script(site):
        site.cut_power("n1")
        await site.routed_to("n2", "n3", "n4", "n5", within_s=1.5)
        times = [line.at for line in site.world.timeline if f"routes {site.ip} to" in line.text]
        assert 0.005 < times[-1] - times[-4] < 0.03

    simulate(script, nodes=5)


@pytest.mark.parametrize(("install", "limit_s"), [("recommended", 1.5), ("basic", 4.5)])
def test_a_dead_node_is_outbid_if_the_router_does_not_answer_bfd(install, limit_s):
    async def script(site):
        address = plan.peer_address(LOCAL.mode, site.cluster.layout)
        profile, peer = objects.bgp_peer(replace(site.router.peer, bfd=True), str(address), dual_stack=True)
        del peer["spec"]["holdTime"]
        site.cluster.configure(profile)
        site.cluster.configure(peer)
        await asyncio.sleep(40)
        assert speaker_on(site.node("n1")).report().bfd.down
        site.cut_power("n1")
        await site.routed_to("n2", "n3", within_s=limit_s)
        assert "n1" in site.meds()

    simulate(script, install)


def test_a_dead_node_is_outbid_if_the_router_takes_the_bfd_failure_for_a_restart():
    async def script(site):
        site.router.honors_c_bit = True
        await asyncio.sleep(SETTLE_S)
        site.cut_power("n1")
        await site.routed_to("n2", "n3", within_s=1.5)
        assert await site.next_hops_during(30) == {"n2 n3"}
        assert "n1" in site.meds()

    simulate(script, ip=GRACEFUL_WITH_BFD)


def test_a_node_whose_withdrawal_has_not_reached_the_router_is_outbid():
    async def script(site):
        node = site.node("n1")
        reaches = site.router.reaches
        site.router.reaches = lambda sender: sender is not node and reaches(sender)
        site.cluster.configure(plan.advertisement(LOCAL.mode, site.cluster.layout, without=["n1"]))
        await asyncio.sleep(SETTLE_S / 2)
        site.cut_power("n1")
        await site.routed_to("n2", "n3", within_s=4.5)

    simulate(script)


def test_without_the_annotation_no_route_has_a_med_and_no_service_has_shares():
    async def script(site):
        site.cut_power("n1")
        assert await site.next_hops_during(30) == {"n1 n2 n3"}
        assert site.meds() == {"n1": 0, "n2": 0, "n3": 0}
        assert site.status("n2") is None
        assert speaker_on(site.node("n2")).report().direct_server_return.shares == {}

    simulate(script, annotated=False)


@in_each_install
@pytest.mark.parametrize("apart_s", [0, 0.7, 20])
def test_the_last_node_outbids_two_dead_ones(install, apart_s):
    async def script(site):
        site.cut_power("n1")
        await asyncio.sleep(apart_s)
        site.cut_power("n2")
        await site.routed_to("n3", within_s=6)

    simulate(script, install)


def test_a_node_that_dies_while_its_speaker_is_replaced_is_outbid():
    async def script(site):
        await site.delete_speaker(site.node("n1"))
        assert await site.next_hops_during(5) == {"n1 n2 n3"}
        site.cut_power("n1")
        await site.routed_to("n2", "n3", within_s=4.5)

    simulate(script, ip=GRACEFUL)


@in_each_install
def test_a_node_that_returns_adopts_the_med_and_changes_no_other_route(install):
    async def script(site):
        site.cut_power("n1")
        await site.routed_to("n2", "n3", within_s=4.5)
        await asyncio.sleep(10)
        lowered = site.meds()["n2"]
        site.cluster.boot(site.node("n1"))
        assert await site.next_hops_during(90) == {"n2 n3", "n1 n2 n3"}
        assert site.meds() == dict.fromkeys(("n1", "n2", "n3"), lowered)

    simulate(script, install)


@pytest.mark.parametrize("seed", range(3))
def test_a_node_that_has_missed_the_new_med_learns_it_at_its_return(seed):
    """The pause outlasts the gossip of the new MED, but is too short for the node to join again."""

    async def script(site):
        await site.stage.play(story.Pause(node="n1", seconds=2))
        assert site.next_hops() == {"n2", "n3"}
        await site.routed_to("n1", "n2", "n3", within_s=RETURN_WAIT_S + 1)

    simulate(script, seed=seed)


def add_services(cluster, count):
    """Create Local Services with an endpoint on each node, of which only the daemons know."""
    pool = plan.pool("bgp")
    pool["spec"]["addresses"].append("10.128.0.0/16")
    cluster.configure(pool)
    listeners = cluster.api.listeners
    cluster.api.listeners = []
    ports = [{"protocol": "TCP", "port": 80}]
    for number in range(count):
        name = f"s{number}"
        spec = {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ipFamilies": ["IPv4"], "ports": ports}
        spec["loadBalancerIP"] = str(ip_address("10.128.0.1") + number)
        spec["clusterIPs"] = [str(ip_address("10.97.0.1") + number)]
        cluster.api.create("/api/v1/namespaces/apps/services", {"kind": "Service", "metadata": {"name": name}, "spec": spec})
        first_pod = ip_address("198.19.0.0") + len(cluster.nodes) * number
        endpoints = [{"addresses": [str(first_pod + index)], "nodeName": node} for index, node in enumerate(cluster.nodes)]
        metadata = {"name": name, "labels": {"kubernetes.io/service-name": name}}
        endpoint_slice = {"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints}
        cluster.api.create("/apis/discovery.k8s.io/v1/namespaces/apps/endpointslices", endpoint_slice)
    cluster.api.listeners = listeners


@pytest.mark.parametrize("count", [300, pytest.param(3000, marks=long)])
def test_a_death_changes_the_routes_of_many_services_a_batch_at_a_time(count):
    async def script(site):
        add_services(site.cluster, count)
        await site.wait_for(lambda: sum(len(hops) == len(site.nodes) for hops in site.router.next_hops.values()) > count)
        await asyncio.sleep(10)
        table = speaker_on(site.node("n2")).bgp.announcer.table
        (routes,) = table.routes.values()
        med_before = site.meds()["n2"]
        changed_by_turn = [0]
        run_once = site.world.loop._run_once

        def count_changed_routes():
            run_once()
            if table.has_outdated_meds:
                changed_by_turn.append(sum(route.med < med_before for route in routes.values()))

        site.world.loop._run_once = count_changed_routes
        site.cut_power("n1")
        dead = site.node("n1")
        assert await site.world.until(lambda: all(dead not in hops for hops in site.router.next_hops.values()), 1.5)
        steps = [after - before for before, after in pairwise([*changed_by_turn, len(routes)])]
        assert max(steps) <= MED_UPDATES_PER_BATCH + SERVICES_PER_BATCH

    simulate(script)


# Harmless causes.


@in_each_install
def test_a_pause_breaks_nothing(install):
    async def script(site):
        for name in ("n1", "n2", "n3"):
            await site.stage.play(story.Pause(node=name, seconds=1.5))
            await site.routed_to("n1", "n2", "n3", within_s=3)
            await asyncio.sleep(70)

    assert simulate(script, install).breaks == []


def test_a_pause_changes_no_route_while_a_service_declines_the_second_hop():
    async def script(site):
        site.cluster.api.patch(f"{SERVICES}/{site.service.name}", {"metadata": {"annotations": {DIRECT_RETURN: "false"}}})
        await asyncio.sleep(10)
        assert speaker_on(site.node("n2")).report().direct_server_return.shares == {}
        site.world.spawn(site.stage.play(story.Pause(node="n1", seconds=1.5)))
        assert await site.next_hops_during(10) == {"n1 n2 n3"}
        site.cut_power("n1")
        await site.routed_to("n2", "n3", within_s=4.5)

    simulate(script)


def test_a_pause_changes_no_route_while_a_node_that_advertises_does_not_forward():
    async def script(site):
        site.node("n3").quirks.blocks_tunnel = True
        await restart_with(site, "n3", ())
        await asyncio.sleep(30)
        assert speaker_on(site.node("n2")).report().direct_server_return.shares
        site.world.spawn(site.stage.play(story.Pause(node="n1", seconds=1.5)))
        assert speaker_on(site.node("n2")).membership.memberlist.patient
        assert await site.next_hops_during(10) == {"n1 n2 n3"}

    simulate(script)


@pytest.mark.parametrize("install", ["recommended", "basic"])
@pytest.mark.parametrize(
    "event", [story.Reboot(node="n1", seconds=30), story.Isolate(nodes=("n1",), seconds=15)], ids=["power cut", "isolation"]
)
def test_the_loss_and_return_of_a_node_without_routes_change_no_route(install, event):
    async def script(site):
        await site.deselect("n1")
        await asyncio.sleep(SETTLE_S + 1)
        changes_before = site.route_changes()
        await site.stage.play(event)
        await asyncio.sleep(40)
        assert site.route_changes() == changes_before

    simulate(script, install)


@in_each_install
@pytest.mark.parametrize(
    "event",
    [story.RollOutSpeakers(), story.KillSpeaker(node="n1", seconds=30), story.StallSpeaker(node="n1", seconds=30)],
    ids=["rollout", "crash", "hang"],
)
def test_no_route_changes_while_only_a_speaker_is_gone(install, event):
    async def script(site):
        await site.lower_the_med()
        site.world.spawn(site.stage.play(event))
        assert await site.next_hops_during(80) == {"n1 n2 n3"}

    simulate(script, install, ip=GRACEFUL)


@pytest.mark.parametrize(
    ("ip", "event"),
    [
        (WITH_BFD, story.Reboot(node="n1", seconds=30)),
        (GRACEFUL_WITH_BFD, story.Reboot(node="n1", seconds=30)),
        (GRACEFUL, story.Reboot(node="n1", seconds=30, gracefully=True)),
    ],
    ids=["bfd", "bfd and graceful restart", "shutdown"],
)
def test_a_node_whose_routes_are_gone_causes_no_second_rehash(ip, event):
    async def script(site):
        before = site.meds()["n2"]
        await site.stage.play(event)
        assert site.meds() == {"n2": before, "n3": before}

    simulate(script, "basic", ip=ip)


# A node that is cut off from the others.


@in_each_install
@pytest.mark.parametrize("nodes", [2, 3, pytest.param(5, marks=long)])
def test_a_node_that_is_cut_off_from_its_peers_does_not_get_all_traffic(install, nodes):
    async def script(site):
        site.world.spawn(site.stage.play(story.Partition(nodes=("n1",), seconds=150)))
        await asyncio.sleep(VERDICTS_S)
        assert "n1" not in await site.next_hops_during(140)
        await asyncio.sleep(5)
        await site.routed_to(*site.cluster.nodes, within_s=5)

    simulate(script, install, nodes=nodes)


def cut_one_way(site, senders, receivers):
    """Drop what some nodes send to others. The router still reaches all."""
    connects = site.cluster.switch.connects

    def connects_one_way(sender, to, *network):
        return connects(sender, to, *network) and not (sender in senders and to in receivers)

    site.cluster.switch.connects = connects_one_way
    site.cluster.switch.changed()


@in_each_install
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_node_that_hears_its_peers_but_cannot_answer_does_not_get_all_traffic(install, nodes):
    async def script(site):
        cut_one_way(site, site.nodes[:1], site.nodes[1:])
        await asyncio.sleep(VERDICTS_S)
        assert "n1" not in await site.next_hops_during(100)

    simulate(script, install, nodes=nodes)


@in_each_install
@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_a_node_that_cannot_hear_its_peers_does_not_get_all_traffic(install, nodes):
    async def script(site):
        cut_one_way(site, site.nodes[1:], site.nodes[:1])
        await asyncio.sleep(VERDICTS_S)
        assert "n1" not in await site.next_hops_during(100)

    simulate(script, install, nodes=nodes)


@in_each_install
@pytest.mark.parametrize("nodes", [2, 3])
def test_a_speaker_that_starts_cut_off_advertises_soon_but_does_not_get_all_traffic(install, nodes):
    async def script(site):
        await site.lower_the_med()
        node = site.node("n1")
        await site.kill_speaker(node)
        site.block_memberlist(node)
        await site.start_speaker(node)
        assert await site.world.until(lambda: "n1" in site.meds(), ROUTES_WAIT_S + 4)
        assert ROUTES_WAIT_S + 4 < JOIN_WAIT_MAX_S
        others = " ".join(other.name for other in site.nodes[1:])
        assert await site.next_hops_during(GRACEFUL_RESTART_S + 30) == {others}
        site.block_memberlist(node, ())
        await site.until_all_have_one_med()

    simulate(script, install, nodes=nodes)


def test_a_speaker_that_starts_in_a_partition_gives_way_when_the_others_stay_ready():
    async def script(site):
        await site.kill_speaker(site.node("n1"))
        site.world.spawn(site.stage.play(story.Partition(nodes=("n1",), seconds=150)))
        await site.start_speaker(site.node("n1"))
        await asyncio.sleep(KUBERNETES_NOTICES_S + 3)
        assert "n1" not in await site.next_hops_during(60)

    simulate(script)


# Stale routes.


@in_each_install
@pytest.mark.parametrize("nodes", [2, 3])
def test_a_stale_route_does_not_win_after_all_survivors_have_restarted(install, nodes):
    async def script(site):
        await site.lower_the_med()
        survivors = site.nodes[1:]
        site.cut_power("n1")
        await asyncio.sleep(5)
        for node in survivors:
            await site.kill_speaker(node)
        for node in survivors:
            await site.start_speaker(node)
        await site.wait_for(lambda: all(node.name in site.meds() for node in survivors))
        assert "n1" in site.meds()
        assert all("n1" not in hops for hops in await site.next_hops_during(GRACEFUL_RESTART_S + 10))
        assert site.meds() == {node.name: FIRST_MED for node in survivors}

    simulate(script, install, nodes=nodes)


@in_each_install
def test_stale_routes_do_not_win_when_the_last_nodes_speaker_restarts(install):
    async def script(site):
        await site.lower_the_med()
        site.cut_power("n1", "n2")
        await site.routed_to("n3", within_s=6)
        await site.kill_speaker(site.node("n3"))
        await site.start_speaker(site.node("n3"))
        await site.routed_to("n1", "n2", within_s=1)
        await site.routed_to("n3", within_s=ROUTES_WAIT_S + 4)
        assert await site.next_hops_during(GRACEFUL_RESTART_S + 10) == {"n3"}

    simulate(script, install)


def test_stale_routes_do_not_win_when_the_hosts_boot_long_before_their_speakers():
    async def script(site):
        await site.lower_the_med()
        site.cut_power("n1", "n2", "n3")
        await asyncio.sleep(20)
        for node in site.nodes:
            node.quirks.holds_speaker = node.name != "n1"
            site.cluster.boot(node)
        await site.routed_to("n1", within_s=20)
        assert await site.next_hops_during(30) == {"n1"}
        assert site.meds().keys() == {"n1", "n2", "n3"}
        for node in site.nodes[1:]:
            await site.start_speaker(node)
        await site.until_all_have_one_med()

    simulate(script, ip=GRACEFUL)


def test_a_node_that_died_before_the_annotation_does_not_get_all_traffic():
    async def script(site):
        site.cut_power("n1")
        await asyncio.sleep(5)
        site.annotate("true")
        assert "n1" not in await site.next_hops_during(30)
        assert "routes of n1" in site.status("n2").obstacle
        assert "n1" not in await site.next_hops_during(GRACEFUL_RESTART_S)
        assert site.meds() == {"n2": FIRST_MED, "n3": FIRST_MED}

    simulate(script, annotated=False)


# Speakers that send no MED.


async def restart_with(site, name, flags):
    node = site.node(name)
    await site.delete_speaker(node)
    node.quirks.flags = flags
    await site.start_speaker(node)
    await site.wait_for_pods()


def test_no_speaker_sends_a_med_while_one_cannot():
    async def script(site):
        await restart_with(site, "n1", WITHOUT_MED)
        assert await site.next_hops_during(30) == {"n1 n2 n3"}
        assert site.meds() == {"n1": 0, "n2": 0, "n3": 0}
        assert "node health" in site.status("n1").obstacle
        assert "the speakers on n1 send no MED" in site.status("n2").obstacle
        await restart_with(site, "n1", ())
        await site.until_all_have_one_med()
        assert site.status("n2").med == site.meds()["n2"]

    simulate(script, ip=GRACEFUL)


def test_the_death_of_the_speaker_without_a_med_does_not_give_its_routes_all_traffic():
    async def script(site):
        await restart_with(site, "n1", WITHOUT_MED)
        await asyncio.sleep(5)
        site.cut_power("n1")
        assert await site.next_hops_during(GRACEFUL_RESTART_S + 10) <= {"n1 n2 n3", "n2 n3", "n2", "n3"}
        assert site.meds() == {"n2": FIRST_MED, "n3": FIRST_MED}

    simulate(script)


def test_no_med_is_sent_until_every_speaker_has_seen_the_annotation():
    async def script(site):
        site.node("n1").watch_stalls += 1
        site.annotate("true")
        assert await site.next_hops_during(READY_WAIT_S + 10) == {"n1 n2 n3"}
        site.node("n1").watch_stalls -= 1
        site.world.wake()
        await site.until_all_have_one_med()

    simulate(script, annotated=False)


# The annotation.


@in_each_install
def test_adding_and_removing_the_annotation_fails_no_new_connection(install):
    async def script(site):
        site.annotate("true")
        await site.until_all_have_one_med()
        await asyncio.sleep(10)
        if install == "recommended":
            assert site.stage.outcome.breaks == []
        site.annotate(None)
        await asyncio.sleep(10)
        assert site.meds() == {"n1": 0, "n2": 0, "n3": 0}

    outcome = simulate(script, install, annotated=False)
    assert [failure for failure in outcome.failures if failure.traffic.name != "OPEN_CONNECTION"] == []


def test_shares_that_nobody_asked_for_are_not_reported_as_missing():
    async def script(site):
        assert speaker_on(site.node("n1")).report().direct_server_return.obstacles == {}
        assert site.lines("DirectServerReturnUnavailable") == []

    simulate(script, "basic")


# A new speaker's first routes.


def test_a_replacement_soon_after_a_boot_changes_no_route(monkeypatch):
    monkeypatch.setattr(programs, "START_S", (0.0, 0.0))
    monkeypatch.setattr(programs, "DIAL_S", (0.0, 0.0))

    async def script(site):
        site.node("n1").delay_s = 0.02
        await site.stage.play(story.Reboot(node="n1", seconds=20))
        await asyncio.sleep(90)
        changes_before = site.route_changes()
        await site.stage.play(story.ReplaceSpeaker(node="n1", seconds=1))
        await asyncio.sleep(15)
        assert site.route_changes() == changes_before

    simulate(script, "recommended", ip=GRACEFUL, annotated=False)
