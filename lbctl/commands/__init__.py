"""The table of subcommands, and the argument parser built from it.

A subcommand is a module with configure(parser), which adds its arguments, and run(options), which returns the exit status.
"""

from __future__ import annotations

import argparse
import importlib
from collections.abc import Container, Mapping
from typing import Final

from metallb_py.bootstrap.version import VERSION

GROUPS: Final[Mapping[str, Mapping[str, tuple[str, str]]]] = {
    "Inspect": {
        "status": ("lbctl.commands.status", "show a summary of the installation and its problems"),
        "services": ("lbctl.commands.services", "list LoadBalancer Services with their IPs, nodes and state"),
        "pools": ("lbctl.commands.pools", "list IP address pools and their usage"),
        "peers": ("lbctl.commands.peers", "list BGP sessions"),
        "members": ("lbctl.commands.members", "list speakers with their memberlist state and health"),
        "events": ("lbctl.commands.events", "list IP allocations, failovers and other Events"),
        "who": ("lbctl.commands.who", "find the Service or node that uses an IP address"),
        "dashboard": ("lbctl.commands.dashboard", "serve a read-only dashboard on localhost"),
    },
    "Troubleshoot": {
        "probe": ("lbctl.commands.probe", "test an external IP from this machine, as a client sees it"),
        "explain": ("lbctl.commands.explain", "explain a Service's external IP and announcement, or an error code"),
        "doctor": ("lbctl.commands.doctor", "check the cluster for known problems, before or after installing"),
        "report": ("lbctl.commands.report", "create a support bundle (secrets omitted)"),
    },
    "Plan changes": {
        "check": ("lbctl.commands.check", "validate configuration files without a cluster"),
        "diff": ("lbctl.commands.diff", "preview how a configuration change affects Services"),
        "what-if": ("lbctl.commands.what_if", "predict the outages if a node fails, or preview a drain"),
        "migrate": ("lbctl.commands.migrate", "migrate from MetalLB or another load balancer"),
    },
    "Make changes": {
        "maintenance": ("lbctl.commands.maintenance", "move all external IPs off a node, or allow them back"),
        "handover": ("lbctl.commands.handover", "transfer an external IP from one Service to another"),
    },
    "Other": {
        "completion": ("lbctl.commands.completion", "print a shell completion script"),
        "version": ("lbctl.commands.version", "print the version of lbctl and of the installation"),
    },
}
"""Heading → subcommand → its module and summary."""
SUBCOMMANDS: Final = {name: entry for group in GROUPS.values() for name, entry in group.items()}
HIDDEN: Final = {
    "complete": ("lbctl.commands.complete", "print the completions of a command line"),
    "generate": ("lbctl.commands.generate", "regenerate the CRDs and reference pages in a source checkout"),
}


def overview() -> str:
    """Return the grouped list of subcommands for --help."""
    width = max(map(len, SUBCOMMANDS))
    lines = ["Inspect and troubleshoot metallb-py, a load balancer for bare-metal Kubernetes."]
    for heading, group in GROUPS.items():
        lines += ["", f"{heading}:"]
        lines += [f"  {name:{width}}  {summary}" for name, (_, summary) in group.items()]
    return "\n".join(lines)


def build_parser(words: Container[str]) -> argparse.ArgumentParser:
    """Return lbctl's parser. To keep start-up short, only the subcommands among `words` are imported and configured."""
    root = argparse.ArgumentParser(
        prog="lbctl",
        usage="lbctl SUBCOMMAND [flags]",
        description=overview(),
        epilog="Run `lbctl SUBCOMMAND --help` for its flags.\nExit status: 0 OK, 1 problem found, 2 unknown or error.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    root.add_argument("--version", action="version", version=f"lbctl {VERSION}", help="print lbctl's version and exit")
    subparsers = root.add_subparsers(
        dest="subcommand", metavar="SUBCOMMAND", help=argparse.SUPPRESS, prog="lbctl", required=True
    )
    for name, (path, summary) in (SUBCOMMANDS | HIDDEN).items():
        if name in words:
            module = importlib.import_module(path)
            parser = subparsers.add_parser(name, description=f"{summary[0].upper()}{summary[1:]}.")
            parser.set_defaults(run=module.run)
            module.configure(parser)
        elif name not in HIDDEN:
            subparsers.add_parser(name)
    return root
