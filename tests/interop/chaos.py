"""Five sessions to three kinds of router under random faults, chosen by a seed.

    python -m tests.interop.chaos --seconds 300 --seed 7

Every few seconds the faults pause, and every router must have exactly the planned routes. tests/interop/test_bgp_chaos.py runs
a minute of it. Needs root.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from lab.routers.model import Bfd, Kind, Neighbor, ReceivedRoute, Router
from lab.routers.process import Daemon, started
from speaker.decide.world import Service, TrafficPolicy
from tests.interop.matrix import NAMESPACES, OUR_AS, ROUTER_AS
from tests.interop.node import Speaker, speaking
from tests.interop.peers import CABLES, US, wired
from tests.support.builders_speaker import a_service
from tests.support.networks.hosts import ip, sysctl
from tests.support.speaker.bgp.objects import an_object

SESSIONS: Final = {
    "frr4": (Kind.FRR, "192.0.2.10", "192.0.2.1", OUR_AS),
    "frr6": (Kind.FRR, "2001:db8:1::10", "2001:db8:1::1", ROUTER_AS),
    "bird4": (Kind.BIRD, "198.51.100.10", "198.51.100.1", OUR_AS),
    "bird6": (Kind.BIRD, "2001:db8:2::10", "2001:db8:2::1", ROUTER_AS),
    "gobgp4": (Kind.GOBGP, "192.168.20.10", "192.168.20.1", OUR_AS),
}
"""Name → the router, our address, its address, and our AS there: two of the sessions stay within one AS."""
SERVICES: Final = 40
BFD: Final = Bfd(interval_ms=100, multiplier=10)
"""A second of silence: on a busy machine a process may well say nothing for a third of one."""
AGREEMENT_S: Final = 60.0
"""How long the routers may take to have what is planned: some wait before they take a session again."""
TROUBLE_S: Final = 8.0
"""How long things go wrong before the tables are compared."""


@dataclass(slots=True)
class Outcome:
    """What happened, and what routers had that was not planned, or had not."""

    seed: int
    troubles: Counter[str] = field(default_factory=Counter)
    comparisons: int = 0
    routes: int = 0
    longest_s: float = 0.0
    """The longest time that it took until all tables agreed."""
    differences: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        done = ", ".join(f"{count} {name}" for name, count in sorted(self.troubles.items()))
        return (
            f"seed {self.seed}: {done}; {self.routes} routes compared at {self.comparisons} moments, "
            f"{len(self.differences)} differences, agreed within {self.longest_s:.1f} s"
        )


def described(kind: Kind) -> Router:
    """A router with its ends of the sessions. BIRD keeps routes over restarts.

    FRR gets no BFD with iBGP: that is multihop before the first BGP session, which FRR 10.3 refuses while BFD is down.
    """
    neighbors = tuple(
        Neighbor(
            name=name,
            asn=our_as,
            address=ours,
            local=theirs,
            hold_time_s=9,
            graceful_restart_s=30 if kind is Kind.BIRD else 0,
            bfd=None if kind is Kind.GOBGP or (kind is Kind.FRR and our_as == ROUTER_AS) else BFD,
        )
        for name, (there, ours, theirs, our_as) in SESSIONS.items()
        if there is kind
    )
    return Router(kind=kind, asn=ROUTER_AS, router_id=f"192.0.2.{20 + len(kind)}", neighbors=neighbors)


def configuration(chance: random.Random) -> list[Mapping[str, Any]]:
    """The objects of a user who cannot make up his mind."""
    objects = [
        an_object("IPAddressPool", "pool", addresses=["198.18.0.0/24", "2001:db8:9::/120"]),
        an_object(
            "BFDProfile",
            "quick",
            receiveInterval=BFD.interval_ms,
            transmitInterval=BFD.interval_ms,
            detectMultiplier=BFD.multiplier,
        ),
        an_object(
            "BGPAdvertisement", "all", localPref=200, communities=chance.sample(["64512:1", "64512:2", "large:64512:1:2"], 2)
        ),
    ]
    if chance.random() < 0.5:
        objects.append(
            an_object(
                "BGPAdvertisement", "wide", aggregationLength=26, aggregationLengthV6=122, peers=chance.sample([*SESSIONS], 2)
            )
        )
    for name, (kind, ours, theirs, our_as) in SESSIONS.items():
        if chance.random() < 0.1:
            continue
        peer = {
            "myASN": our_as,
            "peerASN": ROUTER_AS,
            "peerAddress": theirs,
            "sourceAddress": ours,
            "dualStackAddressFamily": True,
        }
        more: dict[str, Any] = {"holdTime": chance.choice(["9s", "12s"]), "enableGracefulRestart": kind is Kind.BIRD}
        if kind is not Kind.GOBGP:
            more["bfdProfile"] = "quick"
        objects.append(an_object("BGPPeer", name, version="v1beta2", **peer, **more))
    return objects


def a_random_service(chance: random.Random, number: int) -> Service:
    """A Service that may have endpoints here, elsewhere or nowhere."""
    address = chance.choice([f"198.18.0.{number}", f"2001:db8:9::{number:x}", f"198.18.0.{number} 2001:db8:9::{number:x}"])
    policy = chance.choice([*TrafficPolicy])
    return a_service(f"s{number}", address, policy=policy, ready_on=chance.choice(["node", "node other", "other", ""]))


class Run:
    """One run: the routers, the speaker, and what is done to them."""

    def __init__(self, seed: int, routers: Mapping[Kind, Daemon], speaker: Speaker) -> None:
        self.chance = random.Random(seed)  # noqa: S311 - to be repeated, not to be secret
        self.outcome = Outcome(seed)
        self._routers = routers
        self._speaker = speaker
        self._objects = configuration(self.chance)
        self._services = {number: a_random_service(self.chance, number) for number in range(1, SERVICES)}
        self._troubles: Mapping[str, tuple[int, Callable[[], Awaitable[None]]]] = {
            "Service changes": (30, self._change_services),
            "configurations": (4, self._change_configuration),
            "resets by routers": (4, self._reset),
            "kills of ExaBGP": (1, lambda: self._kill("exabgp")),
            "kills of its helper": (1, lambda: self._kill("helper")),
            "pauses of BFD": (1, self._pause),
            "links down": (1, self._pull),
        }

    async def go(self, seconds: float) -> None:
        """Make trouble, rest, compare; until the time is over."""
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        self._speaker.apply(self._objects, *self._services.values())
        while loop.time() < end:
            rest = min(end, loop.time() + TROUBLE_S)
            while loop.time() < rest:
                names = [*self._troubles]
                (name,) = self.chance.choices(names, [self._troubles[one][0] for one in names])
                self.outcome.troubles[name] += 1
                await self._troubles[name][1]()
                await asyncio.sleep(self.chance.random() * 0.2)
            await self._compare()

    async def _change_services(self) -> None:
        for number in self.chance.sample(range(1, SERVICES), self.chance.randint(1, 8)):
            if self.chance.random() < 0.3:
                self._services.pop(number, None)
            else:
                self._services[number] = a_random_service(self.chance, number)
        self._speaker.serve(*self._services.values())

    async def _change_configuration(self) -> None:
        self._speaker.apply(configuration(self.chance), *self._services.values())

    async def _reset(self) -> None:
        name = self.chance.choice([*SESSIONS])
        kind, ours, _, _ = SESSIONS[name]
        command = {Kind.FRR: f"clear bgp {ours}", Kind.BIRD: f"restart {name}", Kind.GOBGP: f"neighbor {ours} reset"}[kind]
        await asyncio.to_thread(self._routers[kind].query, command)

    async def _kill(self, child: str) -> None:
        with contextlib.suppress(KeyError, ProcessLookupError):  # It may be dead already.
            os.kill(self._speaker.us.children()[child], signal.SIGKILL)

    async def _pause(self) -> None:
        """Stop our BFD process for longer than the routers wait for it."""
        pid = self._speaker.paths.report().pid
        with contextlib.suppress(ProcessLookupError):
            if pid is not None:
                os.kill(pid, signal.SIGSTOP)
                await asyncio.sleep(self.chance.random() + 1.1 * BFD.interval_ms * BFD.multiplier / 1000)
                os.kill(pid, signal.SIGCONT)

    async def _pull(self) -> None:
        port = self.chance.choice([port for port, _, _, _ in CABLES])
        ip(US, f"link set {port} down")
        await asyncio.sleep(self.chance.random() * 2)
        ip(US, f"link set {port} up")

    async def _compare(self) -> None:
        """Wait until all tables are as planned; what is still different after that is a finding."""
        planned = {name: self._speaker.planned(name) for name in SESSIONS}
        heard: dict[str, dict[str, ReceivedRoute]] = {}

        def agreed() -> bool:
            heard.clear()
            heard.update({name: {} for name in SESSIONS})
            for router in self._routers.values():
                for prefix, paths in router.routes().items():
                    for one in paths:
                        inside = SESSIONS[one.neighbor][3] == ROUTER_AS
                        heard[one.neighbor][prefix] = one if inside else replace(one, local_pref=None)
            return heard == planned

        self.outcome.comparisons += 1
        self.outcome.routes += sum(map(len, planned.values()))
        began = time.monotonic()
        try:
            await self._speaker.us.until(agreed, "agreement", AGREEMENT_S)
        except AssertionError:
            self.outcome.differences += _differences(planned, heard)
        self.outcome.longest_s = max(self.outcome.longest_s, time.monotonic() - began)


def _differences(
    planned: Mapping[str, Mapping[str, ReceivedRoute]], heard: Mapping[str, Mapping[str, ReceivedRoute]]
) -> Iterator[str]:
    for name, routes in planned.items():
        for prefix in sorted(routes.keys() | heard[name].keys()):
            wanted, seen = routes.get(prefix), heard[name].get(prefix)
            if wanted != seen:
                yield f"{name} {prefix}: planned {wanted}, heard {seen}"


async def chaos(seconds: float, seed: int, folder: Path) -> Outcome:
    """Run it; the outcome has the differences."""
    with wired(), contextlib.ExitStack() as stack:
        for port, there, _, _ in CABLES:
            for namespace, device in ((US, port), (there, "port")):  # Or addresses would be gone with the carrier.
                sysctl(namespace, f"ipv6/conf/{device}/keep_addr_on_down", 1)
        routers = {kind: stack.enter_context(started(described(kind), NAMESPACES[kind], folder / kind)) for kind in Kind}
        async with speaking(folder / "run") as speaker:
            made = Run(seed, routers, speaker)
            await made.go(seconds)
            if made.outcome.differences:
                print(*speaker.us.log.lines[-100:], sep="\n", file=sys.stderr)  # noqa: T201 - for whoever looks for the cause
            return made.outcome


def main() -> int:
    """Run from the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.interop.chaos", description="BGP under random trouble.")
    parser.add_argument("--seconds", type=float, default=300.0)
    parser.add_argument("--seed", type=int, default=7)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        outcome = asyncio.run(chaos(options.seconds, options.seed, Path(folder)))
    print(outcome, *outcome.differences, sep="\n")  # noqa: T201 - a command
    return 1 if outcome.differences else 0


if __name__ == "__main__":
    sys.exit(main())
