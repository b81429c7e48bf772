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

from tests.support.simulated_cluster import clocks, report
from tests.support.simulated_cluster.foreign_frames import ForeignFrames
from tests.support.simulated_cluster.outcome import Finding, Outcome
from tests.support.simulated_cluster.stage import Stage
from tests.support.simulated_cluster.story import Layout, Story
from tests.support.simulated_cluster.world import Line, World
from tests.support.virtual_time import Gate, VirtualLoop

BOOTED_AT: Final = 1000.0
"""The daemons take the time 0 for "never"."""
COLLECT_ABOVE_BLOCKS: Final = 4_000_000
"""About 600 MiB. Finished clusters are in the oldest generation, which a process of pytest hardly ever collects by itself."""


def run_story(story: Story, flags: Sequence[str] = ()) -> Outcome:
    """Run a story to its end. The findings say where it violates the promise."""
    play = Stage.play_in_sequence if story.sequential else Stage.play_overlapping

    async def script(stage: Stage) -> None:
        stage.check_diagnosis()
        await play(stage, story.events)
        stage.check_diagnosis()

    return run_script(story.layout, script, seed=story.seed, flags=flags)


def run_script(
    layout: Layout, script: Callable[[Stage], Awaitable[None]], *, seed: int = 0, flags: Sequence[str] = (), warm: bool = True
) -> Outcome:
    """Start a cluster, and run a script once it serves; unless `warm`, at once and without clients.

    The speakers also get `flags`.
    """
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
    foreign_frames = ForeignFrames(stage.cluster)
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
            outcome.add(Finding("an exception is raised", f"{line.source}: {line.text}", line.at))
    for at, node, offence, cause in foreign_frames.sent:
        outcome.add(Finding(f"a node sends {offence}", f"{node}, by {cause}", at - stage.began_at))
    stage.clients.observer = None
    stage.cluster.packet_path.watcher = None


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
    if sys.getallocatedblocks() > COLLECT_ABOVE_BLOCKS:
        gc.collect()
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
