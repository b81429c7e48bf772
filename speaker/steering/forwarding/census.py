"""How speakers learn which nodes still have connections to an IP: two memberlist messages, and who sends them when. Pure."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Mapping
from functools import cached_property
from ipaddress import ip_address
from typing import Final

import msgspec

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL
from speaker.decide.promises import RULES_LEASE_S
from speaker.steering.forwarding.moves import Holders

CENSUS_S: Final = 2.0
"""How often nodes that drain count and report. They drain at least this long."""
REPEAT_S: Final = 0.5
"""How often a question is repeated. It may be lost, or reach a node just before its speaker starts."""
RELOAD_S: Final = 10.0
"""How long a speaker that has joined may take to replace the rules of its predecessor."""


class Query(msgspec.Struct, frozen=True, dict=True, tag_field="kind", tag="lb.metallb-py.io/connections-query/v1"):
    """`node` asks about these IPs. Unless it is `joining`, it has loaded its rules for them.

    Speakers without traffic steering do not answer. Release 0.4 names no IPs.
    """

    node: NodeName
    addresses: tuple[str, ...] = ()
    joining: bool = False
    buckets: dict[str, str] = {}
    """In hexadecimal, the buckets whose rings may count on its rules, unless that is all. It may not have seen the latest move yet."""
    survey: bool = False
    """Whether the sender has just started and asks every speaker. Otherwise it has a reason to expect connections here."""

    @cached_property
    def masks(self) -> dict[IPAddress, int]:
        """`buckets`, parsed, for each of the `addresses`."""
        return {ip_address(ip): int(self.buckets[ip], 16) & ALL if ip in self.buckets else ALL for ip in self.addresses}


class Answer(msgspec.Struct, frozen=True, dict=True, tag_field="kind", tag="lb.metallb-py.io/connections/v1"):
    """The open connections through `node` to each IP that it has given up, and in hexadecimal the buckets that it holds or drains.

    A draining node also sends it unasked. `others` share a ring with it. Release 0.4 sends only the connections.
    """

    node: NodeName
    connections: dict[str, int]
    buckets: dict[str, str] | None = None
    others: tuple[NodeName, ...] = ()
    absent: dict[NodeName, dict[str, str]] = {}
    """The buckets of those `others` whose speaker cannot answer."""

    @cached_property
    def masks(self) -> dict[IPAddress, int]:
        """`buckets`, parsed."""
        return _parse(self.buckets or {})

    @cached_property
    def absent_masks(self) -> dict[NodeName, dict[IPAddress, int]]:
        """`absent`, parsed."""
        return {node: _parse(buckets) for node, buckets in self.absent.items()}


def _parse(buckets: Mapping[str, str]) -> dict[IPAddress, int]:
    return {ip_address(ip): int(mask, 16) & ALL for ip, mask in buckets.items()}


_DECODER: Final = msgspec.json.Decoder(Query | Answer)


def decode(payload: bytes) -> Query | Answer | None:
    """Return the message; None for one of another kind, or a malformed one."""
    try:
        message: Query | Answer = _DECODER.decode(payload)
        _ = message.masks
        if isinstance(message, Answer):
            _ = message.absent_masks, list(map(ip_address, message.connections))
    except (msgspec.DecodeError, ValueError):
        return None
    return message


class Census:
    """One speaker's side of the exchange. `holders` is the forwarder's; the messages to send collect in `outbox`.

    `passed_on` returns the buckets of an IP in which the loaded rules keep no packet here.
    """

    def __init__(self, me: NodeName, holders: Mapping[IPAddress, Holders], passed_on: Callable[[IPAddress], int]) -> None:
        self.outbox: list[tuple[NodeName, Query | Answer]] = []
        self.asking: dict[NodeName, tuple[float, set[IPAddress]]] = {}
        """The nodes whose answer the rules wait for: until when, and about which IPs."""
        self.due_at = 0.0
        self._me = me
        self._holders = holders
        self._passed_on = passed_on
        self._asked: dict[NodeName, set[IPAddress]] = defaultdict(set)
        """What was asked since the rules last had nothing to wait for."""
        self._unsent: dict[NodeName, set[IPAddress]] = defaultdict(set)
        self._surveyed: set[NodeName] = set()
        """Those of `asking` that are asked only because all are."""
        self.repeat_at = 0.0
        self._handing_over: Container[IPAddress] = ()
        self._counts: dict[IPAddress, Counter[int]] = {}
        self._running: Container[NodeName] = ()
        self._now = 0.0

    def follow_handovers(self, addresses: Container[IPAddress]) -> None:
        """Watch the IPs for which this node still answers until their new owner announces them. It may get connections yet."""
        self._handing_over = addresses

    def hurry(self, now: float) -> None:
        """Make the next take() due."""
        self.due_at = now

    def take_outbox(self) -> list[tuple[NodeName, Query | Answer]]:
        """Return the messages to send, once."""
        messages, self.outbox = self.outbox, []
        return messages

    def ask(self, node: NodeName, addresses: Iterable[IPAddress], until: float, *, survey: bool = False) -> None:
        """Ask a node, and wait for its answer."""
        new = set(addresses)
        if not new:
            return
        if not survey:
            self._surveyed.discard(node)
        elif node not in self.asking:
            self._surveyed.add(node)
        _, awaited = self.asking.setdefault(node, (until, set()))
        awaited.update(new)
        self._asked[node].update(new)
        self._unsent[node].update(new)

    def answered(self, answer: Answer) -> Mapping[NodeName, set[IPAddress]]:
        """Record an answer; if it was waited for, return whom to ask next about what."""
        if answer.node not in self.asking:
            return {}
        _, waiting = self.asking[answer.node]
        waiting.difference_update(list(waiting) if answer.buckets is None else answer.masks)
        held = {ip for ip, mask in answer.masks.items() if mask}
        return {other: held - self._asked[other] for other in answer.others}

    def flush(self, members: Container[NodeName], now: float, *, give_up_at: float = math.inf) -> None:
        """Stop waiting for the questions that are answered or overdue, or whose node has left, and send the others when due."""
        self.asking = {
            node: (until, waiting)
            for node, (until, waiting) in self.asking.items()
            if waiting and now < min(until, give_up_at) and node in members
        }
        due = dict(self._unsent)
        if now >= self.repeat_at:
            self.repeat_at = now + REPEAT_S
            due |= {node: waiting for node, (_, waiting) in self.asking.items()}
        self._query(due, joining=True)
        self._unsent.clear()
        self._surveyed &= self.asking.keys()
        if not self.asking:
            self._asked.clear()
        self._counts = {ip: counts for ip, counts in self._counts.items() if ip in self._holders}

    def stay_for_absent_speakers(self, running: Container[NodeName], now: float) -> None:
        """Keep this node in the rings that have a node whose speaker is not `running`.

        That node's rules stay as they are, so they still send packets here that must be passed on.
        """
        self._running = running
        self._now = now
        for holders in self._holders.values():
            own = holders.draining.get(self._me)
            if own is None:
                continue
            for ring in holders.rings:
                others = set(ring) - {self._me}
                if self._me in ring[1:] and any(node not in running for node in others):
                    own.needed_until = now + RELOAD_S

    def take(self, loaded: Callable[[IPAddress], bool], now: float) -> None:
        """If it is time, ask the nodes that drain, and tell the others in this node's rings what drains here."""
        if now < self.due_at or not any(holders.draining for holders in self._holders.values()):
            return
        self.due_at = now + CENSUS_S
        asked, told = defaultdict[NodeName, set[IPAddress]](set), set[NodeName]()
        for address, holders in self._holders.items():
            for node in holders.draining.keys() - {self._me} if loaded(address) else ():
                asked[node].add(address)
            if self._has_news(address):
                told.update(node for ring in holders.rings if self._me in ring[1:] for node in ring)
        self._query(asked, joining=False)
        for node in sorted(told - {self._me}):
            self.answer(node, {})

    def answer(self, to: NodeName, asked: Mapping[IPAddress, bool], *, joining: bool = False) -> None:
        """Report on what drains here, and on the IPs that were asked about, each with whether this node announces it.

        A new share is left out until its rules are loaded. The other node would add this one to the ring, where the old rules would
        return packets to the holder past the nodes that drain. A node that is `joining` asks only once, so it hears of all.
        """
        masks, counts = {ip: ALL if announced else 0 for ip, announced in asked.items()}, {}
        others: set[NodeName] = set()
        for address, holders in self._holders.items():
            if address in masks or self._has_news(address):
                unloaded = 0 if joining else holders.held_by(self._me) & self._passed_on(address)
                masks[address] = self._own_buckets(address) & ~unloaded
                others.update(node for ring in holders.rings if self._me in ring for node in ring)
                if address in self._counts:
                    counts[str(address)] = self._connections(address, to if len(holders.rings) > 1 else None)
        buckets = {str(ip): f"{mask:x}" for ip, mask in masks.items()}
        others -= {self._me, to}
        self.outbox.append((to, Answer(self._me, counts, buckets, tuple(sorted(others)), self._absent(others, masks))))

    def _absent(self, nodes: Iterable[NodeName], addresses: Iterable[IPAddress]) -> dict[NodeName, dict[str, str]]:
        """Return the buckets in which those of these nodes that have no speaker, but still work, are known to drain."""
        absent: dict[NodeName, dict[str, str]] = defaultdict(dict)
        for node in sorted(node for node in nodes if node not in self._running):
            for address in addresses:
                holders = self._holders.get(address)
                drain = None if holders is None else holders.draining.get(node)
                if holders is None or drain is None or not drain.confirmed or drain.fault:
                    continue
                # Without a limit, the speakers would keep reminding each other of a node whose speaker never returns.
                if self._now < drain.heard_at + RULES_LEASE_S:
                    absent[node][str(address)] = f"{holders.drained_by(node):x}"
        return dict(absent)

    def counted(self, counts: Mapping[IPAddress, Counter[int]], began: float, now: float) -> None:
        """Record how many flows this node had in each bucket at `began`.

        A node without any says so a while before it leaves the rings, as packets for the other nodes still pass through it.
        """
        draining = {ip: holders for ip in counts if (holders := self._holders.get(ip)) and self._me in holders.draining}
        self._counts = {ip: counts[ip] for ip in draining}
        for address, holders in draining.items():
            own = holders.draining[self._me]
            own.heard_at = now
            # A new holder that has not seen the move yet returns the new connections to this node.
            awaits_holder = holders.joining & holders.drained_by(self._me)
            is_early = began - own.since < (RELOAD_S if awaits_holder else CENSUS_S)
            if self._connections(address) or is_early or address in self._handing_over:
                own.empty_at = None
            elif own.empty_at is None:
                own.empty_at = self.due_at = now
            elif now - own.empty_at >= CENSUS_S and now >= own.needed_until:
                holders.remove(self._me, now)

    def _query(self, about: Mapping[NodeName, Iterable[IPAddress]], *, joining: bool) -> None:
        for node in sorted(about):
            loaded = {} if joining else {ip: self._own_buckets(ip) for ip in about[node]}
            buckets = {str(ip): f"{mask:x}" for ip, mask in loaded.items() if mask != ALL}
            addresses = tuple(sorted(map(str, about[node])))
            self.outbox.append((node, Query(self._me, addresses, joining, buckets, survey=joining and node in self._surveyed)))

    def _own_buckets(self, address: IPAddress) -> int:
        """Return the buckets whose rings may count on this node. It stays in those for at least CENSUS_S."""
        holders = self._holders[address]
        own = holders.draining.get(self._me)
        empty = 0 if own is None or own.empty_at is None else holders.drained_by(self._me)
        return holders.buckets_of(self._me) & ~empty & ~holders.unshared

    def _has_news(self, address: IPAddress) -> bool:
        """Return whether this node has connections that drain, or has just lost the last."""
        own = self._holders[address].draining.get(self._me)
        return own is not None and bool(own.empty_at is not None or self._connections(address))

    def _connections(self, address: IPAddress, holder: NodeName | None = None) -> int:
        """Return how many connections drain here; only those in the buckets of one holder, if that is given."""
        mask = self._holders[address].drained_by(self._me, holder)
        return sum(count for bucket, count in self._counts.get(address, {}).items() if mask >> bucket & 1)
