"""Simulates a whole site after a power failure: all speakers start within seconds, all are listed, and at first few answer.

Every member is a real core, and the real joining machine of speaker/gossip/joining.py says whom it dials, as
speaker/gossip/membership.py feeds it. In a larger site only a few members are real, and crowd.py simulates the others.

    python -m tests.simulation site --n 1000                  # all real: a quarter of an hour
    python -m tests.simulation site --n 5000 --real 3         # three real ones among 5,000
"""

from __future__ import annotations

import random
import statistics
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import ip_address
from typing import Final
from unittest.mock import patch

from config.model import IPAddress, NodeName
from memberlist import push_pull, streams, wire
from memberlist.effects import Effect, Endpoint, JoinAnswered, JoinFailed, MemberEvent, OpenStream, WriteStream
from memberlist.effects import Join as Dial
from memberlist.keyring import metallb_keyring
from memberlist.members import GONE
from memberlist.messages import PushPull
from speaker.gossip import joining
from speaker.gossip.joining import Join, JoinState, Released
from tests.simulation.memberlist.profiles import configure
from tests.support.memberlist.network import Link
from tests.support.memberlist.ring import PORT, Node, Ring

STARTS_WITHIN_S: Final = 10.0
LISTED_AFTER_S: Final = 0.5
"""How long a speaker that starts waits for its first list of Pods."""
LOOK_EVERY_S: Final = 0.2
LIMIT_S: Final = 180.0
_KEY: Final = metallb_keyring(bytes(range(32)))


@dataclass(eq=False)
class Speaker:
    """The parts of a speaker that take part in joining."""

    node: Node
    joining: JoinState
    released: float | None = None
    complete: float | None = None
    dials: int = 0
    in_progress: dict[int, IPAddress] = field(default_factory=dict)
    seen: int = -1
    due: float = 0.0
    stream_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a site's start. Times are seconds after the last speaker started; bytes and dials are per member."""

    n: int
    real: int
    may_announce_after_s: float
    knows_all_after_s: float
    dials_mean: float
    dials_max: int
    datagrams_mib_mean: float
    streams_mib_mean: float
    streams_mib_max: float
    busiest_second_kib: float
    table_kib: float
    cpu_s: float


class Site(Ring):
    """Speakers s1.. that start at random moments within a few seconds, all real."""

    def __init__(self, size: int, *, seed: int) -> None:
        usual = Link(delay_s=0.0002, jitter_s=0.0002)
        super().__init__(
            0, seed=seed, key=_KEY, link=usual, checked=False, recorded=False, configure=configure("subsecond-shipped")
        )
        self.wanted = size
        self.pods: dict[IPAddress, NodeName] = {address(one): NodeName(f"s{one}") for one in range(1, size + 1)}
        self.speakers: dict[str, Speaker] = {}
        self.by_second: Counter[int] = Counter()
        self._last_start = 0.0
        self._switch_on()

    def _switch_on(self) -> None:
        self.power_on(list(self.pods), self.start_speaker)

    def power_on(self, pods: Sequence[IPAddress], start: Callable[[str, str], None]) -> None:
        """Start these speakers, each at a random time."""
        for pod in pods:
            at = self._chance.random() * STARTS_WITHIN_S
            self._last_start = max(self._last_start, at)
            self.clock.at(at, start, str(self.pods[pod]), str(pod))

    def start_speaker(self, name: str, at: str) -> None:
        """Start a speaker's process, which soon gets the list of Pods."""
        speaker = self.speakers[name] = Speaker(self.boot(name, at), JoinState(random.Random(f"{self.seed} {name}")))  # noqa: S311  (repeatable on purpose)
        self.clock.after(LISTED_AFTER_S, self._list, speaker, ip_address(at))

    def _list(self, speaker: Speaker, own: IPAddress) -> None:
        others = {pod: name for pod, name in self.pods.items() if pod != own}
        self._perform(speaker, speaker.joining.pods_listed(others, self.now))
        self._look(speaker, speaker.due)

    def _look(self, speaker: Speaker, due: float) -> None:
        """Tick the state machine when it is due, as joiner.py does, and periodically feed it member changes."""
        if speaker.due == due:
            self._tell(speaker)
            self._perform(speaker, speaker.joining.tick(self.now))
            at = speaker.joining.wake_at()
            speaker.due = self.now + LOOK_EVERY_S if at is None else max(self.now, min(at, self.now + LOOK_EVERY_S))
            self.clock.at(speaker.due, self._look, speaker, speaker.due)

    def _tell(self, speaker: Speaker) -> None:
        members = speaker.node.core.members
        if members.changes != speaker.seen:
            speaker.seen = members.changes
            names = frozenset(NodeName(record.name) for record in members if record.state not in GONE)
            if len(names) == self.wanted and speaker.complete is None:
                speaker.complete = self.now
            self._perform(speaker, speaker.joining.members_changed(names, self.now))

    def _perform(self, speaker: Speaker, todo: Sequence[joining.Effect]) -> None:
        for effect in todo:
            match effect:
                case Join():
                    for seed in effect.seeds:
                        speaker.dials += 1
                        speaker.in_progress[speaker.dials] = seed
                        self.clock.after(effect.limit_s, self._ended, speaker, speaker.dials, False)
                        self.clock.after(0.0, self.give, speaker.node, Dial(speaker.dials, Endpoint(seed, PORT)))
                case Released():
                    speaker.released = self.now

    def _ended(self, speaker: Speaker, dial: int, answered: bool) -> None:  # noqa: FBT001  (called by the clock)
        seed = speaker.in_progress.pop(dial, None)
        if seed is not None:
            self._tell(speaker)
            self._perform(speaker, speaker.joining.join_ended(seed, self.now, answered=answered))

    # What is counted.

    def _carry_out(self, node: Node, effects: Sequence[Effect]) -> None:
        before = node.bytes_sent
        super()._carry_out(node, effects)
        speaker = self.speakers.get(node.name)
        if speaker is None:
            return
        streamed = sum(len(effect.data) for effect in effects if isinstance(effect, OpenStream | WriteStream))
        speaker.stream_bytes += streamed
        self.by_second[int(self.now)] += streamed + node.bytes_sent - before
        for effect in effects:
            if isinstance(effect, JoinAnswered | JoinFailed):
                self.clock.after(0.0, self._ended, speaker, effect.token, isinstance(effect, JoinAnswered))
        node.answers.clear()

    def _note(self, node: Node, event: MemberEvent) -> None:
        """Count an event without keeping it: there may be a million."""

    def outcome(self, say: Callable[[str], None]) -> Outcome:
        """Run until all members know each other, and summarize."""
        began = time.process_time()
        while self.now < LIMIT_S and not self._all_know():
            self.run(1.0)
            known = [speaker.node.core.members.living() for speaker in self.speakers.values()]
            if known:
                free = sum(speaker.released is not None for speaker in self.speakers.values())
                say(
                    f"{self.now:4.0f} s: {len(known)} started, {free} may announce, "
                    f"know {statistics.mean(known):.0f} of {self.wanted}"
                )
        speakers = list(self.speakers.values())
        one = speakers[0].node.core.members
        mib = 1 << 20
        return Outcome(
            n=self.wanted,
            real=len(speakers),
            may_announce_after_s=self._after([speaker.released for speaker in speakers]),
            knows_all_after_s=self._after([speaker.complete for speaker in speakers]),
            dials_mean=round(statistics.mean(speaker.dials for speaker in speakers), 1),
            dials_max=max(speaker.dials for speaker in speakers),
            datagrams_mib_mean=round(statistics.mean(speaker.node.bytes_sent for speaker in speakers) / mib, 2),
            streams_mib_mean=round(statistics.mean(speaker.stream_bytes for speaker in speakers) / mib, 2),
            streams_mib_max=round(max(speaker.stream_bytes for speaker in speakers) / mib, 2),
            busiest_second_kib=round(max(self.by_second.values()) / len(speakers) / 1024, 1),
            table_kib=round(len(streams.encode(PushPull(push_pull.table(one), join=False, user_state=b""))) / 1024, 1),
            cpu_s=round((time.process_time() - began) / len(speakers), 2),
        )

    def _all_know(self) -> bool:
        speakers = self.speakers.values()
        return len(self.nodes) == self.wanted and all(one.complete is not None and one.released is not None for one in speakers)

    def _after(self, times: Sequence[float | None]) -> float:
        return round(max(float("inf") if at is None else at for at in times) - self._last_start, 1)


def address(number: int) -> IPAddress:
    """The IP of the Pod with this number."""
    return ip_address(f"10.0.{number // 250}.{number % 250 + 1}")


def started(make: Callable[[], Site], say: Callable[[str], None]) -> Outcome:
    """Start a site and return the outcome."""
    # Reading is pure, and the same statement reaches every member a dozen times: what was read once is not read again.
    with patch.object(wire, "decode", lru_cache(maxsize=1 << 16)(wire.decode)):
        return make().outcome(say)
