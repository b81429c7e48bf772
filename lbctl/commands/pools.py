"""`lbctl pools`: lists the IP address pools with their usage and advertisements."""

from __future__ import annotations

import argparse
from dataclasses import asdict

from config.text import TextError
from config.values import without_host_bits
from lbctl.analysis.addresses.pools import PoolUsage, all_known, findings, pools
from lbctl.facts import collect
from lbctl.facts.model import Facts
from lbctl.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags
from lbctl.output.formats import format_data, format_message, format_table

HEADERS = ("POOL", "IN USE", "AVAILABLE", "AUTO-ASSIGN", "ADVERTISED BY", "ADDRESSES")


def render(facts: Facts, output: str) -> int:
    """Print the pools; return the exit status: 0 OK, 1 a pool has run out of IPs, is invalid or not advertised, 2 unknown."""
    usages = pools(facts)
    problems = []
    if usages or facts.objects_of("IPAddressPool") is not None:
        problems = findings(usages, facts)
    known = all_known(usages, facts)
    if output in {"json", "yaml"}:
        data = {
            "pools": [asdict(usage) for usage in usages],
            "findings": [problem.as_data() for problem in problems],
        }
        print(format_data(data, output))
    else:
        if usages:
            rows = [_row(usage) for usage in usages]
            print(format_table(HEADERS, rows, wide=output == "wide"))
        elif not problems:
            print("No IPAddressPools found." if known else "Cannot read IPAddressPools.")
        for problem in problems:
            print(format_message(f"{problem.code}: {problem.text}. {problem.remedy}"))
    if problems:
        return EXIT_PROBLEM
    return EXIT_OK if known else EXIT_ERROR


def _row(usage: PoolUsage) -> tuple[str, ...]:
    auto_assign = {True: "yes", False: "no", None: "?"}[usage.auto_assign]
    advertised_by = "?"
    if usage.advertisements is not None:
        advertised_by = ", ".join(usage.advertisements) or "-"
    addresses = ", ".join(_entry(text) for text in usage.addresses)
    return usage.name, _count(usage.in_use), usage.available, auto_assign, advertised_by, addresses


def _entry(text: str) -> str:
    """Return an entry of spec.addresses, and what it means if that is not what it says."""
    try:
        network = without_host_bits(text)
    except TextError:
        return text
    return f"{text} (= {network})" if network else text


def _count(number: int | None) -> str:
    return "?" if number is None else str(number)


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "pools")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    return collect.run("pools", lambda facts: render(facts, options.output), options)
