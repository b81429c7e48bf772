"""The fault types, and their effect on the switch as nftables rules and delays. Pure.

Faults accumulate, but a second `loss` or `delay` for the same host replaces the first.

`str(fault)` is the command that injects the fault, and its name in `lab status` and `lab heal`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import permutations
from typing import Final

import msgspec

from lab.network.topology import CONTROL_PLANE, HOST_TAP, SECOND_PORT, SWITCH_TAP, Topology

TABLE: Final = "lab_faults"
MAX_DELAY_MS: Final = 10_000.0
_LOSS_RESOLUTION: Final = 10_000


class FaultError(ValueError):
    """The fault is invalid; the message names the argument and its valid values."""


class Fault(msgspec.Struct, frozen=True, tag_field="fault"):
    """Base class of all faults."""

    @property
    def key(self) -> object:
        """What identifies the fault: it replaces an active one with the same key."""
        return self

    def check(self, topology: Topology) -> None:
        """Raise FaultError or TopologyError if the fault is invalid for this topology."""
        raise NotImplementedError


class NodeFault(Fault, frozen=True):
    """A fault of a whole node."""

    node: str

    @property
    def key(self) -> object:
        """Powering off a frozen node replaces the freeze."""
        return ("node", self.node)

    def check(self, topology: Topology) -> None:
        """Check that the node exists."""
        topology.node(self.node)


class Kill(NodeFault, frozen=True, tag="kill"):
    """A node is powered off: its link is down and its processes are killed."""

    def __str__(self) -> str:
        return f"kill {self.node}"


class Freeze(NodeFault, frozen=True, tag="freeze"):
    """A node's processes and kubelet are paused (SIGSTOP); its kernel keeps running."""

    def __str__(self) -> str:
        return f"freeze {self.node}"


class LinkDown(NodeFault, frozen=True, tag="link-down"):
    """A node's eth0 has no carrier; addresses and routes stay."""

    @property
    def key(self) -> object:
        """Link state is independent of power state."""
        return ("link", self.node)

    def __str__(self) -> str:
        return f"link down {self.node}"


class ApiStop(Fault, frozen=True, tag="api-stop"):
    """The API server is killed and not restarted."""

    def check(self, topology: Topology) -> None:
        """Always valid."""

    def __str__(self) -> str:
        return "api stop"


class Partition(Fault, frozen=True, tag="partition"):
    """A network partition between groups of hosts. Hosts in no group are unaffected."""

    groups: tuple[tuple[str, ...], ...]

    def check(self, topology: Topology) -> None:
        """Check for at least two groups and no duplicate host."""
        if len(self.groups) < 2 or not all(self.groups):
            raise FaultError("a partition needs two groups or more: 'n1,n2 | n3'")
        names = [name for group in self.groups for name in group]
        for name in names:
            topology.machine(name)
        twice = sorted({name for name in names if names.count(name) > 1})
        if twice:
            raise FaultError(f"{', '.join(twice)} cannot be named twice in one partition")

    def __str__(self) -> str:
        return f"partition {' | '.join(','.join(group) for group in self.groups)}"


class OneWay(Fault, frozen=True, tag="one-way"):
    """Frames from one host to another are dropped; the reverse direction works."""

    sender: str
    receiver: str

    def check(self, topology: Topology) -> None:
        """Check for two different hosts."""
        topology.machine(self.sender)
        topology.machine(self.receiver)
        if self.sender == self.receiver:
            raise FaultError(f"{self.sender} cannot be both sender and receiver")

    def __str__(self) -> str:
        return f"one-way {self.sender} {self.receiver}"


class Loss(Fault, frozen=True, tag="loss"):
    """The switch drops a percentage of all frames, or of those to and from one host."""

    percent: float
    machine: str | None = None

    @property
    def key(self) -> object:
        """One for the whole switch, and one per host."""
        return ("loss", self.machine)

    def check(self, topology: Topology) -> None:
        """Check the percentage and the host."""
        if not 0 < self.percent <= 100:
            raise FaultError(f"loss must be above 0 and at most 100 percent, got {self.percent:g}; use heal to remove it")
        if self.machine is not None:
            topology.machine(self.machine)

    def __str__(self) -> str:
        return " ".join(filter(None, (f"loss {self.percent:g}", self.machine)))


class UplinkLoss(Fault, frozen=True, tag="uplink-loss"):
    """Some hosts share an uplink, like virtual machines on one server. It drops a percentage of the frames that cross it."""

    percent: float
    machines: tuple[str, ...]

    def check(self, topology: Topology) -> None:
        """Check the percentage and the hosts."""
        for machine in self.machines:
            Loss(self.percent, machine).check(topology)

    def __str__(self) -> str:
        return f"uplink loss {self.percent:g} {','.join(self.machines)}"


class Delay(Fault, frozen=True, tag="delay"):
    """The switch delays all frames, or those to and from one host."""

    ms: float
    machine: str | None = None

    @property
    def key(self) -> object:
        """One for the whole switch, and one per host."""
        return ("delay", self.machine)

    def check(self, topology: Topology) -> None:
        """Check the delay and the host."""
        if not 0 < self.ms <= MAX_DELAY_MS:
            raise FaultError(f"delay must be above 0 and at most {MAX_DELAY_MS:g} ms, got {self.ms:g}; use heal to remove it")
        if self.machine is not None:
            topology.machine(self.machine)

    def __str__(self) -> str:
        return " ".join(filter(None, (f"delay {self.ms:g}", self.machine)))


AnyFault = Kill | Freeze | LinkDown | ApiStop | Partition | OneWay | Loss | UplinkLoss | Delay


def groups(words: Sequence[str]) -> tuple[tuple[str, ...], ...]:
    """Parse partition groups: 'n1,n2 | n3', or one argument per group."""
    text = " ".join(words)
    parts = text.split("|") if "|" in text else text.split()
    return tuple(tuple(part.replace(",", " ").split()) for part in parts)


def cuts(faults: Iterable[Fault]) -> frozenset[tuple[str, str]]:
    """Return the (sender, receiver) pairs whose frames are dropped."""
    pairs: set[tuple[str, str]] = set()
    for fault in faults:
        match fault:
            case OneWay(sender, receiver):
                pairs.add((sender, receiver))
            case Partition(parts):
                for one, other in permutations(parts, 2):
                    pairs.update((a, b) for a in one for b in other)
    return frozenset(pairs)


def unplugged(faults: Iterable[Fault]) -> frozenset[str]:
    """Return the nodes whose link is down."""
    return frozenset(fault.node for fault in faults if isinstance(fault, Kill | LinkDown))


def silent(faults: Sequence[Fault]) -> frozenset[str]:
    """Return the nodes whose kubelet cannot reach the API server."""
    cut = {name for pair in cuts(faults) if CONTROL_PLANE in pair for name in pair} - {CONTROL_PLANE}
    return unplugged(faults) | cut | {fault.node for fault in faults if isinstance(fault, Freeze)}


def rules(faults: Sequence[Fault]) -> str:
    """Return the switch's drop rules, as a script for `nft -f` that replaces the previous one.

    A broadcast frame passes the hook once for each port it leaves by, so one receiver may lose it and another not.
    """
    lines = [f"table bridge {TABLE}", f"delete table bridge {TABLE}"]
    drops: list[str] = []
    pairs = sorted(cuts(faults))
    if pairs:
        ports = (f'"{a}" . "{b}"' for one, other in pairs for a in _ports(one) for b in _ports(other))
        drops.append(f"iifname . oifname {{ {', '.join(ports)} }} drop")
    for fault in faults:
        if isinstance(fault, Loss | UplinkLoss):
            drops += _loss_rules(fault)
    if drops:
        passed = [f'{end} "{HOST_TAP}*" accept' for end in ("iifname", "oifname")]  # A delayed link's own bridge passes all.
        body = ["type filter hook forward priority 0; policy accept;", *passed, *drops]
        lines += [f"table bridge {TABLE} {{", "  chain forward {", *(f"    {line}" for line in body), "  }", "}"]
    return "\n".join((*lines, ""))


def _loss_rules(fault: Loss | UplinkLoss) -> list[str]:
    share = round(fault.percent * _LOSS_RESOLUTION / 100)
    lost = f"numgen random mod {_LOSS_RESOLUTION} < {share} drop" if share < _LOSS_RESOLUTION else "drop"
    if isinstance(fault, UplinkLoss):
        behind = _port_set(fault.machines)
        return [f"iifname {behind} oifname != {behind} {lost}", f"oifname {behind} iifname != {behind} {lost}"]
    if fault.machine is None:
        return [lost]
    return [f"{end} {_port_set([fault.machine])} {lost}" for end in ("iifname", "oifname")]


def _port_set(machines: Iterable[str]) -> str:
    names = ", ".join(f'"{port}"' for machine in machines for port in _ports(machine))
    return f"{{ {names} }}"


def _ports(machine: str) -> tuple[str, ...]:
    """Return a host's switch port names: direct, delayed, and on a second network."""
    return machine, SWITCH_TAP + machine, SECOND_PORT + machine


def delays(faults: Iterable[Fault], topology: Topology) -> Mapping[str, tuple[float, float]]:
    """Return the outbound and inbound delay in seconds of each delayed host.

    A switch-wide delay applies outbound only, so that it counts once per frame.
    """
    outward = dict.fromkeys((machine.name for machine in topology.machines), 0.0)
    inward = dict(outward)
    for fault in faults:
        if isinstance(fault, Delay):
            for name in outward if fault.machine is None else (fault.machine,):
                outward[name] += fault.ms / 1000
            if fault.machine is not None:
                inward[fault.machine] += fault.ms / 1000
    return {name: (outward[name], inward[name]) for name in outward if outward[name] or inward[name]}
