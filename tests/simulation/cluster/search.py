"""Runs fresh stories on all cores, and shrinks the first that shows each symptom."""

from __future__ import annotations

import gc
import os
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from tests.simulation.cluster import health_comparison
from tests.simulation.cluster.shrink import shrink
from tests.support.simulated_cluster import report, story
from tests.support.simulated_cluster.generate import name_of
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.story import Story

PROGRESS_S: Final = 10.0


class _Judged(NamedTuple):
    story: Story
    symptoms: list[str]


@dataclass(frozen=True)
class Search:
    """It stops when `stories` end or `seconds` are over. Shrunk stories are saved in `folder`."""

    stories: Iterator[Story]
    seconds: float
    jobs: int
    folder: Path
    shrinks: bool = True
    compares_health: bool = False

    def run(self) -> dict[str, list[str]]:
        """Return the names of the stories that show each symptom."""
        seeds: dict[str, list[str]] = defaultdict(list)
        judged = failed = 0
        began_at = reported_at = time.monotonic()
        # The workers collect garbage once per story, which is faster than the automatic collections.
        with ProcessPoolExecutor(self.jobs, initializer=gc.disable) as workers:
            running: set[Future[_Judged | str]] = set()
            while True:
                has_time = time.monotonic() - began_at < self.seconds
                while has_time and len(running) < self.jobs and (fresh := next(self.stories, None)):
                    running.add(workers.submit(_judge, fresh, compares_health=self.compares_health))
                if not running:
                    break
                done, running = wait(running, PROGRESS_S, FIRST_COMPLETED)
                for result in (future.result() for future in done):
                    if isinstance(result, str):
                        _say(result)
                        continue
                    judged += 1
                    failed += bool(result.symptoms)
                    for symptom in result.symptoms:
                        if self.shrinks and not seeds[symptom]:
                            running.add(workers.submit(shrink_and_save, result.story, symptom, self.folder))
                        seeds[symptom].append(name_of(result.story))
                        _say(f"{name_of(result.story)} fails: {symptom}")
                if time.monotonic() - reported_at >= PROGRESS_S:
                    reported_at = time.monotonic()
                    _say(f"{reported_at - began_at:.0f} s: {judged} stories, {failed} failed, {len(seeds)} symptoms")
        for symptom, found_by in sorted(seeds.items()):
            _say(f"{symptom}: {' '.join(sorted(found_by))}")
        _say(f"stories: {judged - failed} passed, {failed} failed")
        return seeds


def cores() -> int:
    return len(os.sched_getaffinity(0))


def shrink_and_save(failing: Story, symptom: str, folder: Path) -> str:
    """Return the description of the shrunk story."""
    shrunk = shrink(failing, symptom)
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{failing.seed}-{symptom.replace(':', '').replace(' ', '-')}.yaml"
    path.write_text(story.dump(shrunk))
    return report.describe(shrunk, run_story(shrunk), path) + "\n"


def _judge(fresh: Story, *, compares_health: bool) -> _Judged:
    try:
        outcome = run_story(fresh)
        if compares_health:
            for harm in health_comparison.harms(fresh, outcome):
                _say(f"{name_of(fresh)}: {harm}")
    except (Exception, SystemExit) as error:
        error.add_note(f"in the story {name_of(fresh)}")
        raise
    gc.collect()
    return _Judged(fresh, list(outcome.findings))


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()
