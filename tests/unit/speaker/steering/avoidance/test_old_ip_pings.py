"""The pings that end the redirect of an old Pod IP."""

import asyncio
from contextlib import asynccontextmanager
from ipaddress import ip_address

from metallb_py.kube import objects
from metallb_py.kube.error_isolation import Failures
from speaker.decide.peer_table import PeerTable
from speaker.inputs.observe import Observer
from speaker.inputs.stores import Stores, node_fingerprint
from speaker.steering.avoidance.ending.old_ip_pings import PINGS_MAX, READ_S, READS_PER_PING, OldIpPings
from speaker.steering.avoidance.ending.pod_bridges import PodBridges
from tests.support.speaker.objects import view
from tests.support.wires import Lines
from tests.unit.speaker.peers import join

POD_CIDRS = {"c": "10.0.3.0/24", "d": "10.0.4.0/24"}
BRIDGE_OF_C = ip_address("10.0.3.1")


class Ping:
    def __init__(self, *, is_answered):
        self._is_answered = is_answered

    def answered(self):
        return self._is_answered

    def close(self):
        pass


@asynccontextmanager
async def running_pings():
    """Yield the pings, and the Pod IPs that they have tried. No Pod answers, and only c has a bridge."""
    stores = Stores()
    for name, cidr in POD_CIDRS.items():
        stores.nodes.put(view(objects.Node, metadata={"name": name}, spec={"podCIDR": cidr}), node_fingerprint)
    observer = Observer(stores, "a", lb_class="", honour_exclude_label=True, excluded=None, failures=Failures(Lines()))
    bridges = PodBridges(lambda address: Ping(is_answered=address == BRIDGE_OF_C), observer)
    peers = PeerTable("a")
    join(peers, "b", "c", "d")
    pinged = set()

    def ping(address):
        pinged.add(address)
        return Ping(is_answered=False)

    pings = OldIpPings(ping, peers, lambda: None, bridges)
    running = asyncio.create_task(pings.run())
    try:
        yield pings, pinged
    finally:
        running.cancel()


async def test_an_ip_beyond_the_limit_of_pings_counts_as_in_use():
    """Nobody would notice when another Pod gets it, so its redirect must end."""
    addresses = [ip_address("10.0.3.2") + number for number in range(PINGS_MAX // 4 + 5)]
    async with running_pings() as (pings, pinged):
        pings.follow(dict.fromkeys(addresses, "c"), set(map(str, addresses)))
        await asyncio.sleep(2 * READS_PER_PING * READ_S)
    assert len(pinged) == PINGS_MAX // 4
    assert pings.in_use == set(addresses) - pinged


async def test_the_ips_of_a_second_booted_node_do_not_wait_for_the_end_of_a_round():
    on_c = ip_address("10.0.3.7")
    on_d = ip_address("10.0.4.7")
    async with running_pings() as (pings, pinged):
        pings.follow({on_c: "c"}, {str(on_c)})
        await asyncio.sleep(READ_S / 2)
        pings.follow({on_c: "c", on_d: "d"}, {str(on_c), str(on_d)})
        await asyncio.sleep(READS_PER_PING * READ_S)
    assert pinged == {on_c}
    assert pings.abandoned == {on_d}
