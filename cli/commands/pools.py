"""`lbctl pools`: lists the IP address pools with their usage and advertisements."""

from __future__ import annotations

import argparse
from dataclasses import asdict

from cli.analysis.pools import all_known, findings, pools
from cli.facts import collect
from cli.facts.model import Facts
from cli.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, add_common_flags
from cli.output.formats import format_data, format_message, format_table
from config.text import TextError
from config.values import without_host_bits


def render(facts: Facts, output: str) -> int:
    """Print the pools; return the exit status: 0 OK, 1 a pool has run out of IPs, is invalid or not advertised, 2 unknown."""
    found = pools(facts)
    problems = findings(found, facts) if found or facts.objects_of("IPAddressPool") is not None else []
    if output in {"json", "yaml"}:
        print(format_data({"pools": [asdict(one) for one in found], "findings": [one.as_data() for one in problems]}, output))
    else:
        rows = [
            (one.name, _count(one.in_use), one.available, {True: "yes", False: "no", None: "?"}[one.auto_assign],
             "?" if one.advertisements is None else ", ".join(one.advertisements) or "-", ", ".join(map(_entry, one.addresses)))
            for one in found
        ]  # fmt: skip
        if rows:
            print(
                format_table(
                    ("POOL", "IN USE", "AVAILABLE", "AUTO-ASSIGN", "ADVERTISED BY", "ADDRESSES"), rows, wide=output == "wide"
                )
            )
        elif not problems:
            print("No IPAddressPools found." if all_known(found, facts) else "Cannot read IPAddressPools.")
        for one in problems:
            print(format_message(f"{one.code}: {one.text}. {one.remedy}"))
    return EXIT_PROBLEM if problems else EXIT_OK if all_known(found, facts) else EXIT_ERROR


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
