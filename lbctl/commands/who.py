"""`lbctl who IP`: finds the Services or the node that use an IP address."""

from __future__ import annotations

import argparse
from dataclasses import asdict, dataclass

from config.model import IPAddress
from config.text import TextError
from config.values import parse_address
from lbctl.analysis.explain.explanation import explain_each
from lbctl.analysis.planners.prediction import compiled
from lbctl.analysis.services.sharing import services_by_address
from lbctl.facts import collect
from lbctl.facts.model import Facts
from lbctl.options import EXIT_ERROR, EXIT_OK, EXIT_PROBLEM, CommandError, add_common_flags
from lbctl.output.formats import format_data, format_message


@dataclass(frozen=True, slots=True)
class AddressUsage:
    """What uses an IP. `known` is false if that could not be determined."""

    address: str
    pool: str | None
    node: str | None
    kept_for: tuple[str, ...]
    services: tuple[str, ...]
    sentences: tuple[str, ...]
    known: bool


def look_up(address: IPAddress, facts: Facts) -> AddressUsage:
    """Return what uses an IP. Pure."""
    pools = compiled(facts).config.pools
    pool = next((str(name) for name, candidate in pools.items() if address in candidate), None)
    node = facts.nodes_by_ip.get(str(address))
    plan = facts.controller_plan
    retained = {} if plan is None else plan.kept_for_deleted
    kept_for = tuple(key for key, entry in retained.items() if str(address) in entry.addresses)
    services = _services_with(address, facts)
    known = bool(services or node) or facts.services is not None or plan is not None

    sentences = [explanation.sentence for explanation in explain_each(services, facts)]
    if node is not None:
        sentences.append(f"{address} is an IP of node {node}.")
    sentences += (f"{address} is retained for the deleted Service {key}." for key in kept_for)
    if not sentences:
        if known:
            sentences = _describe_unused(address, pool, facts)
        else:
            sentences = [f"Cannot determine what uses {address}: not all Services could be read."]
    return AddressUsage(str(address), pool, node, kept_for, tuple(services), tuple(sentences), known)


def _services_with(address: IPAddress, facts: Facts) -> list[str]:
    """Return the Services that have an IP, according to their status or to a daemon."""
    keys = set(services_by_address(facts).get(address, ()))
    return sorted(keys | facts.reported_at(str(address)))


def _describe_unused(address: IPAddress, pool: str | None, facts: Facts) -> list[str]:
    where = ""
    if pool:
        where = f" (in pool {pool})"
    elif facts.objects_of("IPAddressPool") is not None:
        where = " (not in any pool)"
    sentences = [f"No Service uses {address}{where}."]
    if facts.nodes is None:
        sentences.append("Node IPs were not checked.")
    return sentences


def render(facts: Facts, address: IPAddress, output: str) -> int:
    """Print the result; return the exit status: 0 the IP is in use, 1 it is not, 2 unknown."""
    usage = look_up(address, facts)
    if output in {"json", "yaml"}:
        print(format_data(asdict(usage), output))
    else:
        for sentence in usage.sentences:
            print(format_message(sentence))
    if usage.services or usage.node:
        return EXIT_OK
    return EXIT_PROBLEM if usage.known else EXIT_ERROR


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "who 192.0.2.10")
    parser.add_argument("address", metavar="IP", help="IPv4 or IPv6 address")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    try:
        address = parse_address(options.address)
    except TextError as error:
        raise CommandError(f"{error.message}; {error.remedy}") from error
    return collect.run("who", lambda facts: render(facts, address, options.output), options)
