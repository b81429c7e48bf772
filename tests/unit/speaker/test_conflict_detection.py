"""IP conflict detection in a speaker: from the stores to the probe frames and the annotation for the controller."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
from scapy.layers.l2 import ARP, Ether

from config import ip_conflicts
from lab.waiting import until
from tests.support.builders_speaker import MAC, OTHER_MAC, VIP, nodes
from tests.support.speaker.objects import endpoints, pool, service
from tests.support.wires import RecordingWire
from tests.unit.speaker.stage import ME, WEB, Stage

ANNOUNCED = [(1, "192.0.2.10"), (2, "192.0.2.10")]


class Harness:
    """The speaker of a stage, with separate sockets for its probes."""

    def __init__(self, stage: Stage) -> None:
        self.stage, self.wires, self.told = stage, stage.probe_wires, stage.annotations
        stage.sync()
        stage.put(pool("default", "192.0.2.0/24", generation=2, conflict_detection=True))

    async def begin(self) -> RecordingWire:
        """Give a Service its IP; return the socket on which the first probe was sent."""
        await self.stage.settled()
        self.stage.put(service("web", "192.0.2.10"), endpoints("b"))
        await until(lambda: "eth0" in self.wires.open and self.wires.open["eth0"].sent, "a question")
        return self.wires.open["eth0"]


@pytest.fixture
async def detector(stage: Stage) -> AsyncIterator[Harness]:
    yield Harness(stage)
    stage.conflicts.close()


def claim_from(mac: bytes) -> bytes:
    """The reply of the host that uses the IP."""
    there = mac.hex(":")
    return bytes(
        Ether(src=there, dst=MAC.hex(":")) / ARP(op=2, hwsrc=there, psrc="192.0.2.10", hwdst=MAC.hex(":"), pdst="0.0.0.0")
    )


async def test_announces_after_two_probes_and_closes_socket(stage: Stage) -> None:
    asking = Harness(stage)
    wire = await asking.begin()
    await until(lambda: stage.log.facts("address_announced"), "an announcement")
    assert stage.sent_frames()[:2] == ANNOUNCED
    assert [Ether(frame)[ARP].psrc for frame in wire.sent] == ["0.0.0.0"] * 2
    await until(lambda: wire.closed, "the socket closed")
    assert asking.told == {ip_conflicts.TAKEN_ADDRESSES: None}


async def test_conflict_is_reported_to_user_and_controller(detector: Harness) -> None:
    wire, stage = await detector.begin(), detector.stage
    wire.deliver(claim_from(OTHER_MAC))
    await until(lambda: detector.told[ip_conflicts.TAKEN_ADDRESSES], "what is told")
    await stage.settled()
    decision = stage.reconciler.report().plan.services[WEB]
    assert (decision.reason, decision.announcing, stage.sent_frames()) == ("ADDRESS_TAKEN", False, [])
    assert "02:00:00:00:00:aa has 192.0.2.10" in decision.detail
    due = stage.recorder.correlator.take()
    assert due is not None
    assert due.occurrence.reason == "AddressTaken"
    assert ip_conflicts.read(detector.told[ip_conflicts.TAKEN_ADDRESSES] or "") == {VIP}


async def test_speaker_replies_are_no_conflict(detector: Harness) -> None:
    wire, stage = await detector.begin(), detector.stage
    stage.macs[ME] = [OTHER_MAC]
    wire.deliver(claim_from(OTHER_MAC))
    wire.deliver(claim_from(MAC))
    await until(lambda: stage.log.facts("address_announced"), "an announcement")
    assert detector.told == {ip_conflicts.TAKEN_ADDRESSES: None}


async def test_a_switch_that_names_this_node_from_its_cache_is_no_conflict(detector: Harness) -> None:
    wire = await detector.begin()
    reply = claim_from(MAC)
    wire.deliver(reply[:6] + OTHER_MAC + reply[12:])
    await until(lambda: detector.stage.log.facts("address_announced"), "an announcement")
    assert detector.told == {ip_conflicts.TAKEN_ADDRESSES: None}


@pytest.mark.parametrize("cause", ["a speaker of MetalLB", "IPVS without strictARP"])
async def test_a_reply_that_may_be_a_nodes_is_only_logged(detector: Harness, cause: str) -> None:
    wire, stage = await detector.begin(), detector.stage
    if cause == "a speaker of MetalLB":
        stage.members = nodes("a c")
        stage.dirty.set()
    else:
        stage.kernels_reply = True
    wire.deliver(claim_from(OTHER_MAC))
    await until(lambda: stage.log.facts("address_announced"), "an announcement")
    assert stage.log.facts("address_may_be_taken") == [{"address": "192.0.2.10", "by": [OTHER_MAC.hex(":")]}]
    assert detector.told == {ip_conflicts.TAKEN_ADDRESSES: None}


async def test_missing_permission_disables_probes_and_warns_once(detector: Harness) -> None:
    stage = detector.stage
    stage.can_annotate = False
    await stage.settled()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    assert stage.sent_frames()[:2] == ANNOUNCED
    stage.can_annotate = True
    stage.put(service("web", "192.0.2.10", metadata={"labels": {"a": "b"}}), service("other"))
    await stage.settled()
    assert detector.wires.open == {}
    assert len(stage.log.facts("network_not_asked_first")) == 1


async def test_no_warning_before_first_state_write(stage: Stage) -> None:
    Harness(stage)
    stage.can_annotate = False
    stage.put(service("web", "192.0.2.10"), endpoints("b"))  # Before the first sync.
    await stage.settled()
    assert stage.log.facts("address_announced")
    assert not stage.log.facts("network_not_asked_first")


def test_annotation_round_trip_skips_invalid_entries() -> None:
    text = ip_conflicts.write({VIP: OTHER_MAC})
    assert text == "192.0.2.10=02:00:00:00:00:aa"
    assert ip_conflicts.read(f"{text},rubbish,,=") == {VIP}
    assert ip_conflicts.read("") == frozenset()
    assert len(ip_conflicts.read(ip_conflicts.write({VIP + n: OTHER_MAC for n in range(3000)}))) == ip_conflicts.MAX_ADDRESSES
