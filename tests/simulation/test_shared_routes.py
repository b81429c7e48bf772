"""Only the best node advertises a shared Local IP, so the others must know whether the router has its routes."""

import asyncio

import pytest
from msgspec.structs import replace

from speaker.decide.time_limits import KUBERNETES_NOTICES_S, REPLACEMENT_S
from speaker.health.monitor import BGP_START_S
from tests.support.simulated_cluster.scripts.controls import Controls, run
from tests.support.simulated_cluster.story import Ip, Layout

SAMPLE_S = 0.1


def layout(nodes, mode):
    """`dns` runs on all nodes and `mail` on n1, which is therefore the best."""
    shared = Ip(host=70, mode=mode, policy="Local", workloads=("dns", "mail"))
    return Layout(nodes=nodes, recommended=False, ips=(shared,), web_on=())


def next_hops(controls):
    service = controls.cluster.services[0]
    return tuple(node.name for node in service.pool.router.next_hops.get(service.addresses[0], ()))


async def next_hops_during(controls, work):
    """Return each set of next hops that the router has until some work is done."""
    task = asyncio.ensure_future(work)
    seen = set()
    while not task.done():
        seen.add(next_hops(controls))
        await asyncio.sleep(SAMPLE_S)
    await task
    return seen


@pytest.mark.parametrize("hosts_api_server", [False, True])
def test_the_other_of_two_nodes_advertises_within_a_second_of_a_shutdown(hosts_api_server):
    async def script(controls):
        await controls.wait_for_pods()
        await controls.wait_for(lambda: next_hops(controls) == ("n1",))
        await asyncio.sleep(5)  # n2 sees that the speaker Pod on n1 is ready.
        node = controls.node("n1")
        node.kubelet.process.kill()
        node.speaker.terminate_alone()
        await controls.wait_for(lambda: "n1" not in next_hops(controls))
        assert await controls.world.until(lambda: next_hops(controls) == ("n2",), 1)
        controls.cluster.power_off(node)
        if hosts_api_server:
            controls.cluster.api.crash()
        assert await next_hops_during(controls, asyncio.sleep(KUBERNETES_NOTICES_S + 15)) == {("n2",)}

    run(layout(2, "bgp"), script)


async def restart(controls, stop, absent_s):
    node = controls.node("n1")
    await stop(controls, node)
    await asyncio.sleep(absent_s)
    await controls.start_speaker(node)
    await asyncio.sleep(BGP_START_S + 5)


@pytest.mark.parametrize(
    ("stop", "absent_s"),
    [
        pytest.param(Controls.delete_speaker, 15, id="replaced"),
        pytest.param(Controls.delete_speaker, 2, id="replaced quickly"),
        pytest.param(Controls.kill_speaker, 0, id="crashed"),
        pytest.param(Controls.kill_speaker, 15, id="crashed and declared dead"),
    ],
)
def test_restart_of_a_speaker_without_a_session_changes_no_route(stop, absent_s):
    async def script(controls):
        controls.cluster.pools["bgp-graceful"].router.refuses.append(controls.node("n1"))
        await controls.wait_for_pods()
        await controls.wait_for(lambda: next_hops(controls) == ("n2",))
        assert await next_hops_during(controls, restart(controls, stop, absent_s)) == {("n2",)}

    run(layout(2, "bgp-graceful"), script)


def test_routes_count_as_retained_again_once_the_session_has_come_up():
    async def script(controls):
        refused = controls.cluster.pools["bgp-graceful"].router.refuses
        refused.append(controls.node("n1"))
        await controls.wait_for_pods()
        refused.clear()
        await controls.wait_for(lambda: next_hops(controls) == ("n1",))
        assert await next_hops_during(controls, restart(controls, Controls.delete_speaker, 15)) == {("n1",)}

    run(layout(2, "bgp-graceful"), script)


def two_routers():
    """The second router has nothing to do with the shared IP."""
    with_shared_ip = layout(2, "bgp-graceful-bfd")
    other = Ip(host=71, mode="bgp-graceful", policy="Local", workloads=("dns",))
    return replace(with_shared_ip, ips=(*with_shared_ip.ips, other))


def test_routes_count_as_retained_until_their_own_session_is_back():
    async def script(controls):
        await controls.wait_for_pods()
        await controls.wait_for(lambda: next_hops(controls) == ("n1",))
        refused = controls.cluster.pools["bgp-graceful-bfd"].router.refuses
        refused.append(controls.node("n1"))
        controls.world.after(10, refused.clear)
        assert await next_hops_during(controls, restart(controls, Controls.kill_speaker, 0)) == {("n1",)}

    run(two_routers(), script)


def test_a_new_session_that_ends_retains_nothing_while_another_is_still_awaited():
    async def script(controls):
        await controls.wait_for_pods()
        node = controls.node("n1")
        router = controls.cluster.pools["bgp-graceful-bfd"].router
        controls.cluster.pools["bgp-graceful"].router.refuses.append(node)
        await controls.kill_speaker(node)
        await controls.start_speaker(node)
        await asyncio.sleep(10)
        assert router.has_session(node)
        router.refuses.append(node)
        router.end_session(node)
        assert await controls.world.until(lambda: next_hops(controls) == ("n2",), 1)

    run(two_routers(), script)


@pytest.mark.parametrize(("mode", "wait_s"), [("bgp-graceful", REPLACEMENT_S), ("bgp", 10)])
def test_after_a_crash_the_others_wait_longer_if_the_router_keeps_the_routes(mode, wait_s):
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(5)
        await controls.kill_speaker(controls.node("n1"))
        assert await next_hops_during(controls, asyncio.sleep(wait_s)) <= {("n1",), ()}
        assert await controls.world.until(lambda: "n2" in next_hops(controls), 3)

    run(layout(3, mode), script)


def test_no_route_is_withdrawn_for_a_crashed_node_that_has_none():
    async def script(controls):
        controls.cluster.pools["bgp-graceful-bfd"].router.refuses.append(controls.node("n1"))
        await controls.wait_for_pods()
        await controls.wait_for(lambda: next_hops(controls) == ("n2",))
        await controls.kill_speaker(controls.node("n1"))
        assert await next_hops_during(controls, asyncio.sleep(25)) == {("n2",)}

    run(two_routers(), script)
