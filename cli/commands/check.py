"""`lbctl check FILE…`: validates configuration files by the rules of the daemons, the webhooks and the API server.

It needs no cluster. cli.gitops reads the files, cli.check validates them.
"""

from __future__ import annotations

import argparse
import json
import sys

from cli.check import foreign
from cli.check.validate import check
from cli.documents import UNREADABLE, unreadable
from cli.documents.placeholders import UNRESOLVED
from cli.documents.trees import at, reference
from cli.gitops.releases import Tool, find
from cli.gitops.repository import read
from cli.options import DEFAULT_NAMESPACE, EXIT_ERROR, EXIT_OK, EXIT_PROBLEM
from config.kinds import GROUP
from config.problem import Severity


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    parser.description = (
        "Validate MetalLB resources and Helm values without a cluster. Directories are searched recursively. "
        "Pass related files together, so that conflicts between them are found."
    )
    parser.epilog = "example: lbctl check clusters/production"
    parser.add_argument("files", nargs="+", metavar="FILE", help="YAML or JSON file, directory, or - for standard input")
    parser.add_argument(
        "-n", "--namespace", help=f"namespace of metallb-py (default: that of its Helm release, else {DEFAULT_NAMESPACE})"
    )
    parser.add_argument("-o", "--output", choices=("text", "json"), default="text", help="output format (default: text)")


def run(options: argparse.Namespace) -> int:
    """Return the exit status: 0 valid (warnings allowed), 1 invalid, 2 something or everything could not be checked."""
    documents, unread = read(options.files)
    releases = find(documents)
    found = [*unread, *check(documents, options.namespace, releases)]
    objects = len(
        {
            (one.file, one.line, reference(one.value).name)
            for one in documents
            if at(one.value, "apiVersion", "").startswith(f"{GROUP}/")
        }
    )
    checked = objects or releases or any(one.named or at(one.value, "spec.type", "") == "LoadBalancer" for one in documents)
    if not checked and not any(one.problem.severity is Severity.ERROR for one in found):
        message = "nothing was checked: found no MetalLB resources, LoadBalancer Services or Helm values"
        found.append(unreadable(" ".join(options.files), 0, message, "check the path"))
    errors = sum(one.problem.severity is Severity.ERROR for one in found)
    if options.output == "json":
        print(json.dumps([one.as_json() for one in found], indent=2, ensure_ascii=False))
    else:
        for one in found:
            if one.problem.code == UNREADABLE:
                print(f"lbctl: {one}", file=sys.stderr)
            else:
                print(one)
        places = {(one.file, one.line) for one in found if one.problem.code == foreign.FOREIGN}
        legacy = [one.value for one in documents if (one.file, one.line) in places]
        if replacement := foreign.replacement(legacy, options.namespace or DEFAULT_NAMESPACE):
            print(f"\nreplace with:\n\n{replacement}")
        known = sum(one.tool is not Tool.UNKNOWN for one in releases)
        helm = f"; checked the values of {known} Helm releases" if known else ""
        print(f"{objects} objects, {errors} errors, {len(found) - errors} warnings{helm}")
    codes = {one.problem.code for one in found}
    if UNREADABLE in codes or (UNRESOLVED in codes and not errors):
        return EXIT_ERROR
    return EXIT_PROBLEM if errors else EXIT_OK
