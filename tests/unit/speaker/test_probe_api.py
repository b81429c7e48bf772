"""The speaker's responses to POST /ask."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from http import HTTPStatus
from ipaddress import ip_interface
from typing import Any

import pytest
from scapy.layers.l2 import ARP, Ether

from speaker.layer2.probe.arp_probe import ProbeSchedule
from speaker.layer2.probe.policy import BURST, MAX_TARGETS
from speaker.reporting import probe_api
from speaker.reporting.probe_api import ProbeApi
from tests.support import wires
from tests.support.builders_speaker import MAC, OTHER_MAC
from tests.support.speaker.objects import endpoints, service
from tests.support.wires import RecordingWire, Wires
from tests.unit.speaker.stage import Stage

SOON = ProbeSchedule(count=2, min_interval_s=0.01, max_interval_s=0.01, listen_s=0.1)
THEM = OTHER_MAC.hex(":")
HAS_IT = ARP(op=2, hwsrc=THEM, psrc="192.0.2.10", hwdst=MAC.hex(":"), pdst="0.0.0.0")


class ReplyingSocket(RecordingWire):
    """A socket with a host behind it that has the IP. It replies synchronously, so load does not affect the test."""

    def send(self, frame: bytes) -> None:
        super().send(frame)
        self.deliver(bytes(Ether(src=THEM, dst=MAC.hex(":")) / HAS_IT))


class ProbeHarness:
    """A speaker on a node with 192.0.2.1; another node announces the Service web."""

    def __init__(self, stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
        self.stage, self.wires = stage, Wires()
        monkeypatch.setattr(probe_api, "DIAGNOSTIC_SCHEDULE", SOON)
        stage.watch._addresses = {2: (ip_interface("192.0.2.1/24"),)}
        parts = stage.stores.services, stage.watch, stage.ownership
        self.api = ProbeApi(*parts, lambda: stage.reconciler.world, lambda: stage.speakers, stage.log, stage.budget, self.wires)

    async def post(self, *questions: tuple[str, int], status: HTTPStatus = HTTPStatus.OK) -> Any:
        body = {"questions": [{"address": address, "port": port} for address, port in questions]}
        found, answer = await self.api.handle(json.dumps(body).encode())
        assert found == status, answer
        return answer


@pytest.fixture
async def harness(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ProbeHarness]:
    stage.join_wait = "it only listens"
    stage.sync()
    stage.put(service("web", "192.0.2.10", spec={"ports": [{"port": 80}]}), endpoints("b"))
    await stage.settled()
    made = ProbeHarness(stage, monkeypatch)
    yield made
    made.api.close()


async def test_reply_includes_node_name(harness: ProbeHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    harness.stage.macs["b"] = [OTHER_MAC]  # type: ignore[index]  # The name of a node.
    monkeypatch.setattr(wires, "RecordingWire", ReplyingSocket)
    first, second, third = (await harness.post(("192.0.2.10", 0), ("192.0.2.10", 22), ("203.0.113.9", 80)))["answers"]
    assert [(one["mac"], one["node"]) for one in first["replies"]] == [(THEM, "b")]
    assert "has TCP port 22" in second["refusal"]
    assert "is not the IP of a Service" in third["refusal"]


async def test_an_ip_is_found_behind_a_filter_that_drops_other_arp_senders(harness: ProbeHarness, monkeypatch) -> None:
    class BehindFilter(ReplyingSocket):
        def send(self, frame: bytes) -> None:
            if Ether(frame)[ARP].psrc == "192.0.2.1":
                super().send(frame)

    monkeypatch.setattr(wires, "RecordingWire", BehindFilter)
    (answer,) = (await harness.post(("192.0.2.10", 0)))["answers"]
    assert [reply["mac"] for reply in answer["replies"]] == [THEM]


async def test_no_reply_differs_from_unusable_interface(harness: ProbeHarness) -> None:
    (answer,) = (await harness.post(("192.0.2.10", 80)))["answers"]
    assert (answer["replies"], answer["connection"]) == ([], None)
    harness.wires.refuse.add("eth0")
    (answer,) = (await harness.post(("192.0.2.10", 80)))["answers"]
    assert answer["refusal"].startswith("eth0 cannot be used: ")


@pytest.mark.parametrize(("wanted", "repeats", "tried"), [(12, 1, 12), (-1, 1, 1), (10**9, 1, 64), (64, 32, 2)])
async def test_the_number_of_connections_is_limited(harness: ProbeHarness, monkeypatch, wanted, repeats, tried) -> None:
    monkeypatch.setattr(wires, "RecordingWire", ReplyingSocket)
    monkeypatch.setattr("speaker.layer2.probe.tcp.TRIES", 1)
    body = {"questions": [{"address": "192.0.2.10", "port": 80, "connections": wanted}] * repeats}
    _, response = await harness.api.handle(json.dumps(body).encode())
    assert [answer["connection"]["counts"] for answer in response["answers"]] == [{"nothing": tried}] * repeats


async def test_probe_requests_are_limited(harness: ProbeHarness) -> None:
    many = [("203.0.113.9", 80)] * MAX_TARGETS
    for _ in range(BURST // MAX_TARGETS):
        await harness.post(*many)
    refused = await harness.post(*many, status=HTTPStatus.TOO_MANY_REQUESTS)
    assert "retry later" in refused["message"]
    assert "1 to 32" in (await harness.post(*many, many[0], status=HTTPStatus.BAD_REQUEST))["message"]
