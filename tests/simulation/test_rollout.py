"""A rollout stops at its first node if new speakers lose a BGP session or an advertisement, and only then."""

import asyncio

import pytest

from lab.clients.kubectl import custom_resource
from speaker.subsystems.readiness import BGP_WAIT_S
from tests.support.fake_api import ApiError
from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.pods import SPEAKER, SYSTEM
from tests.support.simulated_cluster.scripts.controls import run
from tests.support.simulated_cluster.story import Ip, Layout

BGP_IP = Ip(host=70, mode="bgp", policy="Cluster", workloads=("mail",))
LAYER2_IP = Ip(host=71, mode="layer2", policy="Cluster", workloads=("dns",))
LAYOUT = Layout(nodes=3, recommended=False, ips=(BGP_IP, LAYER2_IP), web_on=())
SECRETS = f"/api/v1/namespaces/{SYSTEM}/secrets"
STATES = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/configurationstates"
SECRET = {
    "apiVersion": "v1",
    "kind": "Secret",
    "metadata": {"name": "password"},
    "type": "kubernetes.io/basic-auth",
    "data": {"password": "ZXhhbXBsZQ=="},
}
FIRST_REVISION = 0
WITH_SECRET = {"passwordSecret": {"name": "password"}}
PEER = next(document for document in plan.configuration(LAYOUT) if document["kind"] == "BGPPeer")
PEER_NAME = PEER["metadata"]["name"]


def write_peer(controls, name=PEER_NAME, **spec):
    controls.cluster.configure(PEER | {"metadata": {"name": name}, "spec": PEER["spec"] | spec})


def router_of(controls):
    return controls.cluster.pools["bgp"].router


async def start_rollout(controls):
    await controls.wait_for_pods()
    await asyncio.sleep(5)  # The speakers publish their sessions.
    controls.cluster.control_plane.revisions[SPEAKER] += 1
    controls.cluster.control_plane.sync_soon()


async def stops_at_first_node(controls):
    """Roll out, and return why the only new speaker is not ready."""
    await start_rollout(controls)
    await asyncio.sleep(2 * BGP_WAIT_S)
    (replaced,) = [node for node in controls.nodes if node.speaker.pod.revision != FIRST_REVISION]
    assert [node for node in controls.nodes if not router_of(controls).has_session(node)] == [replaced]
    return replaced.speaker.why_not_ready()


@pytest.mark.parametrize("flags", [(), ("--ml-bindaddr=",)], ids=["memberlist", "no memberlist"])
def test_deleted_secret_stops_the_rollout_until_it_returns(flags):
    async def script(controls):
        api = controls.cluster.api
        api.create(SECRETS, SECRET)
        write_peer(controls, **WITH_SECRET)
        await controls.wait_for_pods()
        api.delete(f"{SECRETS}/password")
        reason = await stops_at_first_node(controls)
        assert reason == f"no session with BGPPeer {PEER_NAME}, which other speakers still have: Secret 'password' not found"
        api.create(SECRETS, SECRET)
        await controls.wait_for_pods()
        assert all(router_of(controls).has_session(node) for node in controls.nodes)

    run(LAYOUT, script, flags=flags)


def test_router_that_refuses_new_sessions_stops_the_rollout_and_layer2_goes_on():
    async def script(controls):
        await controls.wait_for_pods()
        router_of(controls).refuses[:] = controls.nodes
        reason = await stops_at_first_node(controls)
        assert reason.startswith(f"no session with BGPPeer {PEER_NAME}, which the previous speaker had: port 179 does not")

        (replaced,) = [node for node in controls.nodes if node.speaker.why_not_ready()]
        assert [node for node in controls.nodes if (await node.speaker.get_status()).has_lost_session] == [replaced]
        controls.set_maintenance(*(node for node in controls.nodes if node is not replaced))
        await asyncio.sleep(15)
        assert replaced.speaker.speaker.layer2.ownership.owned().keys() == set(plan.external_ips(LAYER2_IP))

        router_of(controls).refuses.clear()
        await controls.wait_for_pods()

    run(LAYOUT, script)


def test_further_rollouts_stop_at_the_same_node_until_its_pod_is_deleted():
    async def script(controls):
        control_plane = controls.cluster.control_plane
        await controls.wait_for_pods()
        router_of(controls).refuses[:] = controls.nodes
        await stops_at_first_node(controls)
        (stopped,) = [node for node in controls.nodes if node.speaker.why_not_ready()]

        for seconds in (BGP_WAIT_S / 2, 1.5 * BGP_WAIT_S):  # The first of these speakers is replaced before its verdict.
            control_plane.revisions[SPEAKER] += 1
            control_plane.sync_soon()
            await asyncio.sleep(seconds)
            assert stopped.speaker.pod.revision == control_plane.revisions[SPEAKER]
        assert "which the previous speaker had" in stopped.speaker.why_not_ready()
        assert [node for node in controls.nodes if not router_of(controls).has_session(node)] == [stopped]

        router_of(controls).refuses[:] = [stopped]
        control_plane.delete(stopped.speaker.pod)
        await controls.wait_for_pods()
        assert all(node.speaker.pod.revision != FIRST_REVISION for node in controls.nodes)

    run(LAYOUT, script)


def test_peer_that_is_added_during_a_replacement_and_never_works_does_not_stop_it():
    async def script(controls):
        await controls.wait_for_pods()
        node = controls.node("n1")
        controls.cluster._new_pool("bgp-graceful").router.refuses.append(node)
        address = str(plan.peer_address("bgp-graceful", LAYOUT))
        await controls.delete_speaker(node)
        write_peer(controls, "new", peerAddress=address, nodeSelectors=[{"matchLabels": {plan.HOSTNAME: "n1"}}])
        await controls.start_speaker(node)
        await asyncio.sleep(BGP_WAIT_S / 2)
        assert node.speaker.why_not_ready() == "waiting for BGP sessions: new"
        await asyncio.sleep(BGP_WAIT_S)
        assert node.speaker.why_not_ready() == ""

    run(LAYOUT, script)


def test_unreadable_configuration_stops_the_rollout():
    async def script(controls):
        await controls.wait_for_pods()
        forbidden = controls.cluster.api.forbidden
        forbidden += [SECRETS, STATES]
        assert await stops_at_first_node(controls) == "reading the ConfigurationStates of the other speakers"
        forbidden.remove(STATES)
        await asyncio.sleep(BGP_WAIT_S)
        assert {node.speaker.why_not_ready() for node in controls.nodes} == {"", "waiting for the BGP configuration"}
        forbidden.clear()
        await controls.wait_for_pods()

    run(LAYOUT, script)


async def router_never_accepts_one_node(controls):
    router_of(controls).refuses.append(controls.node("n3"))


async def peer_was_never_valid(controls):
    write_peer(controls, "typo", myASN=64999, **WITH_SECRET)


async def router_goes_down_for_everybody(controls):
    """The old speakers notice that only after the first has been replaced."""
    await controls.wait_for_pods()
    router = router_of(controls)
    controls.world.after(5, setattr, router, "reaches", lambda _: False)


@pytest.mark.parametrize("fault", [router_never_accepts_one_node, peer_was_never_valid, router_goes_down_for_everybody])
def test_rollout_completes_if_it_loses_no_session(fault):
    async def script(controls):
        await fault(controls)
        await start_rollout(controls)
        await controls.wait_for_pods()
        assert all(node.speaker.pod.revision != FIRST_REVISION for node in controls.nodes)

    run(LAYOUT, script)


COMMUNITY = custom_resource("Community", "names", communities=[{"name": "internal", "value": "65000:1"}])
COMMUNITY_PATH = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/communities/names"


def advertise(controls, mode="bgp", name=None, **spec):
    document = plan.advertisement(mode, LAYOUT)
    controls.cluster.configure(custom_resource(document["kind"], name or mode, **document["spec"] | spec))


def on_node(node):
    return [{"matchLabels": {plan.HOSTNAME: node.name}}]


def advertisers(controls):
    return router_of(controls).advertisers(plan.external_ips(BGP_IP)[1])  # IPv6, which has no aggregate.


async def lose_community(controls):
    controls.cluster.configure(COMMUNITY)
    advertise(controls, communities=["internal"])
    await controls.wait_for_pods()
    controls.cluster.api.delete(COMMUNITY_PATH)


async def lose_community_with_an_advertisement_for_each_node(controls):
    controls.cluster.configure(COMMUNITY)
    for node, name in zip(controls.nodes, ("bgp", "second", "third"), strict=True):
        advertise(controls, name=name, communities=["internal"], nodeSelectors=on_node(node))
    await controls.wait_for_pods()
    controls.cluster.api.delete(COMMUNITY_PATH)


async def lose_community_beside_an_advertisement_that_was_never_valid(controls):
    advertise(controls, name="a-typo", communities=["undefined"])
    await lose_community(controls)


async def make_pool_too_small_for_the_aggregate(controls):
    advertise(controls, aggregationLength=26)
    await controls.wait_for_pods()
    pool = plan.pool("bgp")
    pool["spec"]["addresses"][0] = pool["spec"]["addresses"][0].replace("/26", "/27")
    controls.cluster.configure(pool)


async def make_bgp_advertisement_invalid(controls):
    await controls.wait_for_pods()
    advertise(controls, communities=["99999:1"])


async def make_l2_advertisement_invalid(controls):
    await controls.wait_for_pods()
    advertise(controls, "layer2", nodeSelectors=[{}, {}])


async def stops_for_an_advertisement(controls):
    """Roll out, and return the only node with a new speaker."""
    await asyncio.sleep(1)
    before = set(advertisers(controls))
    controls.cluster.control_plane.revisions[SPEAKER] += 1
    controls.cluster.control_plane.sync_soon()
    await asyncio.sleep(3 * BGP_WAIT_S)
    (replaced,) = [node for node in controls.nodes if node.speaker.pod.revision != FIRST_REVISION]
    assert replaced.speaker.why_not_ready().startswith("ignores an advertisement that old speakers may still use")
    assert "a-typo" not in replaced.speaker.why_not_ready()
    assert before - {replaced} <= set(advertisers(controls))
    assert len(advertisers(controls)) >= 2
    return replaced


@pytest.mark.parametrize(
    "mistake",
    [
        lose_community_with_an_advertisement_for_each_node,
        lose_community_beside_an_advertisement_that_was_never_valid,
        make_pool_too_small_for_the_aggregate,
        make_bgp_advertisement_invalid,
        make_l2_advertisement_invalid,
    ],
)
def test_lost_advertisement_stops_the_rollout(mistake):
    async def script(controls):
        await mistake(controls)
        await asyncio.sleep(10)
        await stops_for_an_advertisement(controls)

    run(LAYOUT, script)


@pytest.mark.parametrize("flags", [(), ("--ml-bindaddr=",)], ids=["memberlist", "no memberlist"])
def test_deleted_community_stops_each_rollout_at_the_same_node_until_it_returns(flags):
    async def script(controls):
        await lose_community(controls)
        await asyncio.sleep(10)
        first = await stops_for_an_advertisement(controls)
        assert await stops_for_an_advertisement(controls) is first
        controls.cluster.configure(COMMUNITY)
        await controls.wait_for_pods()
        await controls.wait_for(lambda: len(advertisers(controls)) == len(controls.nodes))

    run(LAYOUT, script, flags=flags)


async def advertisement_was_never_valid(controls):
    advertise(controls, name="typo", communities=["undefined"])


async def advertisement_is_deleted(controls):
    await controls.wait_for_pods()
    controls.cluster.api.delete(f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/bgpadvertisements/bgp")


async def pool_becomes_invalid(controls):
    await controls.wait_for_pods()
    controls.cluster.configure(custom_resource("IPAddressPool", "bgp", addresses=["typo"]))


@pytest.mark.parametrize("change", [advertisement_was_never_valid, advertisement_is_deleted, pool_becomes_invalid])
def test_rollout_completes_if_it_loses_no_advertisement(change):
    async def script(controls):
        await change(controls)
        await start_rollout(controls)
        await controls.wait_for_pods()
        assert all(node.speaker.pod.revision != FIRST_REVISION for node in controls.nodes)
        await asyncio.sleep(10)
        assert len(advertisers(controls)) == (0 if change is advertisement_is_deleted else len(controls.nodes))

    run(LAYOUT, script)


def test_invalid_advertisements_do_not_block_the_first_install():
    async def script(controls):
        controls.cluster.api.forbidden.append(STATES)
        advertise(controls, name="typo", communities=["undefined"], nodeSelectors=on_node(controls.node("n1")))
        advertise(controls, "layer2", name="typo", nodeSelectors=[{}, {}])
        await controls.wait_for_pods()
        assert controls.lines("failed to parse the configuration")

    run(LAYOUT, script)


def test_without_the_configuration_state_crd_a_mistake_stops_a_rollout_but_not_the_first_install():
    async def script(controls):
        api = controls.cluster.api
        execute = api.execute

        def without_states(method, path, *rest, **named):
            if path.startswith(STATES):
                raise ApiError(404, "the server could not find the requested resource", "NotFound")
            return execute(method, path, *rest, **named)

        api.execute = without_states
        await peer_was_never_valid(controls)
        await lose_community(controls)
        await asyncio.sleep(10)
        await stops_for_an_advertisement(controls)

    run(LAYOUT, script)
