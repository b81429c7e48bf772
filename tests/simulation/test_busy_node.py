"""A new speaker needs many seconds to read a large conntrack table. Neither its IPs nor any connection wait for that."""

import asyncio

import pytest
from msgspec.structs import replace

from tests.support.simulated_cluster.scripts.connections import Connections
from tests.support.simulated_cluster.scripts.controls import run, speaker_on
from tests.support.simulated_cluster.scripts.owners import Owners, layout_with_homes

STEP_S = 0.25
RETURN_S = 5
"""The time within which a new speaker has its IP back."""


def replying(owners, ip):
    return [node for node in owners.answering(ip) if not speaker_on(node).layer2.admission.is_delayed(ip)]


@pytest.mark.parametrize(("read_s", "policy"), [(6, "Cluster"), (25, "Local"), (1000, "Cluster")])
def test_a_restart_breaks_nothing_and_somebody_always_answers(read_s, policy):
    async def script(controls):
        owners = Owners(controls)
        await owners.settle(12)
        node = controls.node("n1")
        (ip,) = (ip for ip, home in owners.home.items() if home is node)
        clients = [Connections(controls), Connections(controls, protocol="udp")]
        for client in clients:
            client.connect()
        node.quirks.conntrack_dump_s = read_s
        await controls.delete_speaker(node)
        assert owners.current[ip] is not node
        for client in clients:
            client.connect()
        await controls.start_speaker(node)

        for step in range(round(35 / STEP_S)):
            await asyncio.sleep(STEP_S)
            assert replying(owners, ip)
            if step * STEP_S >= RETURN_S:
                assert owners.answering(ip) == [node]
            clients[0].connect(1 if step % 8 == 0 else 0)
        for client in clients:
            assert (client.reset, client.unanswered, client.count_lost()) == ([], 0, 0)

    layout = layout_with_homes(3, recommended=True)
    run(replace(layout, ips=tuple(replace(ip, policy=policy) for ip in layout.ips)), script)
