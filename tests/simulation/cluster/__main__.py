"""The command line of the simulated cluster. It needs no root. The exit status is 1 if a story shows a fault."""

from __future__ import annotations

import argparse
import secrets
import sys
from itertools import count, islice
from pathlib import Path

import msgspec
import yaml

from tests.simulation.cluster import report, story
from tests.simulation.cluster.generate import generate
from tests.simulation.cluster.run import judge
from tests.simulation.cluster.search import Search, cores, shrink_and_save
from tests.simulation.cluster.story import Story

FOLDER = Path("build/stories")


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(prog="python -m tests.simulation.cluster", description=__doc__)
    commands = top.add_subparsers(required=True)

    def command(run: object) -> argparse.ArgumentParser:
        added = commands.add_parser(run.__name__, help=run.__doc__, description=run.__doc__)
        added.add_argument("--nodes", type=int, choices=range(2, 6), default=0, help="give a seed's story this many nodes")
        added.set_defaults(run=run)
        return added

    searching = command(search)
    searching.add_argument("--minutes", type=float, default=10, help="start no story after this time (default: 10)")
    searching.add_argument("--stories", type=int, help="stop after this many stories")
    searching.add_argument("--seed", type=int, help="the first seed (default: a random one)")
    searching.add_argument("--event", action="append", default=[], help="only stories with this event, or another one given")
    searching.add_argument("--jobs", type=int, default=cores(), help="how many stories run at once (default: one per core)")
    searching.add_argument("--no-shrink", action="store_true", help="only list the seeds that fail")
    showing = command(show)
    showing.add_argument("--logs", action="store_true", help="include the daemons' logs in the timeline")
    for each in (showing, command(shrink)):
        each.add_argument("story", help="a seed, or a YAML file")
    return top


def search(options: argparse.Namespace) -> int:
    """Run fresh stories, and shrink the first one for each symptom."""
    events = {kind.__name__: kind for kind in story.AnyEvent.__args__}
    if unknown := set(options.event) - events.keys():
        sys.exit(f"--event: {', '.join(sorted(unknown))} is unknown; choose from {', '.join(events)}")
    wanted = tuple(events[name] for name in options.event) or story.Event
    first = secrets.randbelow(10**9) if options.seed is None else options.seed
    sys.stdout.write(f"Seeds from {first}, {options.jobs} at a time, for at most {options.minutes:g} minutes.\n")
    drawn = (generate(seed, options.nodes) for seed in count(first))
    stories = (each for each in drawn if any(isinstance(event, wanted) for event in each.events))
    run = Search(islice(stories, options.stories), 60 * options.minutes, options.jobs, FOLDER, shrinks=not options.no_shrink)
    return int(bool(run.run()))


def show(options: argparse.Namespace) -> int:
    """Run one story, and print its timeline."""
    told = _story(options)
    outcome = judge(told)
    name = f"{options.story} --nodes {options.nodes}" if options.nodes else options.story
    sys.stdout.write(report.describe(told, outcome, name, logs=options.logs) + "\n")
    return int(bool(outcome.findings))


def shrink(options: argparse.Namespace) -> int:
    """Shrink a story for each of its symptoms."""
    told = _story(options)
    symptoms = judge(told).findings
    for symptom in symptoms:
        sys.stdout.write(shrink_and_save(told, symptom, FOLDER) + "\n")
    if not symptoms:
        sys.stdout.write("No fault.\n")
    return int(bool(symptoms))


def _story(options: argparse.Namespace) -> Story:
    if options.story.isdecimal():
        return generate(int(options.story), options.nodes)
    try:
        return story.load(Path(options.story))
    except (OSError, yaml.YAMLError, msgspec.ValidationError, ValueError) as error:
        sys.stderr.write(f"{options.story}: {error}\n")
        sys.exit(2)


if __name__ == "__main__":
    arguments = parser().parse_args()
    sys.exit(arguments.run(arguments))
