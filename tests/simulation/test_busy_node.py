"""A new speaker needs many seconds to read a large conntrack table. The node that has served in its place goes on meanwhile."""

import asyncio

import pytest
from msgspec.structs import replace

from speaker.decide.time_limits import BUSY_WAIT_S
from speaker.steering.forwarding.machine.announcement_delays import MAX_DELAY_S
from tests.support.simulated_cluster.scripts.connections import Connections
from tests.support.simulated_cluster.scripts.controls import run, speaker_on
from tests.support.simulated_cluster.scripts.owners import Owners, layout_with_homes

STEP_S = 0.25
FAILOVER_S = 1.5


async def restart_busy_speaker(controls, read_s, *, connects=True):
    """Replace the speaker of n1. Return n1's IP, the record of its owners, and the connections from before and meanwhile."""
    owners = Owners(controls)
    await owners.settle(12)
    node = controls.node("n1")
    (ip,) = (ip for ip, home in owners.home.items() if home is node)
    clients = [Connections(controls), Connections(controls, protocol="udp")]
    for client in clients:
        client.connect()
    node.quirks.conntrack_dump_s = read_s
    await controls.delete_speaker(node)
    for client in clients if connects else ():
        client.connect()
    await controls.start_speaker(node)
    return ip, owners, clients


def replying(owners, ip):
    return [node for node in owners.answering(ip) if not speaker_on(node).layer2.admission.is_delayed(ip)]


@pytest.mark.parametrize(("read_s", "connects", "policy"), [(6, True, "Cluster"), (25, True, "Local"), (25, False, "Cluster")])
def test_a_restart_breaks_nothing_and_somebody_always_answers(read_s, connects, policy):
    async def script(controls):
        ip, owners, clients = await restart_busy_speaker(controls, read_s, connects=connects)
        for step in range(round((read_s + 8) / STEP_S)):
            await asyncio.sleep(STEP_S)
            assert replying(owners, ip)
            if step * STEP_S == read_s - 1:
                clients[0].connect()
        assert owners.answering(ip) == [controls.node("n1")]
        assert [client.reset for client in clients] == [[], []]

    layout = layout_with_homes(3, recommended=True)
    run(replace(layout, ips=tuple(replace(ip, policy=policy) for ip in layout.ips)), script)


def test_the_wait_ends_when_the_other_node_dies():
    async def script(controls):
        ip, owners, _ = await restart_busy_speaker(controls, 40)
        await asyncio.sleep(15)
        (other,) = replying(owners, ip)
        assert other is not controls.node("n1")
        controls.cluster.power_off(other)
        await asyncio.sleep(FAILOVER_S)
        assert replying(owners, ip) == [controls.node("n1")]

    run(layout_with_homes(3, recommended=True), script)


def test_the_wait_ends_if_conntrack_is_never_read():
    async def script(controls):
        ip, owners, clients = await restart_busy_speaker(controls, 1000, connects=False)
        for client in clients:
            client.stop_sending()
        await asyncio.sleep(BUSY_WAIT_S + 2 * MAX_DELAY_S)
        assert owners.answering(ip) == replying(owners, ip) == [controls.node("n1")]

    run(layout_with_homes(3, recommended=True), script)
