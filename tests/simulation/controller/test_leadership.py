"""Whole controllers in virtual time: what an idle one asks of the API server, and who leads when replicas come and go."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest

from controller import run as controller
from controller import settings
from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.containers import CONTROLLER_FLAGS
from tests.support.simulated_cluster.control_plane import SERVICES
from tests.support.simulated_cluster.pods import SYSTEM
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.story import Layout
from tests.support.simulated_cluster.world import Process
from tests.support.virtual_time import Gate

PODS = f"/api/v1/namespaces/{SYSTEM}/pods"
SECRET = f"/api/v1/namespaces/{SYSTEM}/secrets/memberlist"
LEASE = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases/{controller.LEASE}"
SHORT_LEASE = "--lease-duration=4s"
UNTIL_REST_S = 100
WEBHOOK_REQUESTS = 60
"""At most, in an hour, for three long watches. The webhooks need a socket, so they are off here."""


class Site:
    """A cluster without speakers. It records each write of a Service by a controller that does not hold the Lease."""

    def __init__(self, stage):
        self.world = stage.world
        self.api = stage.cluster.api
        self.requests = Counter()
        self.trespasses = []
        self.processes = {}
        self._host = stage.cluster.switch.outsiders["cp"]
        self._stops = {}
        self._services = 0
        stage.cluster.controller.kill()
        stage.cluster.power_off(stage.cluster.nodes["n1"])
        stage.cluster.configure(plan.pool("layer2"))
        self.api.listeners.append(self._check_writer)

    def _check_writer(self, change):
        writer = Gate.of_context.get()
        if (
            change.path.startswith(SERVICES)
            and writer in self.processes.values()
            and writer.name != self.lease["holderIdentity"]
        ):
            self.trespasses.append((writer.name, change.path))

    @property
    def lease(self):
        return self.api.document(LEASE)["spec"]

    def start(self, name, *flags, in_pod=True):
        if in_pod:
            spec = {"serviceAccountName": "controller"}
            self.api.apply(PODS, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
        process = self.processes[name] = Process(self.world, name)
        self._stops[name] = asyncio.Event()
        client = self.api.client(process, self._host)
        send = client._session.request

        def counted(method, url, **options):
            kind = "leases" if "leases" in url.parts else url.name
            self.requests["WATCH" if "watch" in url.query else method, kind] += 1
            return send(method, url, **options)

        client._session.request = counted
        own_flags = [f"--namespace={SYSTEM}", f"--pod-name={name}", "--ml-secret-name=memberlist"]
        chosen = settings.settings([*CONTROLLER_FLAGS, *own_flags, *flags], {})
        process.spawn(controller.serve(chosen, client, self._stops[name]))

    async def start_and_rest(self, name, *flags):
        self.start(name, *flags)
        await asyncio.sleep(UNTIL_REST_S)
        assert await self.lease_requests_in(20) == 0

    async def stop(self, name):
        self.api.patch(f"{PODS}/{name}", {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
        self._stops[name].set()
        await asyncio.sleep(0.5)
        self.api.delete(f"{PODS}/{name}")

    async def lease_requests_in(self, seconds):
        self.requests.clear()
        await asyncio.sleep(seconds)
        return self.requests["GET", "leases"] + self.requests["PUT", "leases"]

    async def seconds_to_an_ip(self):
        """Create a Service, and delete it when it has its IP."""
        self._services += 1
        name = f"s{self._services}"
        spec = {"type": "LoadBalancer", "selector": {"app": "dns"}, "clusterIPs": ["10.96.0.9"], "ipFamilies": ["IPv4"]}
        spec["ports"] = [{"name": "http", "protocol": "TCP", "port": 80}]
        self.api.create(SERVICES, {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
        began = self.world.now
        with suppress(TimeoutError):
            async with asyncio.timeout(60):
                while b'"ingress"' not in self.api.get(f"{SERVICES}/{name}"):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
        self.api.delete(f"{SERVICES}/{name}")
        return self.world.now - began

    def losses(self):
        return [line.source for line in self.world.timeline if line.text.startswith("leadership_lost")]


def play(script):
    async def on_stage(stage):
        site = Site(stage)
        await script(site)
        assert site.trespasses == []

    assert not run_script(Layout(nodes=1, recommended=False, ips=(), web_on=()), on_stage, warm=False).findings


def test_a_lone_idle_controller_makes_at_most_600_requests_an_hour():
    async def script(site):
        await site.start_and_rest("a")
        site.requests.clear()
        await asyncio.sleep(3600)
        assert site.requests.total() + WEBHOOK_REQUESTS <= 600, site.requests
        writes = {request: count for request, count in site.requests.items() if request[0] not in {"GET", "WATCH"}}
        assert writes.keys() == {("PUT", "leases")}
        assert writes["PUT", "leases"] <= 12

    play(script)


def test_a_resting_leader_serves_at_once_and_in_the_same_term():
    async def script(site):
        await site.start_and_rest("a")
        acquired = site.lease["acquireTime"]
        assert await site.seconds_to_an_ip() < 0.3
        assert site.requests["PUT", "leases"] == 1
        assert site.lease["acquireTime"] == acquired
        assert site.losses() == []

    play(script)


@pytest.mark.parametrize(("successor", "limit_s"), [("a", 1), ("b", 16)], ids=["in the same Pod", "in a new Pod"])
def test_the_successor_of_a_crashed_resting_leader_waits_no_longer_than_the_lease(successor, limit_s):
    async def script(site):
        await site.start_and_rest("a")
        site.processes["a"].kill()
        site.start(successor)
        assert await site.seconds_to_an_ip() < limit_s

    play(script)


def test_a_rolling_update_hands_over_at_once():
    async def script(site):
        await site.start_and_rest("a")
        site.start("b")
        await asyncio.sleep(3)
        await site.stop("a")
        assert await site.seconds_to_an_ip() < 3
        assert site.lease["holderIdentity"] == "b"

    play(script)


@pytest.mark.parametrize(("flags", "takeover_s"), [((), 18), ((SHORT_LEASE,), 5)])
def test_a_leader_rests_only_while_there_is_one_replica(flags, takeover_s):
    async def script(site):
        await site.start_and_rest("a", *flags)
        site.start("b", *flags)
        await asyncio.sleep(UNTIL_REST_S)
        assert site.lease["holderIdentity"] == "a"
        await site.stop("b")
        await asyncio.sleep(10)
        assert await site.lease_requests_in(20) == 0
        site.start("c", *flags)
        await asyncio.sleep(20)
        assert site.losses() == []
        site.processes["a"].kill()
        assert await site.seconds_to_an_ip() < takeover_s

    play(script)


def test_a_resting_leader_that_an_unseen_controller_has_replaced_writes_nothing():
    async def script(site):
        await site.start_and_rest("a")
        site.start("b", in_pod=False)
        await asyncio.sleep(20)
        assert (site.lease["holderIdentity"], site.losses()) == ("b", [])
        site.processes["b"].kill()
        assert 15 < await site.seconds_to_an_ip() < 17
        assert site.losses() == ["a"]

    play(script)


def test_a_resting_leader_that_was_replaced_during_a_pause_writes_nothing():
    async def script(site):
        await site.start_and_rest("a")
        site.processes["a"].stop()
        site.start("b")
        assert await site.seconds_to_an_ip() < 16
        site.processes["b"].stop()
        site.processes["a"].resume()
        assert 14 < await site.seconds_to_an_ip() < 18
        assert site.losses() == ["a"]

    play(script)


@pytest.mark.parametrize(("outage_s", "losses"), [(60, []), (400, ["a"])])
def test_a_resting_leader_serves_after_an_outage_of_the_api_server(outage_s, losses):
    async def script(site):
        await site.start_and_rest("a")
        site.api.crash()
        await asyncio.sleep(outage_s)
        site.api.restart()
        assert await site.seconds_to_an_ip() < 6
        assert site.losses() == losses

    play(script)


def test_two_replicas_keep_their_leader_on_a_starved_api_server_and_take_over_fast_afterwards(monkeypatch):
    async def script(site):
        site.start("a", SHORT_LEASE)
        site.start("b", SHORT_LEASE)
        await asyncio.sleep(10)
        with monkeypatch.context() as patches:
            patches.setattr("tests.support.simulated_cluster.api.LATENCY_S", (0.1, 1.0))
            await asyncio.sleep(14 * 60)
        assert 1 <= len(site.losses()) <= 2
        await asyncio.sleep(310)
        site.processes[site.lease["holderIdentity"]].kill()
        assert await site.seconds_to_an_ip() < 5

    play(script)


def test_a_deleted_memberlist_secret_returns_within_35_s():
    async def script(site):
        await site.start_and_rest("a")
        site.api.delete(SECRET)
        await asyncio.sleep(5)
        assert SECRET not in site.api.objects
        await asyncio.sleep(30.5)
        assert SECRET in site.api.objects

    play(script)
