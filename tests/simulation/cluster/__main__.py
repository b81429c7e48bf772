"""The command line of the simulated cluster. It needs no root. The exit status is 1 if a story shows a fault."""

from __future__ import annotations

import argparse
import secrets
import sys
from itertools import islice
from pathlib import Path

import msgspec
import yaml

from tests.simulation.cluster import budget as loss_budget
from tests.simulation.cluster.health_comparison import WITHOUT_HEALTH
from tests.simulation.cluster.search import Search, cores, shrink_and_save
from tests.simulation.cluster.shrink import LARGEST_LOSS
from tests.support.simulated_cluster import bad_links, generate, report, story
from tests.support.simulated_cluster.run import run_story
from tests.support.simulated_cluster.story import Story

FOLDER = Path("build/stories")
KINDS = (*generate.KINDS, bad_links.KIND)
SEEDS_MAX = 10**6


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(prog="python -m tests.simulation.cluster", description=__doc__)
    commands = top.add_subparsers(required=True)

    def command(run: object) -> argparse.ArgumentParser:
        added = commands.add_parser(run.__name__, help=run.__doc__, description=run.__doc__)
        added.set_defaults(run=run)
        return added

    searching = command(search)
    searching.add_argument("--minutes", type=float, default=10, help="start no story after this time (default: 10)")
    searching.add_argument("--stories", type=int, help="stop after this many stories")
    searching.add_argument("--seed", type=int, help="the first seed (default: a random one)")
    searching.add_argument("--event", action="append", default=[], help="only stories with this event, or another one given")
    searching.add_argument("--kind", choices=KINDS, help="only stories of this kind (default: all in turn)")
    searching.add_argument("--route-failover", action="store_true", help="only stories with route failover")
    searching.add_argument("--compare-health", action="store_true", help="also play each story without node health")
    searching.add_argument("--no-shrink", action="store_true", help="only list the seeds that fail")
    showing = command(show)
    showing.add_argument("--logs", action="store_true", help="include the daemons' logs in the timeline")
    showing.add_argument("--no-health", action="store_true", help="run the speakers without node health")
    shrinking = command(shrink)
    comparing = command(budget)
    comparing.add_argument("stories", nargs="*", help="only these, by their names in the baseline")
    comparing.add_argument("--record", action="store_true", help="make today's losses the baseline")
    for each in (showing, shrinking):
        each.add_argument("story", help="a generated one, such as sequential/17 or overlapping/17/basic, or a YAML file")
    for each in (searching, showing, shrinking):
        each.add_argument("--nodes", type=int, choices=range(2, 6), default=0, help="give a seed's story this many nodes")
    for each in (searching, comparing):
        each.add_argument("--jobs", type=int, default=cores(), help="how many stories run at once (default: one per core)")
    return top


def search(options: argparse.Namespace) -> int:
    """Run fresh stories, and shrink the first one for each symptom."""
    events = {kind.__name__: kind for kind in story.AnyEvent.__args__}
    if unknown := set(options.event) - events.keys():
        sys.exit(f"--event: {', '.join(sorted(unknown))} is unknown; choose from {', '.join(events)}")
    wanted = tuple(events[name] for name in options.event) or story.Event
    first = secrets.randbelow(10**9) if options.seed is None else options.seed
    sys.stdout.write(f"Seeds from {first}, {options.jobs} at a time, for at most {options.minutes:g} minutes.\n")
    kinds = [options.kind] if options.kind else KINDS
    drawn = (generate.by_name(f"{kind}/{seed}", options.nodes) for seed in range(first, first + SEEDS_MAX) for kind in kinds)
    stories = (each for each in drawn if any(isinstance(event, wanted) for event in each.events))
    if options.route_failover:
        stories = (each for each in stories if each.layout.route_failover)
    run = Search(
        islice(stories, options.stories),
        60 * options.minutes,
        options.jobs,
        FOLDER,
        shrinks=not options.no_shrink,
        compares_health=options.compare_health,
    )
    return int(bool(run.run()))


def show(options: argparse.Namespace) -> int:
    """Run one story, and print its timeline."""
    told = _story(options)
    outcome = run_story(told, WITHOUT_HEALTH if options.no_health else ())
    name = f"{options.story} --nodes {options.nodes}" if options.nodes else options.story
    sys.stdout.write(report.describe(told, outcome, name, logs=options.logs) + "\n")
    return int(bool(outcome.findings))


def shrink(options: argparse.Namespace) -> int:
    """Shrink a story for each of its symptoms. If it has none, shrink it for its largest loss."""
    told = _story(options)
    outcome = run_story(told)
    if not outcome.findings and not outcome.failures:
        sys.stdout.write("No fault.\n")
        return 0
    for symptom in outcome.findings or [LARGEST_LOSS]:
        sys.stdout.write(shrink_and_save(told, symptom, FOLDER) + "\n")
    return int(bool(outcome.findings))


def budget(options: argparse.Namespace) -> int:
    """Compare the losses of a fixed set of stories with their baseline."""
    stories = loss_budget.stories()
    if unknown := set(options.stories) - stories.keys():
        sys.exit(f"{', '.join(sorted(unknown))}: no such story; {loss_budget.BASELINE} has the names")
    chosen = {name: stories[name] for name in options.stories or stories}
    if options.record:
        costs = loss_budget.record(chosen, options.jobs)
    elif missing := loss_budget.unrecorded(chosen, loss_budget.read_baseline()):
        sys.exit(f"Some stories are new or have changed. Run: {report.COMMAND} budget --record {' '.join(missing)}")
    else:
        costs = loss_budget.measure(chosen, options.jobs)
    baseline = loss_budget.read_baseline()
    objections = [f"FAULT {objection}" for objection in loss_budget.objections(costs, baseline)]
    sys.stdout.writelines(f"{line}\n" for line in (*loss_budget.summary(costs, baseline), *objections))
    return int(bool(objections))


def _story(options: argparse.Namespace) -> Story:
    if generated := generate.by_name(options.story, options.nodes):
        return generated
    try:
        return story.load(Path(options.story))
    except (OSError, yaml.YAMLError, msgspec.ValidationError, ValueError) as error:
        sys.stderr.write(f"{options.story}: {error}\n")
        sys.exit(2)


if __name__ == "__main__":
    arguments = parser().parse_args()
    sys.exit(arguments.run(arguments))
