"""What a switch with ARP inspection counts on the nodes' ports."""

import asyncio
from bisect import bisect_right
from collections import defaultdict

import pytest

from metallb_py.kernel.packets import arp
from tests.support.simulated_cluster.plan import FIRST
from tests.support.simulated_cluster.scripts.controls import run
from tests.support.simulated_cluster.scripts.segment import FIRST_IPS, Segment
from tests.support.simulated_cluster.sockets import ARP
from tests.support.simulated_cluster.story import Layout

LAYOUT = Layout(nodes=3, recommended=True, ips=())
PROBE_SENDER = bytes(4)
PEAKS = [(5, 13), (60, 120)]


class Ports:
    """Records each node's ARP frames, except for its replies, and when it announces each IP."""

    def __init__(self, controls):
        self.announced_at = defaultdict(list)
        self._sent_at = defaultdict(list)
        self._world = controls.world
        controls.cluster.switch.filters.append(self._inspect)
        controls.cluster.switch.on_arp_request.append(self._count)

    def _count(self, sender):
        self._sent_at[sender.name].append(self._world.now)

    def _inspect(self, sender, _network, frame):
        if frame[12:14] == ARP and frame[:6] == arp.BROADCAST:
            self._count(sender)
            self.announced_at[sender.name, arp.read(frame).sender_ip].append(self._world.now)
        return False

    def peak(self, node):
        """Return the most frames in any second."""
        times = self._sent_at[node]
        return max(bisect_right(times, at + 1) - index for index, at in enumerate(times))


async def a_segment(controls, ip_count):
    segment = Segment(controls, conflict_detection=True)
    await segment.start()
    return segment, Ports(controls), [FIRST_IPS[4] + number for number in range(ip_count)]


def create(segment, ips, on):
    for ip in ips:
        segment.expose(f"web-{ip.packed[-1]}", ip, on=on)


@pytest.mark.parametrize(("ip_count", "peak"), PEAKS)
def test_a_failover_on_a_doubtful_link_keeps_to_the_budget(ip_count, peak):
    async def script(controls):
        segment, ports, ips = await a_segment(controls, ip_count)
        create(segment, ips, on="n1 n2")
        controls.cluster.switch.set_loss(controls.node("n3"), sending=0.2, receiving=0.2)
        await controls.wait_for(lambda: controls.lines("reason=UnreliableLink", "n3"))
        await asyncio.sleep(10)
        moving = [ip for ip in ips if ("n2", ip.packed) not in ports.announced_at]
        controls.set_silent(controls.node("n1"), silent=True)
        await asyncio.sleep(20)

        rounds = [sorted(set(ports.announced_at["n2", ip.packed])) for ip in moving]
        firsts = [times[0] for times in rounds]
        assert max(firsts) - min(firsts) < 0.05
        assert max(times[1] - times[0] for times in rounds) < 1.2
        assert max(map(ports.peak, ("n1", "n2", "n3"))) <= peak

    run(LAYOUT, script)


@pytest.mark.parametrize(("ip_count", "peak"), PEAKS)
def test_new_services_a_conflict_and_a_lonely_boot_keep_to_the_budget(ip_count, peak):
    async def script(controls):
        segment, ports, ips = await a_segment(controls, ip_count)
        n1, n2, n3 = controls.nodes
        *free, taken = ips
        segment.foreign.append(taken)
        controls.set_silent(n3, silent=True)
        create(segment, ips, on="n1")
        await asyncio.sleep(4)
        assert all(("n1", ip.packed) in ports.announced_at for ip in free)

        # The new speaker on n1 reaches no other, so it probes all IPs. Then they return, and its link flaps.
        controls.set_silent(n2, silent=True)
        await controls.kill_speaker(n1)
        await controls.start_speaker(n1)
        ports.announced_at.clear()
        await asyncio.sleep(25)
        assert len(ports.announced_at["n1", PROBE_SENDER]) >= 3 * len(free)
        for ip in free:
            assert await segment.who_has(ip, after_s=0) == {"n1"}
        controls.set_silent(n2, silent=False)
        controls.set_silent(n3, silent=False)
        await controls.unplug(n1, 0.2, FIRST)
        await asyncio.sleep(20)

        assert not segment.violations
        assert max(map(ports.peak, ("n1", "n2", "n3"))) <= peak

    run(LAYOUT, script)
