"""IP conflict detection in a speaker: from the stores to the probe frames and the annotation for the controller."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
from scapy.layers.l2 import ARP, Ether

from config import ip_conflicts
from config.rules import ASK_FIRST
from lab.waiting import until
from metallb_py.kube.resources import IP_ADDRESS_POOLS
from speaker.layer2.probe.arp_probe import ProbeSchedule, ProbeScheduler
from tests.support.builders_speaker import MAC, OTHER_MAC, VIP
from tests.support.speaker.objects import endpoints, pool, service
from tests.support.wires import RecordingWire
from tests.unit.speaker.stage import ME, WEB, Stage

SOON = ProbeSchedule(max_initial_delay_s=0, min_interval_s=0.01, max_interval_s=0.01, listen_s=0.05)
ANNOUNCED = [(1, "192.0.2.10"), (2, "192.0.2.10")]


class Harness:
    """The speaker of a stage, with separate sockets for its probes."""

    def __init__(self, stage: Stage, manner: ProbeSchedule) -> None:
        self.stage, self.wires, self.told = stage, stage.probe_wires, stage.annotations
        stage.conflicts._prober._scheduler = ProbeScheduler(manner, lambda: 0.5)
        stage.sync()
        document = pool("default", "192.0.2.0/24", generation=2).document
        document["metadata"]["annotations"] = {ASK_FIRST: "true"}
        stage.put(IP_ADDRESS_POOLS.from_mapping(document))

    async def begin(self) -> RecordingWire:
        """Give a Service its IP; return the socket on which the first probe was sent."""
        await self.stage.settled()
        self.stage.put(service("web", "192.0.2.10"), endpoints("b"))
        await until(lambda: "eth0" in self.wires.open and self.wires.open["eth0"].sent, "a question")
        return self.wires.open["eth0"]


@pytest.fixture
async def patient(stage: Stage) -> AsyncIterator[Harness]:
    """A detector that waits for replies longer than any test runs."""
    made = Harness(stage, ProbeSchedule(max_initial_delay_s=0, min_interval_s=999, max_interval_s=999))
    yield made
    stage.conflicts.close()


def claim_from(mac: bytes) -> bytes:
    """The reply of the host that uses the IP."""
    there = mac.hex(":")
    return bytes(
        Ether(src=there, dst=MAC.hex(":")) / ARP(op=2, hwsrc=there, psrc="192.0.2.10", hwdst=MAC.hex(":"), pdst="0.0.0.0")
    )


async def test_announces_after_three_probes_and_closes_socket(stage: Stage) -> None:
    asking = Harness(stage, SOON)
    wire = await asking.begin()
    await until(lambda: stage.log.facts("address_announced"), "an announcement")
    assert stage.sent_frames()[:2] == ANNOUNCED
    assert [Ether(frame)[ARP].psrc for frame in wire.sent] == ["0.0.0.0"] * 3
    await until(lambda: wire.closed, "the socket closed")
    assert asking.told == {ip_conflicts.TAKEN_ADDRESSES: None}


async def test_conflict_is_reported_to_user_and_controller(patient: Harness) -> None:
    wire, stage = await patient.begin(), patient.stage
    wire.deliver(claim_from(OTHER_MAC))
    await until(lambda: patient.told[ip_conflicts.TAKEN_ADDRESSES], "what is told")
    await stage.settled()
    decision = stage.reconciler.report().plan.services[WEB]
    assert (decision.reason, decision.announcing, stage.sent_frames()) == ("ADDRESS_TAKEN", False, [])
    assert "02:00:00:00:00:aa has 192.0.2.10" in decision.detail
    due = stage.recorder.correlator.take()
    assert due is not None
    assert due.occurrence.reason == "AddressTaken"
    assert ip_conflicts.read(patient.told[ip_conflicts.TAKEN_ADDRESSES] or "") == {VIP}


async def test_speaker_replies_are_no_conflict(patient: Harness) -> None:
    wire, stage = await patient.begin(), patient.stage
    stage.macs[ME] = [OTHER_MAC]
    wire.deliver(claim_from(OTHER_MAC))
    wire.deliver(claim_from(MAC))
    await until(lambda: not wire._incoming, "both read")
    await stage.settled()
    assert stage.reconciler.report().plan.services[WEB].reason == "ASKING_FIRST"
    assert patient.told == {ip_conflicts.TAKEN_ADDRESSES: None}


async def test_missing_permission_disables_probes_and_warns_once(patient: Harness) -> None:
    stage = patient.stage
    stage.can_annotate = False
    await stage.settled()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    assert stage.sent_frames()[:2] == ANNOUNCED
    stage.can_annotate = True
    stage.put(service("web", "192.0.2.10", metadata={"labels": {"a": "b"}}), service("other"))
    await stage.settled()
    assert patient.wires.open == {}
    assert len(stage.log.facts("network_not_asked_first")) == 1


async def test_no_warning_before_first_state_write(stage: Stage) -> None:
    Harness(stage, SOON)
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
