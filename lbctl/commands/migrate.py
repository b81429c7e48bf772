"""`lbctl migrate plan|save|convert`: reads the objects, and prints or writes what lbctl.migrate makes of them."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from itertools import groupby
from pathlib import Path

from config.problem import as_json
from config.text import LINE_MAX, sanitize
from lbctl.documents import UNREADABLE, Document
from lbctl.documents.trees import reference
from lbctl.facts import interruptible
from lbctl.facts.api import cluster_name
from lbctl.gitops.repository import read
from lbctl.migrate import applied, helm, manager, repository, target
from lbctl.migrate.block import Block, image_command
from lbctl.migrate.cluster import objects, replaced_objects
from lbctl.migrate.convert import FORMATS
from lbctl.migrate.helm import Upgrade, node_by_node, upgrade
from lbctl.migrate.installed import BGP_MODES, Version, components, format_version, parse_version
from lbctl.migrate.plan import REGISTRY_STEP, Plan, Stated, plan
from lbctl.migrate.progress import STEP as UNFINISHED
from lbctl.migrate.progress import Progress, Stage
from lbctl.migrate.steps import GUIDE, Section
from lbctl.migrate.writing import as_yaml
from lbctl.options import (
    DEFAULT_NAMESPACE,
    EXIT_ERROR,
    EXIT_OK,
    EXIT_PROBLEM,
    CommandError,
    add_connection_flags,
    add_output_flag,
    cluster_flags,
    credentials,
)
from lbctl.output.advice import qualified
from lbctl.output.formats import format_data, format_line
from lbctl.output.shell import shell_text
from lbctl.output.terminal import progress

READY = "Ready to migrate: no prerequisites and no behaviour changes found."
READY_WITH_NOTES = "Ready to migrate: no prerequisites are left."
HOW_TO_ACCEPT = "If you have dealt with an entry marked [NAME] in a way that lbctl cannot see, pass --accept NAME."
WHAT_IF = "To see which outages the switch would shorten, run `lbctl what-if`."
WITHOUT_HELM = f"No Helm release was found. For a switch with manifests, see {GUIDE}#manifests."
WITHHELD = "The commands appear when no entry is left under Prerequisites and Not checked."
MIGRATED = "Nothing to migrate: metallb-py is installed."
WITHHOLDING = frozenset({manager.STEP, REGISTRY_STEP, "extra-resources", "tolerations"})
"""With these prerequisites, an upgrade would be undone, lack its image, delete pools or leave a daemon without a node."""
INCOMPLETE = "Incomplete: no prerequisites found, but not everything could be checked."


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands and their arguments."""
    parser.epilog = "example: lbctl migrate plan"
    subcommands = parser.add_subparsers(dest="action", required=True, metavar="SUBCOMMAND")
    files = "YAML or JSON file, directory, or - for standard input"
    convert = subcommands.add_parser(
        "convert",
        help="convert the configuration of another load balancer",
        description=f"Convert the configuration of {', '.join(FORMATS)} (MetalLB: before 0.13). "
        "Directories are searched recursively. Resources go to standard output, unsupported settings to standard error.",
        epilog="example: lbctl migrate convert old.yaml > new.yaml",
    )
    convert.add_argument("files", nargs="+", metavar="FILE", help=files)
    convert.add_argument(
        "-n", "--namespace", default=DEFAULT_NAMESPACE, help=f"namespace of the new resources (default: {DEFAULT_NAMESPACE})"
    )
    planning = subcommands.add_parser(
        "plan",
        help="list prerequisites and behaviour changes of replacing MetalLB",
        description="List the prerequisites and behaviour changes of replacing MetalLB, and print the commands that "
        "switch. Reads the cluster, or files and directories (recursively). Changes nothing.",
        epilog="example: lbctl migrate plan",
    )
    planning.add_argument("files", nargs="*", metavar="FILE", help=f"{files} (default: read the cluster)")
    planning.add_argument("-n", "--namespace", help=f"namespace of MetalLB (default: detected, else {DEFAULT_NAMESPACE})")
    planning.add_argument(
        "--image-repository", type=_repository, default="", metavar="NAME", help="your metallb-py image, without a tag"
    )
    planning.add_argument(
        "--metallb-version", type=_version, metavar="VERSION", help="the MetalLB release that you run (default: detected)"
    )
    planning.add_argument("--bgp-mode", choices=BGP_MODES, help="MetalLB's BGP mode (default: detected)")
    planning.add_argument(
        "--accept",
        action="append",
        default=[],
        metavar="NAME",
        help="count the prerequisites marked [NAME] as met (repeatable)",
    )
    add_output_flag(planning)
    add_connection_flags(planning)
    saving = subcommands.add_parser(
        "save",
        help="save MetalLB's objects for a rollback without Helm",
        description="Write the objects that a switch with manifests replaces to a file, which the rollback applies. "
        "Once the switch has begun, the file is left as it is.",
        epilog="example: lbctl migrate save metallb-rollback.yaml",
    )
    saving.add_argument("file", type=Path, metavar="FILE", help="the file to write")
    add_connection_flags(saving)


def _version(text: str) -> Version:
    version = parse_version(text)
    if version is None:
        raise argparse.ArgumentTypeError("use a release of MetalLB, such as 0.14.9")
    return version


def _repository(text: str) -> str:
    if not re.fullmatch(r"(?:[\w.:\[\]-]+/)?[\w./-]*", text):
        raise argparse.ArgumentTypeError("use a name without a tag or digest, such as registry.example.org/metallb-py")
    return text


def run(options: argparse.Namespace) -> int:
    """Return the exit status: 0 ready, 1 there are prerequisites or unsupported settings, 2 something could not be checked."""
    actions = {"convert": _convert, "plan": _plan, "save": _save}
    return actions[options.action](options)


def _plan(options: argparse.Namespace) -> int:
    if options.files:
        documents, problems = read(options.files)
        unread = list(map(str, problems))
    else:
        access = credentials(options)
        print(f"cluster: {cluster_name(access)}", file=sys.stderr)
        with progress("lbctl migrate plan: reading the cluster"):
            live, unread = interruptible.run(objects(access, options.namespace))
        documents = [Document("", value) for value in live]
    for text in unread:
        print(f"not checked: {text}", file=sys.stderr)
    namespace = options.namespace or DEFAULT_NAMESPACE
    stated = Stated(
        namespace, options.metallb_version, options.bgp_mode or "", frozenset(options.accept), options.image_repository
    )
    migration = plan(documents, everything=not options.files, stated=stated)
    if migration is None:
        remedy = "check the path" if options.files else "check the context and --namespace"
        raise CommandError(f"nothing was checked: found no MetalLB resources, workloads or Helm values; {remedy}")
    connection = cluster_flags(options)
    if options.cluster:  # Helm has no such flag.
        connection["--server"] = credentials(options).access.server
    upgrades = list(_upgrades(migration, namespace, options, connection))
    status = _exit_status(migration, unread)
    block = None
    begun = migration.progress
    if begun and not (begun.stage is Stage.ROLLING_BACK and UNFINISHED in stated.accepted):
        block = _next_steps(begun, migration, documents, connection)
    elif status == EXIT_OK:
        block = _switch_with_manifests(migration, documents, options, connection)
    if options.output in {"json", "yaml"}:
        print(format_data(_data(migration, upgrades, block, unread, status), options.output))
    else:
        _print(migration, status, is_migrated=not migration.speakers and not options.files)
        _print_commands(migration, upgrades, block)
    for name in sorted(stated.accepted - {step.name for step in migration.steps}):
        print(f"--accept {sanitize(name)}: this plan has no such prerequisite", file=sys.stderr)
    if any(speakers.version is None for speakers in migration.speakers):
        print("MetalLB's version is unknown. Pass --metallb-version to compare with the release that you run.", file=sys.stderr)
    if migration.speakers and options.output not in {"json", "yaml"}:
        if not upgrades and not block:
            print(format_line(WITHOUT_HELM), file=sys.stderr)
        print(format_line(WHAT_IF), file=sys.stderr)
    if options.files:
        print("Only files were read. Run lbctl migrate plan without files to check the cluster too.", file=sys.stderr)
    return status


def _upgrades(migration: Plan, namespace: str, options: argparse.Namespace, connection: Mapping[str, str]) -> Iterator[Upgrade]:
    repository = options.image_repository
    for release in migration.releases:
        plain = upgrade(
            release,
            namespace=namespace,
            repository=repository,
            switches=migration.switches,
            connection=connection,
            nodes=migration.nodes,
            platform=migration.platform,
        )
        speakers = migration.frr_k8s_speakers(release)
        yield node_by_node(plain, speakers, connection) if speakers else plain


def _switch_with_manifests(
    migration: Plan, documents: Sequence[Document], options: argparse.Namespace, connection: Mapping[str, str]
) -> Block | None:
    """Return the commands for a MetalLB from manifests. With frr-k8s, None until its rollout is paused, to go node by node."""
    speakers = migration.applied
    if speakers is None or (migration.with_frr_k8s and not applied.is_paused(speakers)):
        return None
    install = target.choose({}, migration.platform)
    controllers = [part for part in components([document.value for document in documents]) if part.name == "controller"]
    tolerations = [entry for controller in controllers for entry in controller.tolerations]
    commands = applied.switch(speakers, tolerations, install, options.image_repository, connection)
    if not options.image_repository and (delivery := image_command(migration.nodes, connection)):
        commands.insert(0, shell_text("{}", delivery))
    notes = [*install.notes(), f"Keep {applied.saved_file(speakers)} for the rollback. See also {GUIDE}#manifests."]
    return Block("Switch from manifests:", notes, commands, applied.rollback(speakers, migration.platform, connection))


def _next_steps(begun: Progress, migration: Plan, documents: Sequence[Document], connection: Mapping[str, str]) -> Block:
    rollback: Sequence[str] = ()
    if revision := helm.last_of_metallb(documents):
        rollback = helm.way_back(revision, [document.value for document in documents], connection)
    elif applied.is_from_manifests(begun.daemon_set):
        rollback = applied.rollback(begun.daemon_set, migration.platform, connection)
    return begun.block(image_command(migration.nodes, connection), rollback, connection)


def _exit_status(migration: Plan, unread: Sequence[str]) -> int:
    sections = {step.section for step in migration.steps}
    if Section.PREREQUISITE in sections:
        return EXIT_PROBLEM
    if unread or Section.UNKNOWN in sections:
        return EXIT_ERROR
    return EXIT_OK


def _print(migration: Plan, status: int, *, is_migrated: bool) -> None:
    for section, steps in groupby(migration.steps, key=lambda step: step.section):
        print(f"{section.value}:")
        for step in steps:
            print(format_line(f"  {step}", "    "))
    if any(step.acceptable for step in migration.steps):
        print(HOW_TO_ACCEPT)
    if status == EXIT_OK and is_migrated:
        print(MIGRATED)
    elif status == EXIT_OK:
        print(READY_WITH_NOTES if migration.steps else READY)
    elif status == EXIT_ERROR:
        print(INCOMPLETE)


def _print_commands(migration: Plan, upgrades: Sequence[Upgrade], block: Block | None) -> None:
    open_steps = {step.name for step in migration.steps if step.acceptable}
    waits_for_manifests = migration.applied and not migration.with_frr_k8s
    if block:
        blocks = [block]
    elif waits_for_manifests or (upgrades and open_steps & WITHHOLDING):
        print(WITHHELD)
        return
    else:
        blocks = [release.block() for release in upgrades]
    for commands in blocks:
        print(*(qualified(sanitize(line, LINE_MAX)) for line in commands.lines()), sep="\n")


def _data(migration: Plan, upgrades: Sequence[Upgrade], block: Block | None, unread: Sequence[str], status: int) -> object:
    compared = []
    for speakers in migration.speakers:
        version = format_version(speakers.version) if speakers.version else None
        compared.append({"object": str(speakers.ref), "version": version, "bgp_mode": speakers.bgp_mode or None})
    return {
        "ready": status == EXIT_OK,
        "metallb": compared,
        "steps": [
            {"section": step.section.name.lower(), "name": step.name, **as_json(step.problem)} for step in migration.steps
        ],
        "upgrades": [asdict(release) for release in upgrades],
        "unread": unread,
        "block": asdict(block) if block else None,
    }


def _save(options: argparse.Namespace) -> int:
    file: Path = options.file
    live = interruptible.run(replaced_objects(credentials(options)))
    # The ServiceAccount status-reader is ours. A switch creates it before it overwrites any of MetalLB's roles.
    theirs = [document for document in live if reference(document).name != "status-reader"]
    workloads = list(components(theirs))
    runs_ours = any(workload.ours for workload in workloads)
    has_begun = runs_ours or len(theirs) < len(live)
    if has_begun and file.exists():
        print(f"Kept {file}, because the switch has begun.")
        return EXIT_OK
    if runs_ours or not workloads:
        raise CommandError(f"nothing was saved: found no MetalLB from manifests in {DEFAULT_NAMESPACE}; check the context")
    try:
        file.touch(mode=0o600)  # A variable may hold the memberlist key.
        file.write_text(as_yaml([applied.as_manifest(document) for document in theirs]), encoding="utf-8")
    except OSError as error:
        raise CommandError(f"cannot write {file}: {error.strerror}") from None
    print(f"Saved {len(theirs)} objects of MetalLB in {file}.")
    return EXIT_OK


def _convert(options: argparse.Namespace) -> int:
    conversion, problems = repository.convert(options.files, options.namespace)
    if not conversion.known and not problems:
        print(f"lbctl: no supported configuration found; supported formats: {', '.join(FORMATS)}", file=sys.stderr)
        return EXIT_ERROR
    if conversion.documents:
        print(as_yaml(conversion.documents), end="")
    for problem in problems:
        print(problem, file=sys.stderr)
    if any(located.problem.code == UNREADABLE for located in problems):
        return EXIT_ERROR
    return EXIT_PROBLEM if problems else EXIT_OK
