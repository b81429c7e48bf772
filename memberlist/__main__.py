"""Joins a memberlist cluster and prints its events: `python -m memberlist join --bind IP:PORT --seed IP:PORT`.

Use it to check connectivity and keys between two hosts. It leaves on SIGINT or SIGTERM. Exit status: 0; 1 if no seed answered
or the address is in use; 2 for invalid arguments. It is a full member, so never give it a speaker's name.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import signal
import socket
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, fields
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from memberlist.agent import Agent
from memberlist.config import PORT, Config, lan, wan
from memberlist.effects import Endpoint, Member, MemberEvent
from memberlist.errors import ConfigError
from memberlist.extensions import PROFILE_NAMES
from memberlist.keyring import Keyring, metallb_keyring
from memberlist.profiles import configured
from memberlist.seeds import parse

_LEAVE_S: Final = 1.0


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command; return its exit status."""
    arguments = _parser().parse_args(argv)
    try:
        config = _config(arguments)
        keyring = metallb_keyring(arguments.key_file.read_bytes()) if arguments.key_file else None
    except (ConfigError, OSError) as error:
        sys.stderr.write(f"memberlist: {error}\n")
        return 2
    lines = _Lines(json_lines=arguments.output == "json")
    return asyncio.run(_watch(config, keyring, arguments.seed, lines))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m memberlist", description="A standalone memberlist member.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    join = commands.add_parser("join", help="join a cluster and print its events")
    join.add_argument("--bind", required=True, type=_endpoint, metavar="IP[:PORT]", help="address to listen on (UDP and TCP)")
    join.add_argument(
        "--seed", action="append", default=[], type=_seed, metavar="HOST[:PORT]", help="member to join (repeatable)"
    )
    join.add_argument("--name", default=socket.gethostname(), help="unique member name (default: hostname)")
    join.add_argument("--key-file", type=Path, metavar="FILE", help="MetalLB's memberlist secret (default: no encryption)")
    timing = join.add_mutually_exclusive_group()
    timing.add_argument("--wan", action="store_true", help="use WAN timing, like --ml-wan-config")
    timing.add_argument("--profile", choices=PROFILE_NAMES, help="failure detection profile (default: Go's LAN preset)")
    join.add_argument("--delegate-versions", type=_versions, default=(0, 0, 0), metavar="MIN,MAX,SPOKEN", help="serf: 2,5,4")
    join.add_argument("-o", dest="output", choices=["text", "json"], default="text", help="output format")
    return parser


def _config(arguments: argparse.Namespace) -> Config:
    bind: Endpoint = arguments.bind
    versions = arguments.delegate_versions
    if arguments.profile:
        return configured(arguments.profile, arguments.name, bind.address, bind.port, delegate_versions=versions)
    preset = wan if arguments.wan else lan
    return preset(arguments.name, bind.address, bind.port, delegate_versions=versions)


def _endpoint(text: str) -> Endpoint:
    host = text
    port = str(PORT)
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":") or port
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
    try:
        return Endpoint(ip_address(host), int(port))
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not IP or IP:PORT; IPv6 with a port is [IP]:PORT") from None


def _seed(text: str) -> tuple[str, int]:
    try:
        return parse(text)
    except ConfigError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _versions(text: str) -> tuple[int, int, int]:
    try:
        low, high, spoken = (int(part) for part in text.split(","))
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not three numbers such as 2,5,4") from None
    return low, high, spoken


@dataclass(frozen=True, slots=True)
class _Lines:
    """Prints events, one line each, with seconds since the epoch."""

    json_lines: bool

    def write(self, what: str, **facts: object) -> None:
        """Print an event name and its JSON-serializable fields."""
        at = round(time.time(), 3)
        if self.json_lines:
            line = json.dumps({"at": at, "event": what, **facts})
        else:
            pairs = [f"{name}={fact}" for name, fact in facts.items()]
            line = " ".join([f"{at:.3f}", what, *pairs])
        sys.stdout.write(line + "\n")
        sys.stdout.flush()

    def write_event(self, event: MemberEvent) -> None:
        """Print a member event."""
        facts: dict[str, object] = {}
        for field in fields(event):
            value = getattr(event, field.name)
            if isinstance(value, Member):
                facts |= _facts(value)
            else:
                facts[field.name] = _plain(value)
        self.write(type(event).__name__.lower(), **facts)


def _facts(member: Member) -> dict[str, object]:
    return {
        "name": member.name,
        "address": str(Endpoint(member.address, member.port)),
        "state": member.state.name.lower(),
        "incarnation": member.incarnation,
        "profile": member.profile,
        "meta": member.meta.decode(errors="replace"),
    }


def _plain(value: object) -> object:
    """Convert a value to a JSON-serializable one."""
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    return value if isinstance(value, (int, float)) else str(value)


async def _watch(config: Config, keyring: Keyring | None, seeds: Sequence[tuple[str, int]], lines: _Lines) -> int:
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    agent = Agent(config, keyring=keyring, on_event=lines.write_event)
    try:
        await agent.start()
    except OSError as fault:
        sys.stderr.write(f"memberlist: {fault.strerror or fault}\n")
        return 1
    try:
        lines.write("listening", name=config.name, address=str(agent.endpoint))
        if seeds:
            answered = await agent.join(seeds)
            lines.write("asked", seeds=len(seeds), answered=answered)
            if not answered:
                sys.stderr.write("memberlist: no seed answered; check --seed, the firewall and --key-file\n")
                return 1
        await stop.wait()
        await agent.leave(timeout_s=_LEAVE_S)
        lines.write("left", rejections=agent.rejections())
    finally:
        await agent.stop()
    return 0


if __name__ == "__main__":
    sys.exit(main())
