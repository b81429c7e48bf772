"""The lap finds a connection in every mode and after any idle time, and no node that cannot answer swallows it."""

import asyncio

import pytest
from msgspec.structs import replace

from speaker.decide.time_limits import FORWARD_TO_LOST_S, PAUSE_S
from speaker.steering.forwarding.lap.ips import SETTLE_S
from speaker.steering.forwarding.lap.rules import HEARD_S, SHORT_LEASE_S
from tests.support.simulated_cluster import plan, story
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.scripts.connections import Connections
from tests.support.simulated_cluster.scripts.controls import run, speaker_on
from tests.support.simulated_cluster.story import Ip, Layout, Story

LAYER_2 = Ip(host=70, mode="layer2", policy="Local", workloads=("web",))
SHARES = replace(LAYER_2, direct=True)
PLAIN_BGP = replace(LAYER_2, mode="bgp")
THREE_NODES = ("n1", "n2", "n3")
STEP_S = 0.1
START_S = 15
SETTLED_S = START_S + SETTLE_S + 5
IDLE_S = 15 * 60
each_mode = pytest.mark.parametrize("ip", [LAYER_2, SHARES, PLAIN_BGP], ids=["layer 2", "shares", "plain BGP"])


def layout_of(ip, **changes):
    return replace(Layout(nodes=3, recommended=True, ips=(ip,), web_on=THREE_NODES, default_hold_time=True), **changes)


def simulate(script, layout, *, quiet_s=START_S, denying=()):
    """Run a script with TCP connections and UDP flows, which are opened once the cluster has been left alone for a time."""

    async def with_clients(controls):
        for name in denying:
            controls.node(name).quirks.denies_outgoing = True
        control_plane = controls.cluster.control_plane
        await controls.wait_for(lambda: all(node.speaker for node in control_plane.nodes) and control_plane.is_rolled_out())
        await asyncio.sleep(quiet_s)
        tcp = Connections(controls)
        udp = Connections(controls, protocol="udp")
        for client in (tcp, udp):
            client.connect(24)
            assert not client.unanswered
        await script(controls, tcp, udp)

    run(layout, with_clients)


def service_of(controls):
    (service,) = controls.cluster.services
    return service


def first_hops(controls):
    service = service_of(controls)
    return list(controls.stage.clients.first_hops(service, service.addresses[0]))


def assert_intact(*clients):
    for client in clients:
        client.send_on_all()
        assert (client.reset, client.count_lost()) == ([], 0)


async def last_failure_s(controls, seconds, fails):
    """Call `fails` again and again, and return after how long it was last true; None if never."""
    began_at = controls.world.now
    failed_s = None
    while controls.world.now - began_at < seconds:
        if fails():
            failed_s = controls.world.now - began_at
        await asyncio.sleep(STEP_S)
    return failed_s


def loses_new_flows(controls, *clients):
    return any("None" in client.serving(service_of(controls)) for client in clients)


async def end_flows_with_their_pods(udp):
    """kube-proxy deletes the UDP flows to a Pod that is gone."""
    while True:
        await asyncio.sleep(STEP_S)
        udp.close(*(node for packet, node in udp.open.items() if not node.conntrack[packet].pod.runs))


# Planned work.


@pytest.mark.parametrize("quiet_s", [START_S, SETTLED_S], ids=["unsettled", "settled"])
@pytest.mark.parametrize(
    "event",
    [
        story.Maintain(node="n2", seconds=8),
        story.Update(workload="web", node="n1"),
        story.RollOutSpeakers(),
        story.AddNode(node="n4"),
    ],
    ids=lambda event: type(event).__name__,
)
def test_planned_work_with_plain_bgp_breaks_no_connection_and_moves_no_udp_flow(event, quiet_s):
    async def script(controls, tcp, udp):
        before = first_hops(controls)
        controls.world.spawn(end_flows_with_their_pods(udp))
        playing = controls.world.spawn(controls.stage.play(event))
        await controls.wait_for(lambda: first_hops(controls) != before)
        for client in (tcp, udp):
            client.connect(24)
        await playing
        await controls.wait_for_pods()
        await asyncio.sleep(15)
        assert len(first_hops(controls)) == len(controls.nodes)
        assert_intact(tcp, udp)

    layout = layout_of(PLAIN_BGP)
    if isinstance(event, story.AddNode):
        layout = layout_of(PLAIN_BGP, nodes=4, web_on=(*THREE_NODES, "n4"), absent=("n4",))
    simulate(script, layout, quiet_s=quiet_s)


@pytest.mark.parametrize(
    "event",
    [story.Update(workload="web", node="n1"), story.Maintain(node="n2", seconds=8), story.RollOutSpeakers()],
    ids=lambda event: type(event).__name__,
)
def test_planned_work_with_plain_bgp_breaks_no_connection_on_its_whole_way_to_a_pod(event):
    outcome = run_story(Story(seed=1, layout=layout_of(PLAIN_BGP), events=(event,)))
    assert outcome.breaks == []
    assert not outcome.findings


@each_mode
def test_a_connection_survives_idle_times_before_and_after_a_move(ip):
    async def script(controls, tcp, udp):
        tcp.stop_sending()
        udp.stop_sending()
        udp.close(*controls.nodes)
        node = first_hops(controls)[0]
        assert tcp.count_on(node)
        await asyncio.sleep(IDLE_S)
        controls.set_maintenance(node)
        await asyncio.sleep(IDLE_S)
        assert node not in first_hops(controls)
        assert_intact(tcp)

    simulate(script, layout_of(ip, nodes=2, web_on=("n1", "n2")))


@pytest.mark.parametrize("ip", [LAYER_2, PLAIN_BGP], ids=["layer 2", "plain BGP"])
def test_new_udp_flows_visit_other_nodes_only_until_the_ip_has_settled(ip):
    async def script(controls, tcp, udp):
        service = service_of(controls)
        node = first_hops(controls)[0]
        assert udp.visited(service) == set()
        controls.set_maintenance(node)
        await asyncio.sleep(5)
        assert node.name in udp.visited(service)
        await asyncio.sleep(SETTLE_S + 5)
        assert udp.visited(service) == set()
        assert udp.count_on(node)
        assert_intact(tcp, udp)

    simulate(script, layout_of(ip), quiet_s=SETTLED_S)


# Nodes that cannot answer.


def flush(node):
    """Delete all nftables tables, as the reload of a firewall may. The tunnel then delivers nothing."""
    node.tables.clear()
    node.tunnel = None


async def dies(controls, node):
    controls.cluster.power_off(node)


async def is_flushed(controls, node):
    flush(node)
    controls.world.changed()


async def is_flushed_without_a_speaker(controls, node):
    await controls.delete_speaker(node)
    await asyncio.sleep(5)
    await is_flushed(controls, node)


async def reboots_without_a_speaker(controls, node):
    node.quirks.holds_speaker = True
    controls.cluster.power_off(node)
    controls.world.after(10, controls.cluster.boot, node)


@pytest.mark.parametrize("fault", [dies, is_flushed, is_flushed_without_a_speaker, reboots_without_a_speaker])
def test_a_bystander_swallows_the_search_only_briefly(fault):
    """n1 has no Pod, and is the first in every lap. The connections are idle, so no hub has found them before."""

    async def script(controls, tcp, udp):
        later = Connections(controls, first_port=20_000)
        later.connect(24)
        for client in (tcp, later):
            client.stop_sending()
        controls.set_maintenance(controls.node("n4"))
        await asyncio.sleep(5)
        await fault(controls, controls.node("n1"))
        failed_s = await last_failure_s(controls, 30, lambda: tcp.count_lost() or loses_new_flows(controls, udp))
        assert failed_s is not None
        assert failed_s < PAUSE_S
        assert_intact(tcp, udp, later)

    simulate(script, layout_of(PLAIN_BGP, nodes=4, web_on=("n2", "n3", "n4")))


@each_mode
def test_a_node_that_denies_outgoing_traffic_forwards_nothing_and_loses_no_new_connection(ip):
    async def script(controls, tcp, udp):
        denying, *others = controls.nodes
        service = service_of(controls)
        assert "allow outgoing packets" in speaker_on(denying).steering.report().problem
        for in_maintenance in (others, [denying], []):
            controls.set_maintenance(*in_maintenance)
            assert await last_failure_s(controls, 4, lambda: loses_new_flows(controls, tcp, udp)) is None
            assert denying.name not in tcp.visited(service) | udp.visited(service)
            if in_maintenance == others:
                assert tcp.serving(service) == udp.serving(service) == {denying.name}

    simulate(script, layout_of(ip), denying=["n1"])


@pytest.mark.parametrize("direct", [False, True])
@pytest.mark.parametrize("after_s", [0, SHORT_LEASE_S + HEARD_S], ids=["at once", "later"])
def test_rules_without_a_speaker_send_new_flows_to_a_lost_tunnel_only_during_the_short_lease(after_s, direct):
    """This is a rollback. The router keeps the routes meanwhile."""

    async def script(controls, tcp, udp):
        await asyncio.gather(*map(controls.delete_speaker, controls.nodes))
        await asyncio.sleep(after_s)
        await is_flushed(controls, controls.node("n2"))
        failed_s = await last_failure_s(controls, 30, lambda: loses_new_flows(controls, tcp, udp))
        if after_s:
            assert failed_s is None
        else:
            assert failed_s <= SHORT_LEASE_S

    simulate(script, layout_of(replace(LAYER_2, mode="bgp-graceful", direct=direct)))


@each_mode
def test_a_partition_serves_new_connections_and_its_end_breaks_none(ip):
    async def script(controls, tcp, udp):
        node = first_hops(controls)[0]
        others = [other for other in controls.nodes if other is not node]
        with controls.cluster.switch.cut([node], others):
            await asyncio.sleep(10)
            assert await last_failure_s(controls, 10, lambda: loses_new_flows(controls, tcp, udp)) is None
            for client in (tcp, udp):
                client.reset.clear()  # Their packets have moved to the other side, which could not ask.
                client.connect(24)
        await asyncio.sleep(30)
        assert all(len(speaker.reconciler.world.cluster.members) == 3 for speaker in controls.speakers().values())
        assert_intact(tcp, udp)

    simulate(script, layout_of(ip))


@each_mode
def test_exactly_the_connections_of_a_node_that_does_not_forward_are_reset_after_a_grace_period(ip):
    async def script(controls, tcp, _udp):
        node = first_hops(controls)[0]
        served = tcp.count_on(node)
        assert served
        node.quirks.drops_new_flows = True
        await controls.wait_for(lambda: controls.lines("NotForwarding", node.name))
        await asyncio.sleep(FORWARD_TO_LOST_S - 0.5)
        assert not tcp.reset
        await asyncio.sleep(2)
        assert tcp.nodes_of_resets() == [node] * served
        assert tcp.count_lost() == 0

    simulate(script, layout_of(ip))


# What operators see.


def reported_counts(controls):
    """Return each speaker's counts in /status and in its metric, unless there are none."""
    counts = {}
    for node, speaker in controls.speakers().items():
        (metric,) = speaker.context.metrics.steering.connections.collect()
        status = speaker.steering.report().forwarded
        if status or metric.samples[0].value:
            counts[node.name] = (status, metric.samples[0].value)
    return counts


def forwarding_events(controls):
    api = controls.cluster.api
    events = [api.document(path) for path in api.objects if "/events/" in path]
    return [event for event in events if event["reason"] == "ConnectionsForwarded"]


@each_mode
def test_a_node_in_maintenance_reports_its_connections_until_they_end(ip):
    async def script(controls, tcp, udp):
        node = first_hops(controls)[0]
        address = str(service_of(controls).addresses[0])
        served = tcp.count_on(node) + udp.count_on(node)
        assert reported_counts(controls) == {}
        assert forwarding_events(controls) == []

        controls.set_maintenance(node)
        await asyncio.sleep(5)
        assert reported_counts(controls) == {node.name: ({address: {node.name: served}}, served)}
        udp.close(node)
        await asyncio.sleep(3)
        assert reported_counts(controls) == {node.name: ({address: {node.name: tcp.count_on(node)}}, tcp.count_on(node))}
        tcp.close(node)
        await asyncio.sleep(3)
        assert reported_counts(controls) == {}

        (event,) = forwarding_events(controls)
        assert (event["involvedObject"]["name"], event["count"]) == (node.name, 1)
        assert event["message"].startswith(f"{served} open connections")

    simulate(script, layout_of(ip))


def test_the_first_pool_of_a_second_ip_version_breaks_no_forwarded_connection():
    async def script(controls, tcp, udp):
        (owner,) = first_hops(controls)
        controls.set_maintenance(owner)
        await controls.wait_for(lambda: first_hops(controls) != [owner])
        for ranges, versions in ((1, {4}), (2, {4, 6})):
            addresses = plan.pool_ranges("layer2")[:ranges]
            pool = "/apis/metallb.io/v1beta1/namespaces/metallb-system/ipaddresspools/layer2"
            controls.cluster.api.patch(pool, {"spec": {"addresses": addresses}})
            for _ in range(50):
                await asyncio.sleep(STEP_S)
                assert_intact(tcp, udp)
            assert all(node.tunnel.layout.versions == versions for node in controls.nodes)

    simulate(script, layout_of(LAYER_2))
