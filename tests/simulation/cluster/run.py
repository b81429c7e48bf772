"""Runs a story, or a test's own script, in a new simulated cluster."""

from __future__ import annotations

import asyncio
import gc
import sys
import traceback
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import structlog
from msgspec.structs import replace

from tests.simulation.cluster import clocks, oracle, report
from tests.simulation.cluster.clients import Clients
from tests.simulation.cluster.cluster import Cluster
from tests.simulation.cluster.events import Player
from tests.simulation.cluster.oracle import Oracle, Outcome
from tests.simulation.cluster.story import Event, Layout, Story
from tests.simulation.cluster.world import Line, World
from tests.simulation.virtual_time import Gate, VirtualLoop

BOOTED_AT: Final = 1000.0
"""The daemons take the time 0 for "never"."""
SETTLE_S: Final = 180.0
"""It exceeds the longest image pull of a generated story."""
WARM_UP_S: Final = 5.0
"""The clients open their first connections meanwhile."""
QUIET_S: Final = 2.0


class Stage:
    """A cluster with its clients, for a script to act on. The oracle writes to `outcome`."""

    def __init__(self, world: World, layout: Layout, flags: Sequence[str], outcome: Outcome) -> None:
        self.world = world
        self.outcome = outcome
        self.cluster = Cluster(world, layout, flags)
        self.clients = Clients(self.cluster)
        self.play = Player(self.cluster).play
        self.began_at = world.now

    async def warm_up(self) -> None:
        self.world.spawn(self.clients.run())
        assert await self.settle(), "the cluster did not start"
        await asyncio.sleep(WARM_UP_S)
        await self._wait_until_quiet()
        self.began_at = self.world.now
        self.clients.observer = Oracle(self.cluster, self.clients, self.outcome)

    async def settle(self) -> bool:
        """Wait until all Pods are ready, and every IP has answered. Return False if that does not happen."""
        control_plane = self.cluster.control_plane
        return await self.world.until(lambda: control_plane.is_rolled_out() and self.clients.all_in_use(), SETTLE_S)

    async def _wait_until_quiet(self) -> None:
        for _ in range(int(SETTLE_S)):
            if self.world.now - self.world.changed_at >= QUIET_S:
                return
            await asyncio.sleep(1)

    async def play_all(self, events: Sequence[Event]) -> None:
        """Play events at their times, and wait until nothing moves any more."""
        began_at = self.world.now

        async def play_in_time(event: Event) -> None:
            await asyncio.sleep(began_at + event.at - self.world.now)
            await self.play(event)
            await asyncio.sleep(event.aftermath_s)

        await asyncio.gather(*(self.world.spawn(play_in_time(event)) for event in events))
        if not await self.settle():
            self.outcome.find("the cluster does not recover", "a Pod is not ready, or an IP never answers", self._now)
        await self._wait_until_quiet()

    def timeline(self) -> list[Line]:
        """Return what has happened. The time 0 is the end of the warm-up."""
        return [line._replace(at=line.at - self.began_at) for line in self.world.timeline]

    @property
    def _now(self) -> float:
        return self.world.now - self.began_at


def judge(story: Story, *, stop_at: str = "") -> Outcome:
    """Run a story. If it has the recommended install, and only allowed losses, compare them with those of the default one.

    The story ends early when it shows the symptom `stop_at`.
    """
    outcome = run_story(story, is_enough=lambda so_far: stop_at in so_far.findings)
    if story.layout.recommended and not outcome.findings and oracle.could_be_worse(outcome):
        with_default = replace(story, layout=replace(story.layout, recommended=False))
        # Losses only grow, so the verdict is final once the default install has lost as much.
        default = run_story(
            with_default, is_enough=lambda so_far: not any(oracle.compare(outcome, so_far)), min_s=outcome.lasted_s
        )
        for symptom, detail, service in oracle.compare(outcome, default):
            outcome.find(symptom, detail, outcome.timeline[-1].at, service)
    return outcome


def run_story(story: Story, *, is_enough: Callable[[Outcome], bool] = lambda _: False, min_s: float = 0) -> Outcome:
    """Run a story to its end and for `min_s`, or until its outcome so far is enough."""

    async def script(stage: Stage) -> None:
        playing = stage.world.spawn(stage.play_all(story.events))
        waiting = stage.world.spawn(asyncio.sleep(min_s))
        for task in (playing, waiting):
            while not task.done() and not is_enough(stage.outcome):
                await asyncio.wait([task], timeout=1)
        stage.outcome.lasted_s = stage.world.now - stage.began_at

    return run_script(story.layout, script, seed=story.seed)


def run_script(
    layout: Layout, script: Callable[[Stage], Awaitable[None]], *, seed: int = 0, flags: Sequence[str] = (), warm: bool = True
) -> Outcome:
    """Start a cluster, and run a script once it serves; unless `warm`, at once and without clients. The speakers also get `flags`."""
    outcome = Outcome()
    with _without_garbage_collection(), asyncio.Runner(loop_factory=partial(VirtualLoop, BOOTED_AT)) as runner:
        loop = runner.get_loop()
        world = World(loop, seed)
        loop.set_exception_handler(partial(_log_exception, world))
        with clocks.virtual(loop, seed), _logging_to(world):
            try:
                runner.run(_run(world, layout, flags, script, outcome, warm=warm))
            finally:
                _clean_up(world, runner)
    return outcome


async def _run(
    world: World,
    layout: Layout,
    flags: Sequence[str],
    script: Callable[[Stage], Awaitable[None]],
    outcome: Outcome,
    *,
    warm: bool,
) -> None:
    stage = Stage(world, layout, flags, outcome)
    try:
        if warm:
            await stage.warm_up()
        await script(stage)
    except AssertionError as error:
        error.add_note(report.timeline(stage.timeline()))
        raise
    outcome.timeline = stage.timeline()
    for line in outcome.timeline:
        if line.logged and "Traceback" in line.text:
            outcome.find("an exception is raised", f"{line.source}: {line.text}", line.at)
    stage.clients.observer = None


def _log_exception(world: World, _loop: VirtualLoop, context: dict[str, Any]) -> None:
    """As asyncio does, log what a callback raises, and go on. A model's error is then a finding too."""
    text = "".join(traceback.format_exception(context["exception"]))
    world.timeline.append(Line(world.now, "event loop", text, logged=True))


def _clean_up(world: World, runner: asyncio.Runner) -> None:
    """Let all tasks unwind, also those of killed processes. The story is over, so their errors are of no interest."""
    loop = world.loop
    loop.set_exception_handler(lambda *_: None)
    for process in world.processes:
        process.at_exit.clear()
        process.exited = True
        loop.open(process)
    runner.close()


@contextmanager
def _without_garbage_collection() -> Iterator[None]:
    """A collection would run the `finally` clauses of a killed process, and at a time that no seed decides."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.unfreeze()  # The daemons freeze what exists when their caches are complete.
        if was_enabled:
            gc.enable()


@contextmanager
def _logging_to(world: World) -> Iterator[None]:
    def record(_logger: object, _level: str, fields: dict[str, Any]) -> None:
        text = fields.pop("event")
        fields.pop("part", None)
        if fields.pop("exc_info", None):
            fields["traceback"] = traceback.format_exc()
        details = "".join(f" {name}={value}" for name, value in fields.items())
        world.timeline.append(Line(world.now, Gate.of_context.get().name, text + details, logged=True))
        raise structlog.DropEvent

    before = structlog.get_config()
    structlog.configure(processors=[record], wrapper_class=structlog.make_filtering_bound_logger("info"))
    try:
        yield
    finally:
        structlog.configure(**before)


def _refuse_real_edges(event: str, _arguments: object) -> None:
    """An audit hook. It raises SystemExit, because the daemons confine other exceptions."""
    if event in {"socket.__new__", "subprocess.Popen"} and Gate.of_context.get() is not None:
        raise SystemExit(f"{Gate.of_context.get().name} has gone around speaker/edges.py: {''.join(traceback.format_stack())}")


sys.addaudithook(_refuse_real_edges)
