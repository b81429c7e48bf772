"""Speakers that join each other on loopback, with real memberlist agents and no API server."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from config.model import IPAddress, NodeName
from lab.waiting import until
from memberlist import effects
from memberlist.agent import Agent
from memberlist.config import lan
from memberlist.effects import Member
from memberlist.keyring import Keyring, metallb_key
from memberlist.messages import State
from metallb_py.bootstrap.flags import FlagError
from speaker.decide.peer_table import PeerEvent
from speaker.gossip.membership import Membership, agent_config
from speaker.gossip.own_address import OwnAddress
from speaker.gossip.speaker_info import encode
from speaker.gossip.sticky import StickyTable
from speaker.settings import MemberlistSettings
from speaker.subsystems.reactions import Reactions
from tests.support.builders_speaker import nodes
from tests.support.ports import free_port
from tests.support.status_documents import as_document
from tests.support.wires import Lines


def a_gossip(
    index: int, port: int, *, secret: bytes = b"geheim", overrides: bytes | None = None, wan: bool = False
) -> MemberlistSettings:
    address = ip_address(f"127.0.0.{index}")
    return MemberlistSettings(address, port, "app=metallb", secret, wan, overrides, fast_failover=True, traffic_steering=True)


class Node:
    """One speaker's membership; `others` is what the API server lists."""

    def __init__(self, name: str, index: int, port: int, *, secret: bytes = b"geheim") -> None:
        self.others: Mapping[IPAddress, NodeName] | None = None
        self.wake, self.dirty, self.complete = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.log = Lines()
        self.reads, self.api_error, self.api_answers = 0, "", asyncio.Event()
        self.api_answers.set()
        self.apart: list[tuple[NodeName, str]] = []
        self.address = ip_address(f"127.0.0.{index}")
        self.sticky_table = StickyTable(NodeName(name))
        self.member = Membership(
            NodeName(name),
            a_gossip(index, port, secret=secret),
            others=lambda: self.others,
            read_own_node=self.read_own_node,
            macs=lambda: frozenset({bytes([2, 0, 0, 0, 0, index])}),
            sticky_table=self.sticky_table,
            wake=self.wake,
            dirty=self.dirty,
            log=self.log,
            on_key_mismatch=lambda node, sentence: self.apart.append((node, sentence)),
        )
        self.on_event = Reactions(self.member).on_event

    async def read_own_node(self) -> str:
        self.reads += 1
        await self.api_answers.wait()
        return self.api_error

    def list_pods(self, **pods: Node) -> None:
        self.others = {node.address: NodeName(name) for name, node in pods.items()}
        self.wake.set()


@contextlib.asynccontextmanager
async def running(*members: Node) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(one.member.run(one.complete, one.on_event), name="gossip") for one in members]
        for one in members:
            one.complete.set()
        yield
        for one in members:
            await one.member.leave(timeout_s=0.2)
        for task in tasks:
            task.cancel()


async def test_binds_only_after_cache_sync() -> None:
    one = Node("a", 1, free_port())
    async with asyncio.TaskGroup() as group:
        task = group.create_task(one.member.run(one.complete, one.on_event), name="gossip")
        await asyncio.sleep(0)
        assert one.member.speakers.join_wait == "memberlist has not started yet"
        assert as_document(one.member.report()) == {
            "hold": "memberlist has not started yet",
            "address": "127.0.0.1",
            "lost_address": "",
            "bind_error": None,
            "profile": "subsecond",
            "profile_configured": "subsecond",
            "patience_requested": "",
            "isolated": False,
            "takeovers_held": "",
            "detection": {},
            "refused": {},
            "other_key": {},
            "members": [],
            "dead_for_s": {},
        }
        assert one.log.events() == []
        task.cancel()


async def test_two_speakers_meet_and_may_announce() -> None:
    port = free_port()
    a, b = Node("a", 1, port), Node("b", 2, port)
    a.list_pods(b=b)
    b.list_pods(a=a)
    async with running(a, b):
        await until(lambda: a.member.speakers.members == b.member.speakers.members == nodes("a b"), "both know both")
        await until(lambda: not a.member.speakers.join_wait and not b.member.speakers.join_wait, "both may announce")
        assert a.dirty.is_set()
        assert a.log.facts("announcing_allowed")[0]["cause"] == "joined"
        assert [facts["node"] for facts in a.log.facts("member_joined")] == ["b"]
        report = as_document(a.member.report())
        assert [one["name"] for one in report["members"]] == ["a", "b"]  # type: ignore[attr-defined]  # JSON-like.
        assert [one["profile"] for one in report["members"]] == ["subsecond"] * 2  # type: ignore[attr-defined]  # JSON-like.
        await until(lambda: not a.member.patient, "the membership has settled")
        assert [facts["profile"] for facts in a.log.facts("gossip_profile_changed")] == ["patient", "subsecond"]
        await until(lambda: a.member.speakers.node_of and b.member.speakers.node_of, "both have told their MAC addresses")
        assert a.member.speakers.node_of == {bytes.fromhex("020000000002"): "b"}
        assert b.member.speakers.node_of == {bytes.fromhex("020000000001"): "a"}


async def test_a_member_that_leaves_is_gone_at_once() -> None:
    port = free_port()
    a, b = Node("a", 1, port), Node("b", 2, port)
    a.list_pods(b=b)
    b.list_pods(a=a)
    async with running(a, b):
        await until(lambda: a.member.speakers.members == nodes("a b"), "they have met")
        a.dirty.clear()
        await b.member.leave(timeout_s=1.0)
        await until(lambda: a.member.speakers.members == nodes("a"), "b is gone")
        assert a.dirty.is_set()
        assert a.log.facts("member_left")[0]["node"] == "b"


async def test_key_mismatch_is_distinguished_from_death() -> None:
    port = free_port()
    a, b, c = Node("a", 1, port), Node("b", 2, port, secret=b"other"), Node("c", 3, port)
    a.list_pods(b=b)
    async with running(a, b):
        await until(lambda: a.apart, "it is met")
        assert a.member.speakers.members == nodes("a")
        assert a.member.speakers.join_wait
        assert {"detail": a.member.speakers.join_wait} in a.log.facts("announcing_held_back")
        ((node, sentence),) = a.apart
        assert node == "b"
        assert "the speaker on node b shares no memberlist key with the others" in sentence
        assert "mount the same Secret in all speakers" in sentence
        assert a.member.report().other_key == {"b": sentence}
        a.list_pods(c=c)
        await until(lambda: a.member.report().other_key == {}, "a Pod that is gone is not complained about")
        await until(lambda: "join_unanswered" in a.log.events(), "one that is dead is said not to answer")
        assert [facts["seed"] for facts in a.log.facts("join_unanswered")] == ["127.0.0.3"]


async def test_both_sides_report_key_mismatch() -> None:
    port = free_port()
    a, b, c = Node("a", 1, port, secret=b"other"), Node("b", 2, port), Node("c", 3, port)
    a.list_pods(b=b, c=c)
    b.list_pods(a=a, c=c)
    c.list_pods(a=a, b=b)
    async with running(a, b, c):
        await until(lambda: a.apart and b.apart, "both sides say so")
        assert {node for node, _ in (*a.apart, *b.apart, *c.apart)} == {"a"}
        assert c.apart == []
        await until(lambda: list(c.member.report().other_key) == ["a"], "it shows it, too")  # type: ignore[call-overload]  # JSON-like.


async def test_memberlist_restart_keeps_members() -> None:
    port = free_port()
    a, b = Node("a", 1, port), Node("b", 2, port)
    a.list_pods(b=b)
    b.list_pods(a=a)
    async with running(b):
        a.complete.set()
        with pytest.raises(ExceptionGroup) as broken:  # noqa: PT012 - it breaks at some moment after they have met
            async with asyncio.TaskGroup() as group:
                group.create_task(a.member.run(a.complete, a.on_event), name="gossip")
                await until(
                    lambda: a.member.speakers.members == nodes("a b") and not a.member.speakers.join_wait, "they have met"
                )
                assert a.member._agent is not None
                assert a.member._agent._stopped is not None
                a.member._agent._stopped.set_exception(RuntimeError("a fault of the agent"))
        assert broken.group_contains(RuntimeError, match="a fault of the agent")
        a.others = None
        async with running(a):
            await until(lambda: len(a.log.facts("gossip_started")) == 2, "it has begun anew")
            assert a.member.speakers.members == nodes("a b"), "what it knew stands until it has joined"
            assert a.member.speakers.join_wait == "", "and what is announced stays announced"
            a.list_pods(b=b)
            await until(lambda: len(a.log.facts("announcing_allowed")) == 2, "it has joined again")
            assert a.member.speakers.members == nodes("a b")


MEMBER = effects.Member("b", ip_address("192.0.2.2"), 7946, b"", State.ALIVE, 3)


@pytest.mark.parametrize(
    ("event", "line"),
    [
        (effects.Joined(MEMBER), ("member_joined", {"node": "b", "address": "192.0.2.2"})),
        (effects.Suspected(MEMBER, "c"), ("member_suspected", {"node": "b", "by": "c"})),
        (effects.Refuted(MEMBER), ("member_refuted", {"node": "b"})),
        (effects.Left(MEMBER, effects.Cause.FAILED, "c"), ("member_dead", {"node": "b", "by": "c"})),
        (effects.Left(MEMBER, effects.Cause.LEFT, "b"), ("member_left", {"node": "b", "by": "b"})),
        (
            effects.Conflicted(MEMBER, effects.Endpoint(ip_address("192.0.2.9"), 7946)),
            ("member_name_claimed_twice", {"node": "b", "also_at": "192.0.2.9:7946"}),
        ),
        (
            effects.Rejected(effects.Endpoint(ip_address("192.0.2.9"), 7946), "no key fits"),
            ("gossip_rejected", {"source": "192.0.2.9:7946", "reason": "no key fits"}),
        ),
    ],
)
async def test_member_events_are_logged(event: effects.MemberEvent, line: tuple[str, Mapping[str, str]]) -> None:
    one = Node("a", 1, 7946)
    one.on_event(event)
    assert one.log.lines == [line]


async def test_metadata_update_is_not_logged() -> None:
    one = Node("a", 1, 7946)
    one.on_event(effects.Updated(MEMBER))
    assert one.log.lines == []


async def test_bind_failure_is_reported_and_retried() -> None:
    port = free_port()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as squatter:
        squatter.bind(("127.0.0.1", port))
        one = Node("a", 1, port)
        async with asyncio.TaskGroup() as group:
            one.complete.set()
            task = group.create_task(one.member.run(one.complete, one.on_event), name="gossip")
            await until(lambda: "gossip_cannot_bind" in one.log.events(), "a complaint")
            assert one.log.facts("gossip_cannot_bind")[0]["address"] == f"127.0.0.1:{port}"
            message = f"memberlist cannot bind 127.0.0.1:{port}: Address already in use"
            assert one.member.speakers.join_wait == message
            assert as_document(one.member.report().bind_error) == {"errno": "EADDRINUSE", "message": message}
            squatter.close()
            await until(lambda: "gossip_started" in one.log.events(), "a second attempt")
            assert one.member.report().bind_error is None
            task.cancel()


async def test_lost_address_defers_until_rejoin() -> None:
    port = free_port()
    a, b = Node("a", 1, port), Node("b", 2, port)
    a.list_pods(b=b)
    b.list_pods(a=a)

    def address_of_a() -> str | None:
        return next((one["address"] for one in as_document(b.member.report().members) if one["name"] == "a"), None)

    async with running(a, b):
        await until(lambda: address_of_a() and not a.member.speakers.join_wait, "a cluster")
        a.member.set_address(OwnAddress(a.address, "gone"))
        assert not a.member.speakers.unreached
        await b.member.leave(timeout_s=2.0)
        await b.member.stop()
        await until(lambda: a.member.speakers.members == {"a"}, "a to be alone")
        assert (a.member.speakers.unreached, a.member.speakers.lost_address) == ({"b"}, "gone")

        a.member.set_address(OwnAddress(ip_address("127.0.0.3")))
        await until(lambda: len(a.log.facts("gossip_started")) == 2, "another agent")
        assert a.member.speakers.unreached == {"b"}
        b = Node("b", 2, port)
        b.list_pods(a=a)
        async with running(b):
            await until(lambda: address_of_a() == "127.0.0.3" and not a.member.speakers.unreached, "the new address")
            assert a.member.speakers.members == {"a", "b"}
            a.member.set_address(OwnAddress(a.address))
            await until(lambda: address_of_a() == "127.0.0.1", "the configured address")


async def test_lost_address_defers_only_with_other_speakers() -> None:
    a = Node("a", 1, free_port())
    a.member.set_address(OwnAddress(ip_address("192.0.2.1"), "gone"))
    a.list_pods()
    async with running(a):
        await until(lambda: a.member.report().bind_error and not a.member.speakers.join_wait, "announcements")
        a.list_pods(b=Node("b", 2, 0))
        await until(lambda: a.member.speakers.unreached == {"b"}, "deference")


async def test_plain_text_gossip_is_warned_about() -> None:
    assert Node("a", 1, 7946, secret=b"").log.events() == ["gossip_not_encrypted"]


async def test_foreign_member_forces_balanced_profile() -> None:
    port = free_port()
    a = Node("a", 1, port)
    foreign = Agent(lan("go", "127.0.0.2", port), keyring=Keyring(metallb_key(b"geheim")), on_event=lambda _: None)
    a.list_pods(go=Node("go", 2, port))
    async with running(a):
        await foreign.start()
        await until(lambda: a.member.report().profile == "balanced", "it slows down")
        assert a.log.facts("gossip_profile_changed")[-1] == {
            "profile": "balanced",
            "configured": "subsecond",
            "reason": "go runs another memberlist implementation",
        }
        await foreign.leave(timeout_s=2.0)
        await foreign.stop()
        await until(lambda: a.member.report().profile == "subsecond", "it is fast again")


async def test_isolation_is_logged_and_shown() -> None:
    one = Node("a", 1, 7946)
    one.on_event(effects.Isolated(3, 5))
    one.on_event(effects.IsolationEnded())
    assert one.log.facts("gossip_isolated") == [{"lost": 3, "of": 5}]
    assert "gossip_isolation_ended" in one.log.events()


async def test_timing_overrides_win_and_are_logged() -> None:
    wake, log = asyncio.Event(), Lines()
    gossip = MemberlistSettings(ip_address("127.0.0.1"), 7946, "x", b"key", True, None, "ring")
    node = Node("a", 1, 7946)
    member = Membership(
        NodeName("a"),
        gossip,
        others=lambda: None,
        read_own_node=node.read_own_node,
        macs=frozenset,
        sticky_table=node.sticky_table,
        wake=wake,
        dirty=wake,
        log=log,
    )
    assert log.facts("gossip_profile_overridden") == [{"by": "--ml-wan-config", "profile": "ring"}]
    assert member.report().profile_configured == ""


def test_timings_follow_profile_presets_and_overrides() -> None:
    me = NodeName("a")
    assert agent_config(a_gossip(1, 7946), me).profile == "subsecond"
    assert agent_config(replace(a_gossip(1, 7946), fast_failover=False), me).profile == "patient"
    assert agent_config(replace(a_gossip(1, 7946), traffic_steering=False), me).profile == "patient"
    assert agent_config(replace(a_gossip(1, 7946), profile="compat"), me).probe_interval_s == 1.0
    assert agent_config(a_gossip(1, 7946, wan=True), me).probe_interval_s == 5.0
    with pytest.raises(FlagError, match="invalid memberlist configuration: "):
        agent_config(a_gossip(1, 7946, overrides=b"no json"), me)
    with pytest.raises(FlagError, match="invalid memberlist configuration: "):
        agent_config(MemberlistSettings(ip_address("0.0.0.0"), 7946, "x", b"", False, None), me)


@pytest.fixture
def quick_rejoin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("speaker.gossip.partition_guard.REJOIN_AFTER_OUTAGE_S", 0.05)


@pytest.mark.usefixtures("quick_rejoin")
async def test_isolated_speaker_retries_node_read() -> None:
    one = Node("a", 1, free_port())
    one.api_error = "connection refused"
    async with running(one):
        await until(lambda: "gossip_started" in one.log.events(), "it runs")
        one.on_event(effects.Isolated(2, 3))
        assert one.member.speakers.isolation.startswith("2 of 3 speakers were lost at once")
        await until(lambda: one.member.speakers.isolation.endswith("(last error: connection refused)"), "the error")
        assert one.member.report().isolated is True
        assert one.member.report().takeovers_held == one.member.speakers.isolation
        one.api_error, one.dirty = "", asyncio.Event()
        await until(lambda: not one.member.speakers.isolation, "the leave to take over")
        assert one.log.events().count("takeovers_held") == one.log.events().count("takeovers_allowed") == 1
        one.on_event(effects.IsolationEnded())
        assert one.member.report().isolated is False
        assert one.reads == 2


@pytest.mark.usefixtures("quick_rejoin")
async def test_node_read_is_retried_after_memberlist_restart() -> None:
    one = Node("a", 1, free_port())
    one.api_answers.clear()
    async with running(one):
        await until(lambda: "gossip_started" in one.log.events(), "it runs")
        one.on_event(effects.Isolated(2, 3))
        await until(lambda: one.reads, "it reads")
    one.api_answers.set()
    async with running(one):
        await until(lambda: not one.member.speakers.isolation, "the leave to take over")


async def test_healed_partition_is_reported() -> None:
    one = Node("a", 1, 7946)
    b = effects.Member("b", ip_address("127.0.0.2"), 7946, b"", State.ALIVE, 1)

    def send_speaker_info(*, announcing: bool, lost: Sequence[NodeName] = ()) -> None:
        card = encode(NodeName("b"), [], announcing=announcing, lost=lost)
        one.on_event(effects.UserStateReceived(effects.Endpoint.of("127.0.0.2", 7946), card, True))

    one.on_event(effects.Joined(b))
    send_speaker_info(announcing=False)
    one.on_event(effects.Left(b, effects.Cause.FAILED, "a"))
    assert list(one.member.speakers.died) == ["b"]
    one.on_event(effects.Joined(b))
    send_speaker_info(announcing=True)
    assert one.member.speakers.healed_partitions == 1
    one.on_event(effects.Left(b, effects.Cause.FAILED, "a"))
    one.on_event(effects.Joined(b))
    send_speaker_info(announcing=False)
    assert one.member.speakers.healed_partitions == 1
    send_speaker_info(announcing=True, lost=[NodeName("a")])
    assert one.member.speakers.healed_partitions == 2, "it was cut off from this speaker, which did not notice"


async def test_sticky_announcers_are_synced_before_announcing() -> None:
    port = free_port()
    a, b, late = (Node(name, index, port) for index, name in enumerate(("a", "b", "late"), start=1))
    many = [ip_address(0xC0000200 + last) for last in range(100)]
    async with running(a, b):
        a.list_pods(b=b)
        b.list_pods(a=a)
        await until(lambda: not a.member.speakers.join_wait and not b.member.speakers.join_wait, "a and b have joined")
        a.member.broadcast(a.sticky_table.take(many))
        await until(lambda: b.sticky_table.announcers == dict.fromkeys(many, "a"), "b has heard it")
        assert b.dirty.is_set()
        late.list_pods(b=b)
        async with running(late):
            while late.member.speakers.join_wait:
                await late.dirty.wait()
                late.dirty.clear()
            assert late.sticky_table.announcers == b.sticky_table.announcers


async def test_status_says_for_how_long_a_dead_node_has_been_silent_unless_its_host_answers() -> None:
    member = Node("a", 1, free_port()).member
    now = asyncio.get_running_loop().time()
    for node, events in {
        "dead": (PeerEvent.DECLARED_DEAD,),
        "left": (PeerEvent.LEFT,),
        "crashed": (PeerEvent.WATCH_BEGAN, PeerEvent.PROBE_ANSWERED, PeerEvent.DECLARED_DEAD),
    }.items():
        member.peers.put_member(Member(node, ip_address("192.0.2.1"), 7946, b"", State.ALIVE, 0), now - 30)
        for event in events:
            member.peers.handle(node, event, now - 20)
    ages = member.report().dead_for_s
    assert list(ages) == ["dead"]
    assert ages["dead"] >= 20
