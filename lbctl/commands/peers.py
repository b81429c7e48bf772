"""`lbctl peers`: lists the BGP sessions with their state, their prefix count, and why one is down."""

from __future__ import annotations

import argparse
from collections.abc import Iterable

from msgspec import UNSET

from lbctl.analysis.bgp.peers import NodeProblem, Session, all_known, findings, listed, warnings
from lbctl.analysis.repeats import merged
from lbctl.facts import collect
from lbctl.facts.model import Facts
from lbctl.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags
from lbctl.output.formats import format_data, format_message, format_table

HEADERS = ("NODE", "PEER", "ADDRESS", "ASN", "STATE", "PREFIXES", "REASON")
_IN_TABLE = frozenset({"LB042", "LB230"})
"""The codes of a session that is down, and of one that flaps."""


def lines(entries: Iterable[Session | NodeProblem], *, wide: bool = False) -> list[str]:
    """Return the sessions as a table, followed by the problems of each node's peers. Pure."""
    entries = list(entries)
    rows = [_row(entry) for entry in entries if isinstance(entry, Session)]
    printed = format_table(HEADERS, rows, wide=wide).splitlines()
    for text in _problem_texts(entries):
        printed += format_message(text).splitlines()
    return printed


def _problem_texts(entries: Iterable[Session | NodeProblem]) -> list[str]:
    return [f"{entry.node}: {entry.problem}" for entry in entries if isinstance(entry, NodeProblem)]


def _row(session: Session) -> tuple[str, ...]:
    node = session.node or "-"
    address = session.address
    if ":" in address:
        address = f"[{address}]"
    asn = str(session.peer_asn or "any")
    up = session.up
    state = {True: "up", False: "down", None: "unknown"}[up]
    prefixes = ""
    reported = session.reported
    if reported is not None and reported.wanted is not UNSET:
        sent = reported.sent if up else 0
        prefixes = f"{sent}/{reported.wanted}"
    why = session.flapping if up else session.cause
    if reported is not None and reported.source:
        why += f"; source address {reported.source}"
    return node, session.peer, f"{address}:{session.port}", asn, state, prefixes, why


def render(facts: Facts, output: str) -> int:
    """Print the sessions; return the exit status: 0 all are established, 1 one is not, 2 unknown."""
    entries = listed(facts)
    problems = list(findings(facts))
    known = all_known(facts)
    if output in {"json", "yaml"}:
        print(format_data([entry.as_data() for entry in entries], output))
    elif entries or problems:
        print("\n".join(lines(entries, wide=output == "wide")))
        shown = set(_problem_texts(entries))
        remarks = (*problems, *warnings(facts))
        unlisted = [remark for remark in remarks if remark.code not in _IN_TABLE and remark.text not in shown]
        for problem in merged(unlisted):
            print(format_message(f"{problem.code}: {problem.text}"))
    elif facts.objects_of("BGPPeer") == ():
        print("No BGPPeers found.")
    else:
        print("No BGP sessions found on the queried speakers." if known else "Cannot read BGPPeers.")
    if problems:
        return EXIT_PROBLEM
    return EXIT_OK if known else EXIT_ERROR


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "peers")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    return collect.run("peers", lambda facts: render(facts, options.output), options)
