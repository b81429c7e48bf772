"""Which nodes new connections avoid during reboots, and for how long."""

import pytest
from msgspec.structs import replace

from speaker.decide.health import NodeHealth, PreemptDelay, PreemptState
from speaker.decide.peer_table import PeerEvent, PeerTable
from speaker.steering.avoidance.nodes.reboot_stages import Stage
from speaker.steering.avoidance.nodes.reboots import Reboots
from tests.support.builders_speaker import a_world
from tests.unit.speaker.peers import a_table, join

WORLD = a_world("1 2 3 4 me", me="me")


def with_cluster(**fields):
    return replace(WORLD, cluster=replace(WORLD.cluster, **fields))


def stages_at(now, reboots, peers, world=WORLD):
    reboots.step(world, peers, (), now)
    return reboots.stages


def after_leaving(*, pod_is_ready: bool) -> PeerTable:
    peers = a_table("1234", ready="1" if pod_is_ready else "")
    for event in (PeerEvent.LEFT, PeerEvent.WATCH_BEGAN, PeerEvent.PROBE_ANSWERED):
        peers.handle("1", event, 0)
    return peers


def test_a_speaker_whose_exit_kubernetes_knows_of_is_no_sign_of_a_shutdown():
    assert stages_at(0, Reboots(), after_leaving(pod_is_ready=False)) == {}


@pytest.mark.parametrize("stage", [Stage.SPEAKER_STOPPED, Stage.SHUTTING_DOWN])
def test_a_host_that_stays_up_is_avoided_for_two_minutes(stage):
    peers = after_leaving(pod_is_ready=True)
    if stage is Stage.SHUTTING_DOWN:
        peers.shutdown_announced("1")
    reboots = Reboots()
    assert stages_at(0, reboots, peers) == {"1": stage}
    assert reboots.wake_at == 120
    assert stages_at(120, reboots, peers) == {}
    assert stages_at(121, reboots, peers) == {}


def test_the_next_speaker_ends_an_announced_shutdown():
    peers = after_leaving(pod_is_ready=True)
    peers.shutdown_announced("1")
    reboots = Reboots()
    assert stages_at(0, reboots, peers)
    join(peers, "1")
    assert stages_at(1, reboots, peers) == {}


def test_a_graceful_shutdown_counts_but_a_taint_for_removal_does_not():
    nodes = dict(WORLD.cluster.nodes)
    nodes["1"] = replace(nodes["1"], draining=True, shutting_down=True)
    nodes["2"] = replace(nodes["2"], draining=True)
    assert stages_at(0, Reboots(), a_table("1234"), with_cluster(nodes=nodes)) == {"1": Stage.SHUTTING_DOWN}


@pytest.mark.parametrize(("silent_s", "expected"), [(2, {}), (20, {"1": Stage.BOOTING})])
def test_a_host_that_returns_without_a_speaker_is_avoided_for_a_minute_unless_it_has_only_paused(silent_s, expected):
    peers = a_table("234", silent="1")
    reboots = Reboots()
    stages_at(0, reboots, peers)
    peers.handle("1", PeerEvent.PROBE_ANSWERED, silent_s)
    assert stages_at(silent_s, reboots, peers) == expected
    assert stages_at(silent_s + 60, reboots, peers) == {}


@pytest.mark.parametrize(
    ("state", "expected"), [(PreemptState.AFTER_BOOT, "1234"), (PreemptState.WAIVED, ""), (PreemptState.AFTER_DROPOUTS, "")]
)
def test_only_a_wait_after_a_boot_counts_and_the_latest_comes_first(state, expected):
    health = {node: NodeHealth(preempt_delay=PreemptDelay(state, place=place)) for place, node in enumerate("4321")}
    world = with_cluster(health=health)
    peers = a_table("1234")
    reboots = Reboots()
    stages_at(0, reboots, peers, world)
    assert reboots.latest_boots(world) == list(expected)
