"""Runs the memberlist state machine (core.py) with real sockets, the event loop's clock and a random number generator.

The agent owns the transport and one timer. Network errors never raise. An internal error stops the agent, and run() raises it.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections import deque
from collections.abc import Callable, Sequence

from memberlist.config import PORT, Config
from memberlist.core import Core
from memberlist.effects import (
    BePatient,
    BroadcastMessage,
    CheckLiveness,
    CloseStream,
    Effect,
    Endpoint,
    ExpectNoRestart,
    Input,
    Join,
    JoinAnswered,
    JoinFailed,
    Leave,
    LeaveSpread,
    Member,
    MemberEvent,
    Notify,
    OpenStream,
    SendMessage,
    SendPacket,
    SendReliably,
    SetUserState,
    UpdateMeta,
    WriteStream,
)
from memberlist.errors import ConfigError
from memberlist.keyring import NONCE_LENGTH, Keyring
from memberlist.members import NO_VETOES, Vetoes
from memberlist.rng import Rng
from memberlist.seeds import parse
from memberlist.transport import MakeSockets, Sockets, Transport


class Agent:
    """A cluster member: start, join, leave, stop.

    `on_event` is called on the event loop for every MemberEvent, in order; it must not block or raise. `keyring=None` disables
    encryption, and a keyring may be modified at runtime. `vetoes` can reject members. `rng` and `transport` are for tests and
    simulations; nonces always come from the operating system.
    """

    def __init__(
        self,
        config: Config,
        *,
        keyring: Keyring | None = None,
        on_event: Callable[[MemberEvent], None],
        vetoes: Vetoes = NO_VETOES,
        rng: Rng | None = None,
        transport: MakeSockets = Transport,
    ) -> None:
        self._config = config
        self._vetoes = vetoes
        self._keyring = keyring
        self._on_event = on_event
        self._rng: Rng = rng if rng is not None else random.Random()  # noqa: S311  (picks peers, not secrets)
        self._make_transport = transport
        self._transport: Sockets | None = None
        self._core: Core | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._inputs: deque[Input] = deque()
        self._stepping = False
        self._stopped: asyncio.Future[None] | None = None
        self._last_token = 0
        self._joins: dict[int, asyncio.Future[bool]] = {}  # By token. The result says whether the seed answered.
        self._leaves: list[asyncio.Future[None]] = []  # The calls of leave() that wait for the message to spread.

    # Lifecycle.

    async def start(self) -> None:
        """Bind UDP and TCP to the same port and start serving. Raises OSError if the address is unavailable."""
        assert self._transport is None, "an agent is started once"
        transport = self._make_transport(self._take)
        transport.open(self._config.bind_address, self._config.bind_port)
        loop = asyncio.get_running_loop()
        self._transport = transport
        self._stopped = loop.create_future()
        self._core = Core(
            self._config,
            transport.port,
            keyring=self._keyring,
            rng=self._rng,
            nonces=lambda: os.urandom(NONCE_LENGTH),
            vetoes=self._vetoes,
        )
        self._serve(self._core.start)

    async def run(self) -> None:
        """Start if necessary, then wait for stop(). Raises the internal error that stopped the agent, if any."""
        if self._transport is None:
            await self.start()
        assert self._stopped is not None
        try:
            await asyncio.shield(self._stopped)
        finally:
            await self.stop()

    async def stop(self) -> None:
        """Close all sockets immediately. Without a preceding leave(), peers see a crash."""
        self._close()
        if self._stopped is not None and not self._stopped.done():
            self._stopped.set_result(None)

    def _close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._transport is not None:
            self._transport.close()
        self._core = None
        self._inputs.clear()
        for answer in self._joins.values():
            answer.cancel()
        for spread in self._leaves:
            spread.cancel()
        self._joins.clear()
        self._leaves.clear()

    # Queries.

    @property
    def endpoint(self) -> Endpoint:
        """The bound address and port; if port 0 was configured, the one that the kernel chose."""
        assert self._transport is not None
        return Endpoint(self._config.bind_address, self._transport.port)

    def members(self) -> tuple[Member, ...]:
        """Return all members that are alive or suspect, this one included, sorted by name; empty unless the agent runs."""
        return self._core.members.usable() if self._core is not None else ()

    def rejections(self) -> dict[str, int]:
        """Return the number of rejected packets, streams and messages, by kind."""
        return self._core.refusals() if self._core is not None else {}

    def probes_answered(self) -> int:
        """Return how many probes of this member were answered since it started."""
        return self._core.probes_answered if self._core is not None else 0

    @property
    def profile(self) -> str:
        """The active profile; "" if the agent is not running or was configured without one."""
        return self._core.profile if self._core is not None else ""

    @property
    def heard_at(self) -> float | None:
        """The event loop's time of the last packet from a member; None unless the agent runs with Config.safeguards."""
        return self._core.heard_at if self._core is not None else None

    def counters(self) -> dict[str, float]:
        """Return failure detection statistics: answered and discarded probes, ping loss, health score and longest stall."""
        return self._core.counters() if self._core is not None else {}

    async def join(self, seeds: Sequence[tuple[str, int] | str], *, timeout_s: float = 10.0) -> int:
        """Push/pull with all seeds concurrently; return how many answered.

        A seed is a (host, port) pair or a string for seeds.parse. Seeds that are unreachable, do not resolve, reject the key or
        are this member itself are skipped without an error.

        Raises:
            ConfigError: a seed string is invalid.
        """
        default_port = self._config.bind_port or PORT
        places = [_host_and_port(seed, default_port) for seed in seeds]
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        waiting: list[asyncio.Future[bool]] = []
        for seed in await self._resolved(places, timeout_s):
            if self._core is None:
                break
            self._last_token += 1
            answer: asyncio.Future[bool] = loop.create_future()
            self._joins[self._last_token] = answer
            waiting.append(answer)
            self._take(Join(self._last_token, seed, timeout_s))
        if not waiting:
            return 0
        done, _ = await asyncio.wait(waiting, timeout=max(0.0, deadline - loop.time()))
        self._joins = {token: answer for token, answer in self._joins.items() if answer not in waiting}
        return sum(answer.result() for answer in done if not answer.cancelled())

    async def _resolved(self, seeds: Sequence[tuple[str, int]], timeout_s: float) -> list[Endpoint]:
        """Resolve the seeds to unique endpoints, excluding this member's own."""
        endpoints: dict[Endpoint, None] = {}  # A set that keeps its order.
        names: list[tuple[str, int]] = []
        for host, port in seeds:
            try:
                endpoints[Endpoint.of(host, port)] = None
            except ValueError:
                names.append((host, port))
        loop = asyncio.get_running_loop()
        for host, port in names:
            try:
                async with asyncio.timeout(timeout_s):
                    answers = await loop.getaddrinfo(host, port)
            except OSError, UnicodeError, TimeoutError:
                continue
            for *_, socket_address in answers:
                endpoints[Endpoint.of(str(socket_address[0]), port)] = None
        if self._core is not None:
            endpoints.pop(self._core.members.own.endpoint, None)
        return list(endpoints)

    async def leave(self, *, timeout_s: float) -> None:
        """Broadcast that this member is leaving, and wait until that is sent or times out. Call stop() afterwards."""
        if self._core is None:
            return
        spread: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._leaves.append(spread)
        self._take(Leave())
        await asyncio.wait([spread], timeout=timeout_s)

    def expect_no_restart(self, name: str) -> None:
        """Declare a suspect dead at once, because its process is gone for good."""
        self._take(ExpectNoRestart(name))

    def update_meta(self, meta: bytes) -> None:
        """Gossip new metadata for this member.

        Raises:
            ConfigError: the metadata is longer than Config.meta_max.
        """
        if len(meta) > self._config.meta_max:
            raise ConfigError(f"meta has {len(meta)} bytes; at most {self._config.meta_max} may be gossiped")
        self._take(UpdateMeta(meta))

    def be_patient(self, reason: str, *, ask_others: bool = False) -> None:
        """Use no profile faster than `patient`, until called with an empty reason. With `ask_others`, all members do so.

        Only members with Config.grants_patience comply, this one included.
        """
        self._take(BePatient(reason, ask_others))

    # User messages.

    def send(self, to: Endpoint, payload: bytes) -> None:
        """Send a user message by UDP, best effort. Above about 1300 bytes, use send_reliably."""
        self._take(SendMessage(to, payload))

    def send_reliably(self, to: Endpoint, payload: bytes) -> None:
        """Send a user message by TCP."""
        self._take(SendReliably(to, payload))

    def broadcast(self, payload: bytes) -> None:
        """Gossip a user message to all members. It is dropped if it does not fit into a packet."""
        self._take(BroadcastMessage(payload))

    def set_user_state(self, state: bytes, *, ack_payload: bytes = b"") -> None:
        """Attach `state` to every push/pull, and `ack_payload` to every ack."""
        self._take(SetUserState(state, ack_payload))

    # Driving the core.

    def _take(self, event: Input) -> None:
        """Feed an input to the core, or queue it if effects are being applied."""
        if self._core is None:
            return
        self._inputs.append(event)
        if not self._stepping:
            self._serve()

    def _tick(self) -> None:
        self._timer = None
        if self._core is not None and self._core.awaits_answers():
            assert self._transport is not None
            self._transport.read_waiting()  # An unread ack must not count as missing.
        if self._core is not None:
            self._serve(self._core.tick)

    def _serve(self, first: Callable[[float], list[Effect]] | None = None) -> None:
        """Call `first`, run the core on all queued inputs, and set the timer. An exception closes the agent; see run()."""
        self._stepping = True
        completed = False
        try:
            loop = asyncio.get_running_loop()
            if first is not None:
                self._carry_out(first(loop.time()))
            while self._inputs and self._core is not None:
                effects = self._core.handle(self._inputs.popleft(), loop.time())
                self._carry_out(effects)
            self._set_timer()
            completed = True
        finally:
            self._stepping = False
            if not completed:
                self._close()
                assert self._stopped is not None
                if not self._stopped.done():
                    self._stopped.set_exception(RuntimeError("memberlist stopped because of an internal error"))

    def _set_timer(self) -> None:
        wake_at = self._core.wake_at() if self._core is not None else None
        if self._timer is not None:
            if self._timer.when() == wake_at:
                return
            self._timer.cancel()
            self._timer = None
        if wake_at is not None:
            self._timer = asyncio.get_running_loop().call_at(wake_at, self._tick)

    def _carry_out(self, effects: Sequence[Effect]) -> None:
        transport = self._transport
        assert transport is not None
        for effect in effects:
            match effect:
                case SendPacket(to=to, data=data):
                    transport.send(to, data)
                case OpenStream(stream=stream, to=to, data=data):
                    transport.open_stream(stream, to, data)
                case WriteStream(stream=stream, data=data):
                    transport.write_stream(stream, data)
                case CloseStream(stream=stream):
                    transport.close_stream(stream)
                case CheckLiveness(check=check, to=to, timeout_s=timeout_s):
                    transport.check_liveness(check, to, timeout_s)
                case Notify(event=event):
                    self._on_event(event)
                case JoinAnswered(token=token):
                    self._conclude_join(token, answered=True)
                case JoinFailed(token=token):
                    self._conclude_join(token, answered=False)
                case LeaveSpread():
                    for spread in self._leaves:
                        if not spread.done():
                            spread.set_result(None)
                    self._leaves.clear()

    def _conclude_join(self, token: int, *, answered: bool) -> None:
        answer = self._joins.pop(token, None)
        if answer is not None and not answer.done():
            answer.set_result(answered)


def _host_and_port(seed: tuple[str, int] | str, default_port: int) -> tuple[str, int]:
    if isinstance(seed, str):
        return parse(seed, port=default_port)
    return seed
