"""Generates a sequence of random faults as a pure function of a seed.

In each round a fault starts every 2 to 5 s and has its own duration, so faults overlap. All end with the round. At most a
minority of the nodes is affected at any time.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from lab.faults.model import AnyFault, ApiStop, Delay, Freeze, Kill, LinkDown, Loss, OneWay, Partition
from lab.network.topology import CLIENT, CONTROL_PLANE

ROUND_S: Final = 30.0
FIRST_S: Final = 1.0
BETWEEN_S: Final = (2.0, 5.0)
ANYWHERE: Final = "*"


class _Deed(msgspec.Struct, frozen=True, tag_field="fault"):
    """An action that is no fault of lab.faults. It is printed as its tag and its fields."""

    def __str__(self) -> str:
        return " ".join(msgspec.to_builtins(self).values())


class KillProcess(_Deed, frozen=True, tag="kill-process"):
    """Kill a container, which its kubelet restarts. With ANYWHERE, on whichever node it runs."""

    node: str
    name: str


class Exclude(_Deed, frozen=True, tag="exclude"):
    """A node gets the label that excludes it from load balancing: its addresses move as planned."""

    node: str


class Drain(_Deed, frozen=True, tag="drain"):
    """A node is cordoned and its Pods move, as with `kubectl drain --ignore-daemonsets`: addresses stay."""

    node: str


class Narrow(_Deed, frozen=True, tag="narrow"):
    """Change the L2Advertisement's nodeSelectors to exclude one node."""

    node: str


class Forbid(_Deed, frozen=True, tag="forbid"):
    """The API server answers 403 to a daemon, as it does briefly after a restart before RBAC is loaded."""

    daemon: str


class Write(_Deed, frozen=True, tag="write"):
    """A tenant writes an invalid annotation to a Service; TEXTS has the values."""

    annotation: str
    text: str

    def __str__(self) -> str:
        return f"write {self.text} {self.annotation}"


class BreakStreams(_Deed, frozen=True, tag="break-streams"):
    """Every connection to the API server is reset, as by a load balancer that restarts."""


TEXTS: Final = {
    "digits": "9" * 100_000,
    "list": "65000:1," * 10_000,
    "control": "\x1b[2J\x07\r\u202e" * 10_000,
    "deep": "[" * 100_000,
    "script": "١٢٣.४५६.①" * 1_000,
}
ANNOTATIONS: Final = (
    "metallb.io/loadBalancerIPs",
    "metallb.io/address-pool",
    "metallb.io/allow-shared-ip",
    "lb.metallb-py.io/keep-address-for",
    "lb.metallb-py.io/bgp-communities",
)
ApiAction = Exclude | Drain | Narrow | Forbid | Write
"""Faults made through the API server, which must be undone there."""
OneShot = KillProcess | BreakStreams
"""Faults that end by themselves."""
Action = AnyFault | OneShot | ApiAction


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """An action starts `at_s` after its round began and is undone at `ends_s`; both are equal for one that ends by itself."""

    at_s: float
    ends_s: float
    action: Action


Round = tuple[Step, ...]
"""The steps of a round in order of their start. All are undone ROUND_S after it began."""


class _Choices:
    """The possible actions. A kind is (its maker, given a node; shortest and longest seconds; whether it affects that node)."""

    def __init__(self, rng: random.Random, nodes: Sequence[str]) -> None:
        self._rng = rng
        self._nodes = nodes
        self.kinds: list[tuple[Callable[[str], Action], float, float, bool]] = [
            (Kill, 3.0, 8.0, True),
            (Freeze, 0.1, 1.0, True),
            (LinkDown, 0.2, 3.0, True),
            (lambda node: Partition(((node,), tuple(each for each in nodes if each != node))), 2.0, 6.0, True),
            (lambda node: OneWay(node, self._other(node)), 2.0, 6.0, True),
            (lambda node: OneWay(node, CLIENT), 1.0, 4.0, True),
            (lambda node: Partition(((node,), (CONTROL_PLANE,))), 2.0, 8.0, True),
            (lambda node: KillProcess(node, "speaker"), 0.0, 0.0, True),
            (lambda _: KillProcess(ANYWHERE, "controller"), 0.0, 0.0, False),
            (lambda _: ApiStop(), 0.1, 8.0, False),
            (lambda _: BreakStreams(), 0.0, 0.0, False),
            (lambda _: Forbid(rng.choice(("controller", "speaker"))), 1.0, 6.0, False),
            (lambda _: Write(rng.choice(ANNOTATIONS), rng.choice(tuple(TEXTS))), 1.0, 8.0, False),
            (lambda _: Loss(round(rng.uniform(0.5, 5.0), 1)), 2.0, 8.0, False),
            (lambda _: Delay(float(rng.randint(1, 30))), 2.0, 8.0, False),
            (Exclude, 3.0, 6.0, True),
            (Drain, 3.0, 6.0, True),
            (Narrow, 3.0, 6.0, True),
        ]

    def _other(self, node: str) -> str:
        return self._rng.choice([each for each in self._nodes if each != node])


def plan(seed: int, rounds: int, nodes: Sequence[str]) -> tuple[Round, ...]:
    """Return this many rounds for a seed, for three nodes or more. A longer plan of the same seed starts like a shorter one.

    Raises:
        ValueError: with fewer nodes every fault would disable half of the cluster.
    """
    if len(nodes) < 3:
        raise ValueError(f"chaos needs 3 nodes or more, not {len(nodes)}")
    rng = random.Random(seed)  # noqa: S311 - Must be reproducible.
    choices = _Choices(rng, nodes)
    return tuple(_round(rng, choices, nodes) for _ in range(rounds))


def _round(rng: random.Random, choices: _Choices, nodes: Sequence[str]) -> Round:
    steps: list[Step] = []
    at = FIRST_S
    while at < ROUND_S:
        step = _step(rng, choices, nodes, steps, at)
        if step is not None:
            steps.append(step)
        at += rng.uniform(*BETWEEN_S)
    return tuple(steps)


def _step(rng: random.Random, choices: _Choices, nodes: Sequence[str], before: Sequence[Step], at: float) -> Step | None:
    """Return an action that is allowed at this moment, given the active ones; None when the random choice is not allowed."""
    active = [each for each in before if each.ends_s > at]
    make, least_s, most_s, on_node = rng.choice(choices.kinds)
    hit = {each.action.node for each in active if hasattr(each.action, "node")} | {
        name for each in active for name in _cut(each.action) if name in nodes
    }
    healthy = [node for node in nodes if node not in hit]
    if on_node and len(hit) + 1 > (len(nodes) - 1) // 2:  # The affected nodes must stay a minority.
        return None
    action = make(rng.choice(healthy))
    lasts_s = rng.uniform(least_s, most_s) if most_s else 0.0
    if not on_node and any(type(each.action) is type(action) for each in active):
        return None
    return Step(at_s=round(at, 3), ends_s=round(min(at + lasts_s, ROUND_S), 3), action=action)


def _cut(action: Action) -> tuple[str, ...]:
    """Return the nodes that a cut isolates; for a partition, its first group, which is a single node."""
    match action:
        case OneWay(sender, _):
            return (sender,)
        case Partition(groups):
            return groups[0]
    return ()
