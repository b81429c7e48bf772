"""`lbctl check FILE…`: validates configuration files by the rules of the daemons, the webhooks and the API server.

It needs no cluster. lbctl.gitops reads the files, lbctl.check validates them.
"""

from __future__ import annotations

import argparse
import functools
import json
import sys
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from config.kinds import GROUP
from config.problem import Severity
from lbctl.check import foreign
from lbctl.check.validate import check
from lbctl.documents import UNREADABLE, Document, FileProblem, unreadable
from lbctl.documents.placeholders import UNRESOLVED
from lbctl.documents.trees import at, reference
from lbctl.gitops.releases import Tool, find
from lbctl.gitops.repository import LEFT_OUT, UNREAD, content, read, texts
from lbctl.options import DEFAULT_NAMESPACE, EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, CommandError, add_filename_flag
from lbctl.output import not_checked
from lbctl.output.formats import format_line

_NOT_CHECKED: Final = frozenset({LEFT_OUT, UNREAD, UNRESOLVED})
"""The codes that say what was not checked. In JSON, their severity is "warning"."""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    parser.description = (
        "Validate MetalLB resources and Helm values without a cluster. Directories are searched recursively. "
        "Pass related files together, so that conflicts between them are found."
    )
    parser.epilog = "example: lbctl check clusters/production"
    parser.add_argument("files", nargs="*", metavar="FILE", help="YAML or JSON file, directory, or - for standard input")
    add_filename_flag(parser, "the same, as in kubectl (repeatable)")
    parser.add_argument(
        "-n", "--namespace", help=f"namespace of metallb-py (default: that of its Helm release, else {DEFAULT_NAMESPACE})"
    )
    parser.add_argument("-o", "--output", choices=("text", "json"), default="text", help="output format (default: text)")


def run(options: argparse.Namespace) -> int:
    """Return the exit status: 0 valid (warnings allowed), 1 invalid, 2 something or everything could not be checked."""
    files = [*options.filename, *options.files]
    if not files:
        raise CommandError("name a file, a directory, or - for standard input")
    load = functools.cache(content)  # A pipe can be read only once.
    documents, unread = read(files, load=load)
    releases = find(documents)
    problems = [*unread, *check(documents, options.namespace, releases, texts(files, load))]
    objects = _count_objects(documents)
    errors = sum(located.problem.severity is Severity.ERROR for located in problems)
    has_other_checked = any(_counts_as_checked(document) for document in documents)
    checked = objects or releases or has_other_checked
    if not checked and not errors:
        message = "nothing was checked: found no MetalLB resources, LoadBalancer Services or Helm values"
        problems.append(unreadable(" ".join(files), 0, message, "check the path"))
        errors += 1
    if options.output == "json":
        print(json.dumps(list(map(_data, problems)), indent=2))
    else:
        _print_problems(problems)
        _print_replacement(problems, documents, options.namespace or DEFAULT_NAMESPACE)
        known = sum(release.tool is not Tool.UNKNOWN for release in releases)
        helm = f"; checked the values of {known} Helm releases" if known else ""
        unchecked = list(filter(_is_not_checked, problems))
        warnings = len(problems) - errors - len(unchecked)
        print(f"{objects} objects, {errors} errors, {warnings} warnings{helm}{not_checked.count(unchecked)}")
    codes = {located.problem.code for located in problems}
    if UNREADABLE in codes:
        return EXIT_ERROR
    if errors:
        return EXIT_PROBLEM
    return EXIT_ERROR if UNRESOLVED in codes else EXIT_OK


def _is_not_checked(located: FileProblem) -> bool:
    problem = located.problem
    says_so = problem.code in _NOT_CHECKED or isinstance(problem, not_checked.Unchecked)
    return says_so and problem.severity is Severity.WARNING


def _data(located: FileProblem) -> dict[str, object]:
    return {**located.as_json(), "not_checked": _is_not_checked(located)}


def _count_objects(documents: Sequence[Document]) -> int:
    """Return the number of MetalLB resources. One that is read several times counts once."""
    distinct = {
        (document.file, document.line, reference(document.value).name)
        for document in documents
        if at(document.value, "apiVersion", "").startswith(f"{GROUP}/")
    }
    return len(distinct)


def _counts_as_checked(document: Document) -> bool:
    return document.named or at(document.value, "spec.type", "") == "LoadBalancer"


def _print_problems(problems: Sequence[FileProblem]) -> None:
    for located in problems:
        if located.problem.code == UNREADABLE:
            print(f"lbctl: {located}", file=sys.stderr)
        elif _is_not_checked(located):
            problem = located.problem
            if isinstance(problem, not_checked.Unchecked):
                problem = replace(problem, message=problem.reason)
            print(format_line(f"{located.place}: {not_checked.line(str(problem))}"))
        else:
            print(format_line(str(located)))


def _print_replacement(problems: Sequence[FileProblem], documents: Sequence[Document], namespace: str) -> None:
    """Print the resources that replace a configuration in another format, if there is one."""
    places = {(located.file, located.line) for located in problems if located.problem.code == foreign.FOREIGN}
    legacy = [document.value for document in documents if (document.file, document.line) in places]
    if replacement := foreign.replacement(legacy, namespace):
        print(f"\nreplace with:\n\n{replacement}")
