"""The speaker's reconcile loop, from stores to frames."""

from __future__ import annotations

import asyncio
from ipaddress import ip_address, ip_network
from typing import Any

import msgspec
import pytest
from scapy.layers.l2 import ARP, Ether

from config.model import EXCLUDE_LABEL, NodeName, ServiceKey
from lab.waiting import until
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import L2_ADVERTISEMENTS
from speaker.decide.backlog import SERVICES_PER_BATCH
from speaker.decide.election import elect
from speaker.decide.plan import decide
from speaker.decide.reason import Reason
from speaker.gossip.sticky import SETTLED_S, StickyTable
from speaker.gossip_decoder import decode
from speaker.layer2 import arp_budget, defense
from speaker.layer2.responder import state_machine
from speaker.layer2.responder.state_machine import Claimed
from tests.support.builders_speaker import ETH0, OTHER_MAC, VIP, a_link, nodes
from tests.support.speaker.objects import Unreadable, advertisement, endpoints, node, pool, service
from tests.support.status_documents import as_document
from tests.unit.speaker.stage import ME, WEB, Stage


async def test_waits_for_cache_sync(stage: Stage) -> None:
    stage.links = None
    stage.dirty.set()
    await stage.settled()
    assert stage.log.facts("waiting_for_lists") == [
        {"kinds": ["services", "slices", "nodes", "namespaces", "pools", "advertisements", "links"]}
    ]
    assert not stage.reconciler.caches_synced.is_set()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    stage.links = (a_link(),)
    stage.sync()
    await stage.settled()
    assert stage.reconciler.caches_synced.is_set()
    assert stage.sent_frames() == [(1, "192.0.2.10"), (2, "192.0.2.10")]


async def test_new_ip_is_announced_within_three_loop_turns(stage: Stage) -> None:
    stage.sync()
    stage.put(service("web"), endpoints("b"))
    await stage.settled()
    stage.put(service("web", "192.0.2.10"))
    for _ in range(3):
        await asyncio.sleep(0)
    assert stage.sent_frames() == [(1, "192.0.2.10"), (2, "192.0.2.10")]


async def test_announcement_has_log_metric_and_event(stage: Stage) -> None:
    stage.sync()
    stage.put(service("web", "192.0.2.10", metadata={"uid": "u-1"}), endpoints("b"))
    await stage.settled()
    (facts,) = stage.log.facts("address_announced")
    assert (facts["address"], facts["service"], facts["node"], facts["was"]) == ("192.0.2.10", WEB, "a", None)
    assert facts["reason"] == "WON_ELECTION"
    labels = {"service": WEB, "protocol": "layer2", "node": "a", "ip": "192.0.2.10"}
    assert stage.registry.get_sample_value("metallb_speaker_announced", labels) == 1
    assert len(stage.recorder.correlator) == 1


async def test_the_death_of_a_member_moves_its_addresses_here(stage: Stage) -> None:
    stage.members = nodes("a b")
    stage.sync()
    views = [service(f"s{index}", f"192.0.2.{index}") for index in range(8)]
    stage.put(*views, *(endpoints("b", name=f"s{index}-1", of=f"s{index}") for index in range(8)))
    await stage.settled()
    mine = set(stage.reconciler.report().plan.owned)
    assert 0 < len(mine) < 8
    stage.sent_frames()
    stage.members = nodes("a")
    stage.dirty.set()
    await stage.settled()
    moved = {address for opcode, address in stage.sent_frames() if opcode == 1}
    assert moved == {f"192.0.2.{index}" for index in range(8)} - mine, "only what moved is announced"
    assert {facts["was"] for facts in stage.log.facts("address_announced") if facts["address"] in moved} == {"b"}


async def test_deleted_service_is_withdrawn(stage: Stage) -> None:
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    stage.delete(stage.stores.services, "default/web")
    await stage.settled()
    (facts,) = stage.log.facts("address_withdrawn")
    assert facts["reason"] == "SERVICE_DELETED"
    assert stage.wires.open["eth0"].targets == ()
    labels = {"service": WEB, "protocol": "layer2", "node": "a", "ip": "192.0.2.10"}
    assert stage.registry.get_sample_value("metallb_speaker_announced", labels) is None


async def test_a_new_address_replaces_the_old_one(stage: Stage) -> None:
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    stage.put(service("web", "192.0.2.11"))
    await stage.settled()
    assert stage.reconciler.report().plan.owned == {"192.0.2.11": ["eth0"]}
    assert stage.log.facts("address_withdrawn")[0]["address"] == "192.0.2.10"


async def test_deleting_own_node_withdraws_ips(stage: Stage) -> None:
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    stage.delete(stage.stores.nodes, "a")
    await stage.settled()
    assert stage.reconciler.report().plan.owned == {}
    assert "there is no Node a" in stage.log.facts("address_withdrawn")[0]["detail"]


async def test_announces_after_join_wait(stage: Stage) -> None:
    stage.join_wait = "nobody has been met yet"
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    assert stage.sent_frames() == []
    assert stage.reconciler.report().plan.services[WEB].reason == "WAITING_FOR_MEMBERS"
    assert not stage.reporter._complete
    stage.join_wait = ""
    stage.dirty.set()
    await stage.settled()
    assert stage.sent_frames() == [(1, "192.0.2.10"), (2, "192.0.2.10")]
    assert stage.reporter._complete


async def test_a_new_interface_joins_the_announcement(stage: Stage) -> None:
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    stage.links = (a_link(), a_link("eth1", 3))
    stage.dirty.set()
    await stage.settled()
    assert stage.wires.open["eth1"].said() == [(1, "192.0.2.10"), (2, "192.0.2.10")]
    assert stage.reconciler.report().plan.services[WEB].interfaces == ["eth0", "eth1"]


async def test_missing_interface_is_reported(stage: Stage) -> None:
    stage.links = (a_link(up=False),)
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    assert stage.log.facts("announce_failed") == [{"service": WEB, "detail": "eth0 is down"}]
    assert len(stage.recorder.correlator) == 1


async def test_interface_without_socket_is_unusable(stage: Stage) -> None:
    stage.wires.refuse.add("eth0")
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    decision = stage.reconciler.report().plan.services[WEB]
    assert (decision.announcing, decision.reason) == (False, "NO_USABLE_INTERFACE")
    assert "lacks the capability CAP_NET_RAW" in decision.detail
    stage.wires.refuse.clear()
    stage.links = (a_link(carrier=False),)
    stage.dirty.set()
    await stage.settled()
    assert stage.reconciler.report().plan.owned == {"192.0.2.10": ["eth0"]}


async def test_problems_of_the_configuration_are_logged_once(stage: Stage) -> None:
    stage.sync()
    stage.put(pool("torn", "nonsense"))
    await stage.settled()
    stage.put(pool("torn", "nonsense", 2))
    await stage.settled()
    assert len(stage.log.facts("failed to parse the configuration")) >= 1
    problems = [facts["problem"] for facts in stage.log.facts("failed to parse the configuration")]
    assert len(problems) == len(set(problems))
    assert stage.registry.get_sample_value("metallb_k8s_client_config_stale_bool") == 1
    stage.delete(stage.stores.pools, "metallb-system/torn")
    await stage.settled()
    assert stage.registry.get_sample_value("metallb_k8s_client_config_stale_bool") == 0


async def test_an_address_is_announced_while_its_pool_is_broken_and_withdrawn_when_it_is_deleted(stage: Stage) -> None:
    """The last valid version is known here: it stays in effect, and the broken one changes nothing."""
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    stage.sent_frames()
    stage.put(pool("default", "nonsense", 2))
    await stage.settled()
    assert stage.registry.get_sample_value("metallb_k8s_client_config_stale_bool") == 1
    assert stage.reconciler.report().plan.owned == {"192.0.2.10": ["eth0"]}
    assert stage.sent_frames() == [], "nothing has moved, so nothing is announced again"
    stage.delete(stage.stores.pools, "metallb-system/default")
    await stage.settled()
    assert stage.reconciler.report().plan.owned == {}
    assert stage.log.facts("address_withdrawn")[0]["reason"] == "ADDRESS_IN_NO_POOL"


async def test_startup_with_invalid_pool_announces_only_its_ips(stage: Stage) -> None:
    """No valid version is known: the Service that names the pool keeps its address, whatever it is, until the pool goes."""
    stage.put(pool("torn", "nonsense"))
    given = {"annotations": {"metallb.io/ip-allocated-from-pool": "torn"}}
    stage.put(service("web", "198.51.100.7", metadata=given), endpoints("b"))
    stage.put(service("alien", "198.51.100.8"), endpoints("b", name="alien-1", of="alien"))
    stage.sync()
    await stage.settled()
    assert stage.reconciler.report().plan.owned == {"198.51.100.7": ["eth0"]}
    assert stage.reconciler.report().plan.services["default/alien"].reason == "ADDRESS_IN_NO_POOL"
    stage.put(pool("torn", "198.51.100.0/24", 2))
    await stage.settled()
    assert stage.reconciler.report().plan.owned == {"198.51.100.7": ["eth0"], "198.51.100.8": ["eth0"]}
    stage.delete(stage.stores.pools, "metallb-system/torn")
    await stage.settled()
    assert stage.reconciler.report().plan.owned == {}


async def test_a_turn_of_the_loop_decides_a_bounded_number_of_services(stage: Stage) -> None:
    stage.sync()
    await stage.settled()
    many = 3 * SERVICES_PER_BATCH
    stage.put(*(service(f"s{index}", f"192.0.2.{index}") for index in range(many)))
    counts = []
    while len(stage.reconciler.plan.decisions) < many:
        before = len(stage.reconciler.plan.decisions)
        await asyncio.sleep(0)
        counts.append(len(stage.reconciler.plan.decisions) - before)
    assert max(counts) <= SERVICES_PER_BATCH


async def test_the_incremental_plan_equals_a_full_one(stage: Stage) -> None:
    stage.members = nodes("a b")
    stage.sync()
    stage.put(
        service("web", "192.0.2.10"), service("dns", "192.0.2.11", spec={"externalTrafficPolicy": "Local"}), endpoints("b")
    )
    await stage.settled()
    stage.members = nodes("a")
    stage.put(endpoints("a", name="dns-1", of="dns"), node("b", {EXCLUDE_LABEL: "true"}))
    await stage.settled()
    world = stage.reconciler._observer.world
    assert dict(stage.reconciler.plan.decisions) == {key: decide(one, world) for key, one in world.services.items()}


async def test_the_status_shows_nodes_links_and_decisions(stage: Stage) -> None:
    stage.members = nodes("a")
    stage.sync()
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    await stage.settled()
    report = as_document(stage.reconciler.report())
    assert report["world"]["nodes"] == {
        "a": {"candidate": True, "detail": ""},
        "b": {"candidate": False, "detail": "b is not a memberlist member"},
    }
    assert report["world"]["links"][0]["usable"] is True
    assert report["plan"]["services"][WEB] == {
        "addresses": ["192.0.2.10"],
        "own_faults": "",
        "ranking_text": "a is first of a for 192.0.2.10",
        "sticky": False,
        "without_interface": {},
        "announcing": True,
        "interfaces": ["eth0"],
        "winner": "a",
        "ranking": ["a"],
        "reason": "WON_ELECTION",
        "sentence": "this node won the election",
        "detail": "a is first of a for 192.0.2.10",
    }


# Planned moves


def address_of(winner: str) -> str:
    """An IP that the given node, a or b, wins."""
    hosts = map(str, ip_network("192.0.2.0/24").hosts())
    return next(one for one in hosts if elect(ip_address(one), [ME, NodeName("b")], {})[0] == winner)


async def a_moving_address(stage: Stage) -> str:
    """An IP that a announces and b has just won."""
    address = address_of("b")
    stage.put(service("web", address), endpoints("b"))
    stage.sync()
    await stage.settled()
    assert stage.sent_frames() == [(1, address), (2, address)]
    stage.members = nodes("a b")
    stage.dirty.set()
    await stage.settled()
    return address


def claim(address: str) -> bytes:
    ethernet = Ether(src=OTHER_MAC.hex(":"), dst="ff:ff:ff:ff:ff:ff", type=0x0806)
    return bytes(ethernet / ARP(op=2, hwsrc=OTHER_MAC.hex(":"), psrc=address, pdst=address))


def asked(address: str) -> bytes:
    ethernet = Ether(src="02:00:00:00:00:cc", dst="ff:ff:ff:ff:ff:ff", type=0x0806)
    return bytes(ethernet / ARP(op=1, hwsrc="02:00:00:00:00:cc", psrc="192.0.2.254", pdst=address))


async def test_planned_move_replies_until_successor_announces(stage: Stage) -> None:
    address = await a_moving_address(stage)
    decision = stage.reconciler.plan.decisions[WEB]
    assert (decision.announce, decision.winner) == (None, "b")
    assert stage.reconciler.report().plan.handover == {address: "b"}
    wire = stage.wires.open["eth0"]
    wire.deliver(asked(address))
    await until(lambda: wire.sent, "an answer")
    assert stage.sent_frames() == [(2, address)]
    wire.deliver(claim(address))
    await until(lambda: not stage.ownership.owned(), "silence")
    (facts,) = stage.log.facts("address_handed_over")
    assert (facts["address"], facts["to"], facts["cause"]) == (address, "b", "successorHeard")
    wire.deliver(asked(address))
    await stage.settled()
    assert stage.sent_frames() == []


async def test_cancelled_planned_move_reannounces(stage: Stage) -> None:
    address = await a_moving_address(stage)
    stage.members = nodes("a")
    stage.dirty.set()
    await until(lambda: not stage.reconciler.report().plan.handover, "it is ours again")
    assert stage.ownership.owned() == {ip_address(address): {"eth0"}}
    assert stage.sent_frames() == [(1, address), (2, address)]


async def test_service_deletion_during_planned_move_withdraws_at_once(stage: Stage) -> None:
    await a_moving_address(stage)
    stage.delete(stage.stores.services, WEB)
    await until(lambda: not stage.ownership.owned(), "silence")
    assert stage.reconciler.report().plan.handover == {}


async def test_ip_without_successor_is_withdrawn_at_once(stage: Stage) -> None:
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    stage.sync()
    await stage.settled()
    stage.put(endpoints())
    await until(lambda: not stage.ownership.owned(), "silence")


async def test_shutdown_hands_over_and_stops_deciding(stage: Stage) -> None:
    stage.members = nodes("a b")
    moved = address_of("a")
    stage.put(service("web", moved), endpoints("b"))
    stage.sync()
    await stage.settled()
    stage.sent_frames()
    leaving = asyncio.create_task(stage.reconciler.move_all_away())
    await until(lambda: stage.reconciler.report().plan.handover == {moved: "b"}, "the planned move")
    stage.members = nodes("a")
    stage.dirty.set()
    wire = stage.wires.open["eth0"]
    wire.deliver(asked(moved))
    await until(lambda: wire.sent, "an answer")
    assert not leaving.done()
    wire.deliver(claim(moved))
    await leaving
    assert stage.ownership.owned() == {}


async def test_shutdown_without_successor_does_not_wait(stage: Stage) -> None:
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    stage.sync()
    await stage.settled()
    await stage.reconciler.move_all_away()
    assert stage.ownership.owned() == {ip_address("192.0.2.10"): {"eth0"}}, "answered until the engine is closed"


async def test_isolation_keeps_ips_and_delays_takeover(stage: Stage) -> None:
    ours, theirs = address_of("a"), address_of("b")
    stage.members = nodes("a b")
    stage.put(service("web", ours), service("other", theirs), endpoints("b"), endpoints("b", name="other-1", of="other"))
    stage.sync()
    await stage.settled()
    assert set(stage.ownership.owned()) == {ip_address(ours)}
    stage.members, stage.isolation = nodes("a"), "cut off"
    stage.dirty.set()
    await stage.settled()
    assert set(stage.ownership.owned()) == {ip_address(ours)}
    decision = stage.reconciler.plan.decisions[ServiceKey("default/other")]
    assert (decision.reason, decision.detail, decision.winner) == (Reason.ISOLATED, "cut off", "a")
    assert stage.registry.get_sample_value("metallb_speaker_isolated_bool") == 1
    stage.isolation = ""
    stage.dirty.set()
    await until(lambda: set(stage.ownership.owned()) == {ip_address(ours), ip_address(theirs)}, "the takeover")


async def test_after_an_outage_an_ip_outlasts_its_ready_endpoints_for_a_while(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("speaker.admission.runner.OUTAGE_GRACE_S", 0.01)
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    stage.sync()
    await stage.settled()
    stage.isolation = "cut off"
    stage.put(endpoints("b", conditions={"ready": False}))
    await stage.settled()
    assert set(stage.ownership.owned()) == {VIP}
    stage.isolation = ""
    stage.dirty.set()
    await until(lambda: not stage.ownership.owned(), "the withdrawal")
    assert stage.reconciler.plan.decisions[WEB].reason is Reason.NO_READY_ENDPOINT


# Claims of others


async def test_foreign_claim_is_defended_and_reported(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(defense, "FOREIGN_AFTER_S", 0.01)
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    stage.sync()
    await stage.settled()
    stage.sent_frames()
    stage.ownership.on_claim(Claimed(ETH0, VIP, OTHER_MAC))
    await until(lambda: "address_claimed_by_stranger" in stage.log.events(), "the report")
    (facts,) = stage.log.facts("address_claimed_by_stranger")
    assert (facts["address"], facts["mac"], facts["interface"]) == (str(VIP), OTHER_MAC.hex(":"), "eth0")
    assert stage.registry.get_sample_value("metallb_layer2_foreign_claims", {"ip": str(VIP)}) == 1
    (shown,) = as_document(stage.reconciler.report().plan.conflicts[str(VIP)])
    assert (shown["mac"], shown["speaker"], shown["count"], shown["foreign"]) == (OTHER_MAC.hex(":"), None, 1, True)


async def test_early_claim_by_successor_is_not_defended(stage: Stage) -> None:
    address = address_of("b")
    stage.put(service("web", address), endpoints("b"))
    stage.sync()
    await stage.settled()
    stage.ownership.on_claim(Claimed(ETH0, ip_address(address), OTHER_MAC))
    stage.members = nodes("a b")
    stage.dirty.set()
    await until(lambda: not stage.ownership.owned(), "silence")
    assert stage.log.facts("address_handed_over")[0]["cause"] == "successorHeard"
    assert stage.ownership.defense.wake_at() is None
    assert stage.reconciler.report().plan.conflicts == {}


async def test_concurrent_claim_does_not_prevent_defense(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_machine, "ANNOUNCE_GAP_S", 0.01)
    monkeypatch.setattr(arp_budget, "WINDOW_S", 0.009)
    monkeypatch.setattr(defense, "SETTLE_S", 1e-9)
    stage.put(service("web", "192.0.2.10"), service("dns", "192.0.2.11"), endpoints("b"), endpoints("b", name="d", of="dns"))
    stage.sync()
    await stage.settled()
    wire = stage.wires.open["eth0"]
    await until(lambda: len(wire.sent) >= 20, "all five rounds of both")
    stage.sent_frames()
    for last in (10, 11):
        stage.ownership.on_claim(Claimed(ETH0, ip_address(f"192.0.2.{last}"), OTHER_MAC))
    assert stage.sent_frames() == [(1, "192.0.2.10"), (2, "192.0.2.10")]


async def test_speaker_claim_raises_no_alert(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(defense, "SPEAKER_REPORT_AFTER_S", 0.0)
    stage.macs[NodeName("b")] = [OTHER_MAC]
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    stage.sync()
    await stage.settled()
    for _ in range(2):
        stage.ownership.on_claim(Claimed(ETH0, VIP, OTHER_MAC))
    await until(lambda: "address_claimed_by_speaker" in stage.log.events(), "the report")
    assert stage.log.facts("address_claimed_by_speaker")[0]["node"] == "b"
    assert "address_claimed_by_stranger" not in stage.log.events()


async def test_healed_partition_reannounces(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_machine, "ANNOUNCE_GAP_S", 0.01)
    monkeypatch.setattr(arp_budget, "WINDOW_S", 0.009)
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    stage.sync()
    await stage.settled()
    wire = stage.wires.open["eth0"]
    await until(lambda: len(wire.sent) >= 10, "all five rounds")
    stage.sent_frames()
    stage.healed_partitions += 1
    stage.dirty.set()
    await until(lambda: len(wire.sent) >= 10, "five more rounds")
    assert stage.sent_frames() == [(1, "192.0.2.10"), (2, "192.0.2.10")] * 5


async def test_a_takeover_is_measured_by_phase(stage: Stage) -> None:
    theirs = address_of("b")
    stage.members = nodes("a b")
    stage.put(service("web", theirs), endpoints("b"))
    stage.sync()
    await stage.settled()
    stage.members = nodes("a")
    stage.died[NodeName("b")] = asyncio.get_running_loop().time()
    stage.dirty.set()
    await until(stage.ownership.owned, "the takeover")
    for phase in ("decide", "announce"):
        assert stage.registry.get_sample_value("metallb_speaker_failover_seconds_count", {"phase": phase}) == 1
    assert stage.registry.get_sample_value("metallb_speaker_failover_seconds_count", {"phase": "detect"}) == 0


async def test_new_ip_or_planned_move_is_no_failover(stage: Stage) -> None:
    stage.put(service("web", "192.0.2.10"), endpoints("b"))
    stage.sync()
    await until(stage.ownership.owned, "the announcement")
    assert stage.registry.get_sample_value("metallb_speaker_failover_seconds_count", {"phase": "announce"}) == 0


def a_sticky_advertisement(**spec: Any) -> RawObject:
    document = advertisement("all").document
    annotated = {**document["metadata"], "annotations": {"lb.metallb-py.io/election": "sticky"}, "generation": 2}
    return L2_ADVERTISEMENTS.from_mapping({**document, "metadata": annotated, "spec": spec})


async def test_sticky_ip_is_published_and_yields_to_new_announcer(stage: Stage) -> None:
    address = next(ip for last in range(99) if elect(ip := ip_address(f"192.0.2.{last}"), nodes("a b"), {})[0] == "b")
    stage.sync()
    stage.put(a_sticky_advertisement(), service("web", str(address)), endpoints("a"))
    await stage.settled()
    b = StickyTable(NodeName("b"))
    for message in stage.told:
        b.learn(decode(message))
    assert b.announcers == {address: "a"}
    stage.members = nodes("a b")
    stage.dirty.set()
    await stage.settled()
    assert stage.reconciler.plan.decisions[WEB].winner == "a"
    for message in b.take([address]):
        assert stage.sticky_table.learn(decode(message))
    stage.dirty.set()
    await stage.settled()
    assert stage.reconciler.plan.decisions[WEB].winner == "b"


async def test_preferred_node_takes_sticky_ip_after_delay(stage: Stage) -> None:
    for message in StickyTable(NodeName("b")).take([VIP]):
        stage.sticky_table.learn(decode(message))
    stage.sticky_table.prefer(VIP, asyncio.get_running_loop().time() - SETTLED_S, me=True)
    stage.members = nodes("a b")
    stage.sync()
    here = {"weight": 1, "preference": {"matchLabels": {"kubernetes.io/hostname": "a"}}}
    stage.put(node("a", labels={"kubernetes.io/hostname": "a"}), a_sticky_advertisement(preferredNodeSelectors=[here]))
    stage.put(service("web", str(VIP)), endpoints("a"))
    await until(lambda: stage.sticky_table.announcers == {VIP: "a"}, "the address was taken")
    await stage.settled()
    assert stage.reconciler.plan.decisions[WEB].announce is not None


async def test_decision_error_is_isolated(stage: Stage) -> None:
    stage.sync()
    stage.put(service("web", "192.0.2.10"), service("dns", "192.0.2.11"), endpoints("b"), endpoints("b", name="d", of="dns"))
    await stage.settled()
    selecting = advertisement("all")
    selecting.document["spec"]["serviceSelectors"] = [{"matchLabels": {"a": "b"}}]
    metadata = msgspec.structs.replace(service().metadata, labels=Unreadable(a="b"))
    stage.stores.services.put(msgspec.structs.replace(service("web", "192.0.2.10"), metadata=metadata), id)
    stage.put(msgspec.structs.replace(selecting, metadata=msgspec.structs.replace(selecting.metadata, generation=2)))
    stage.put(service("dns", "192.0.2.12", metadata={"labels": {"a": "b"}}))
    await stage.settled()
    report = as_document(stage.reconciler.report())
    assert report["plan"]["owned"] == {"192.0.2.10": ["eth0"], "192.0.2.12": ["eth0"]}
    assert [one["object"] for one in report["failures"]["objects"]] == ["Service default/web"]
    assert len(stage.log.facts("object_failed")) == 1
