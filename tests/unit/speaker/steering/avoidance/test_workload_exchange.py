"""How long many speakers take to learn a cluster's workloads from each other, and how many Pods they read for that."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from metallb_py.kube.errors import Forbidden
from speaker.decide.failover_scope import Scope
from speaker.gossip.messages import SamplesAnswer
from speaker.gossip_decoder import decode
from speaker.health.reports.report import HealthReport
from speaker.steering.avoidance.replaceable.workload_exchange import WorkloadExchange
from speaker.steering.avoidance.replaceable.workload_reader import (
    LEADER_REQUESTS_PER_SECOND,
    REQUESTS_PER_SECOND,
    WorkloadReader,
)
from speaker.steering.avoidance.replaceable.workload_samples import Nature
from speaker.steering.avoidance.replaceable.workloads import Workloads
from tests.support import virtual_time
from tests.support.builders_speaker import a_world
from tests.unit.speaker.ingress_site import REPLICA, STATEFUL, Site

NODES = 500
SPEAKERS = [f"n{number:02}" for number in range(12)]
WORKLOADS = 60
"""At its own rate, a speaker needs ten minutes for them."""
LATENCY_S = 0.001


class Speakers:
    """The readers of many speakers, with a network and an API server between them. The Pods named `other` have state."""

    def __init__(self):
        self.site = Site()
        for number in range(WORKLOADS - 2):
            self.site.put(f"database-{number}", "other-2 other-3")
        self.world = a_world(" ".join(map(str, range(NODES))), me="1")
        self.running = {}
        self.reports = {}
        self.read_at = []
        self.recipients = []
        self.is_partitioned = False
        self.is_forbidden = False

    def start(self, name, *, shares=True):
        if name in self.running:
            self.running[name].task.cancel()
        workloads = Workloads(self.site, Scope.ALL)
        observer = SimpleNamespace(failures=self.site.failures, world=self.world)
        membership = SimpleNamespace(joined=asyncio.Event(), peers=SimpleNamespace(members=set()), send_to_node=self._send)
        membership.joined.set()
        self.reports[name] = HealthReport()

        def update(**fields):
            self.reports[name] = HealthReport(**fields)

        health = SimpleNamespace(me=name, membership=membership, reports=self.reports, update=update)
        exchange = WorkloadExchange(health, workloads, lambda: len(self.running)) if shares else None
        reader = WorkloadReader(self, observer, workloads, lambda _: None, exchange)
        if exchange is not None:
            exchange.listeners.append(reader.samples_adopted)
        reader.services_changed(self.site.services.keys())
        task = asyncio.create_task(reader.run())
        self.running[name] = SimpleNamespace(workloads=workloads, membership=membership, exchange=exchange, task=task)
        if not self.is_partitioned:
            for other, speaker in self.running.items():
                speaker.membership.peers.members = self.running.keys() - {other}

    async def call(self, request):
        self.read_at.append(asyncio.get_running_loop().time())
        await asyncio.sleep(LATENCY_S)
        if self.is_forbidden:
            raise Forbidden("no")
        return msgspec.json.encode(STATEFUL if "/other-" in request.path else REPLICA)

    def _send(self, node, payload, *, reliably):
        assert reliably
        self.recipients.append(node)
        self.deliver(node, payload)

    def deliver(self, node, payload):
        asyncio.get_running_loop().call_soon(self.running[node].exchange.receive, decode(payload))

    def knows_all(self, name):
        workloads = self.running[name].workloads
        last = workloads.samples.find_in_any([f"default/database-{WORKLOADS - 3}"], "other-3").nature
        web = workloads.samples.find_in_any(["default/web"], "web-3").nature
        return not workloads.unread and (last, web) == (Nature.IN_STATEFUL_SET, Nature.STATELESS)


def play(script):
    virtual_time.run(lambda: script(Speakers()))


def test_speakers_that_start_together_read_the_cluster_once():
    async def script(speakers):
        for name in SPEAKERS:
            speakers.start(name)
        await asyncio.sleep(6)
        assert all(map(speakers.knows_all, SPEAKERS))
        assert len(speakers.read_at) <= WORKLOADS + len(SPEAKERS)

    play(script)


@pytest.mark.parametrize("order", [SPEAKERS, SPEAKERS[::-1]], ids=["leader first", "leader last"])
def test_an_upgrade_reads_the_cluster_once_and_the_next_rollout_not_at_all(order):
    async def script(speakers):
        for name in SPEAKERS:
            speakers.start(name, shares=False)
        for cluster_reads in (1, 0):
            before = len(speakers.read_at)
            for name in order:
                speakers.start(name)
                await asyncio.sleep(3)
                assert speakers.knows_all(name)
            own_rate_reads = 4 * len(SPEAKERS) if cluster_reads else len(SPEAKERS)
            assert len(speakers.read_at) - before <= cluster_reads * WORKLOADS + own_rate_reads

    play(script)


def test_an_older_speaker_is_never_asked():
    async def script(speakers):
        speakers.start("n00", shares=False)
        speakers.start("n01")
        await asyncio.sleep(3)
        assert speakers.knows_all("n01")
        assert not speakers.recipients

    play(script)


def test_speakers_that_cannot_reach_each_other_share_the_leaders_rate_limit():
    async def script(speakers):
        speakers.is_partitioned = True
        for name in SPEAKERS:
            speakers.start(name)
        await asyncio.sleep(10)
        assert all(map(speakers.knows_all, SPEAKERS))
        in_third_second = [at for at in speakers.read_at if 2 <= at < 3]
        assert len(in_third_second) <= LEADER_REQUESTS_PER_SECOND + REQUESTS_PER_SECOND

    play(script)


def test_without_the_permission_the_speakers_hardly_ask_each_other():
    async def script(speakers):
        speakers.is_forbidden = True
        speakers.start("n00")
        speakers.start("n01")
        await asyncio.sleep(65)
        assert len(speakers.recipients) <= 4
        assert len(speakers.running["n00"].workloads.unread) == WORKLOADS

    play(script)


def test_an_answer_counts_only_for_current_pods_and_known_natures():
    async def script(speakers):
        speakers.start("n00")
        await asyncio.sleep(0.1)
        stateless = ("STATELESS", True, True, "", False)
        samples = {
            "default/database-7": {"other-9": stateless},
            "default/database-8": {"other-2": ("OF_A_LATER_RELEASE", True, True, "", False)},
            "default/deleted": {"other-2": stateless},
        }
        speakers.deliver("n00", msgspec.json.encode(SamplesAnswer(samples)))
        await asyncio.sleep(0.1)
        assert speakers.running["n00"].workloads.samples.export(samples) == {}

    play(script)


def test_a_service_that_changes_keeps_its_place_in_the_queue():
    site = Site()
    workloads = site.table.workloads
    first = workloads.next_unread(site.world)
    site.put("ingress", "ingress-1 ingress-2", type="LoadBalancer")
    assert workloads.next_unread(site.world) == first
