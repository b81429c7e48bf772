"""Checks the record of a chaos run. Each pure function returns a list of findings, empty on success.

They share no code with metallb-py and use only what is visible from outside, such as the client's capture.
"""

from __future__ import annotations

import statistics
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from lab.observation.frames import Frame

MIN_SAMPLES: Final = 8
DESCRIPTOR_WINDOW_S: Final = 65.0
"""The shortest span for a median of descriptors: more than twice the 30 s for which a daemon keeps idle API connections."""


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """One process's resource usage at one time. `name` is Pod and container; `pid` distinguishes restarts.

    `tasks` are asyncio's, as counted by the process itself; None when it did not answer.
    """

    at: float
    name: str
    pid: int
    rss_kib: int
    descriptors: int
    threads: int
    tasks: int | None = None


class GrowthLimits(msgspec.Struct, frozen=True, kw_only=True):
    """How far a process's final usage may exceed its peak in the first half of its life."""

    rss_kib: int = 10 * 1024
    descriptors: int = 10
    threads: int = 4
    tasks: int = 20


class Report(msgspec.Struct, frozen=True):
    """Whether a source says that an IP is announced, and by which node if it names one."""

    source: str
    address: str
    announced: bool
    node: str | None = None


def claims(frames: Iterable[Frame], addresses: frozenset[str]) -> dict[str, list[tuple[float, str]]]:
    """Return the times and MAC addresses of all frames that claim one of these addresses."""
    by_address: dict[str, list[tuple[float, str]]] = {address: [] for address in addresses}
    for frame in frames:
        claim = frame.claims
        if claim is not None and claim[0] in by_address:
            by_address[claim[0]].append((frame.at, claim[1]))
    return by_address


def owners(claimed: Mapping[str, Sequence[tuple[float, str]]], span: tuple[float, float]) -> dict[str, set[str]]:
    """Return the MAC addresses that claimed each address in a span of time."""
    begin, end = span
    return {address: {mac for at, mac in its_claims if begin <= at <= end} for address, its_claims in claimed.items()}


def wrong_owners(
    claimed: Mapping[str, Sequence[tuple[float, str]]],
    calms: Sequence[tuple[float, float]],
    names: Mapping[str, str],
    expected: Mapping[str, str],
) -> list[str]:
    """Check that in a calm only the elected node claims each address: the election depends on facts only.

    Args:
        claimed: the result of claims(); every address is asked for in every calm.
        calms: spans of time without active faults, after every limit for recovery has passed.
        names: the nodes' names by MAC address.
        expected: the node that should own each address.
    """
    findings = []
    for number, calm in enumerate(calms, start=1):
        for address, macs in sorted(owners(claimed, calm).items()):
            who = sorted(names.get(mac, mac) for mac in macs)
            if not macs:
                findings.append(f"calm {number}: nobody answers for {address}")
            elif len(macs) > 1:
                findings.append(f"calm {number}: {', '.join(who)} claim {address}")
            elif who != [expected[address]]:
                findings.append(f"calm {number}: {address} is with {who[0]}, and belongs to {expected[address]}")
    return findings


def false_reports(reports: Iterable[Report], answering: Mapping[str, set[str]], names: Mapping[str, str]) -> list[str]:
    """Check reports against the MAC addresses that answered for each IP at the time."""
    findings = []
    for report in reports:
        nodes = sorted(names.get(mac, mac) for mac in answering.get(report.address, ()))
        if report.announced != bool(nodes) or report.node not in {None, *nodes}:
            claim = f"announced by {report.node or 'a node'}" if report.announced else "not announced"
            findings.append(
                f"{report.source} says {report.address} is {claim}; ARP replies came from {', '.join(nodes) or 'no node'}"
            )
    return findings


def foreign_claims(claimed: Mapping[str, Sequence[tuple[float, str]]], names: Mapping[str, str]) -> list[str]:
    """Check that only nodes ever claim a Service's address."""
    foreign = {(address, mac) for address, all_claims in claimed.items() for _, mac in all_claims if mac not in names}
    return [f"{mac}, which is not a node, claims {address}" for address, mac in sorted(foreign)]


def unassigned(frames: Iterable[Frame], pool: frozenset[str], assigned: frozenset[str]) -> list[str]:
    """Check that no host ever claims an address of the pool that no Service has."""
    stray = {claim for frame in frames if (claim := frame.claims) is not None and claim[0] in pool - assigned}
    return [f"{mac} claims {address}, which no Service has" for address, mac in sorted(stray)]


def lost_addresses(before: Mapping[str, Sequence[str]], after: Mapping[str, Sequence[str]]) -> list[str]:
    """Check that every Service has the same addresses as before."""
    return [
        f"{name} had {', '.join(had)} and has {', '.join(after.get(name, ())) or 'none'}"
        for name, had in sorted(before.items())
        if list(after.get(name, ())) != list(had)
    ]


def growth(samples: Iterable[Sample], allowed: GrowthLimits) -> list[str]:
    """Check for leaks: compare each process's median in the last quarter of its life with its peak in the first half.

    The peak is used because faults lower usage temporarily, for example by closing API connections.
    """
    lives: dict[tuple[str, int], list[Sample]] = defaultdict(list)
    for sample in samples:
        lives[sample.name, sample.pid].append(sample)
    findings = []
    for (name, pid), life in sorted(lives.items()):
        for what in ("rss_kib", "descriptors", "threads", "tasks"):
            series = [value for sample in life if (value := getattr(sample, what)) is not None]
            if len(series) < MIN_SAMPLES:
                continue
            was = max(series[: len(series) // 2])
            recent = len(series) // 4
            if what == "descriptors":
                in_window = [sample for sample in life if life[-1].at - sample.at <= DESCRIPTOR_WINDOW_S]
                recent = max(recent, len(in_window))
            now = statistics.median(series[-recent:])
            if now - was > getattr(allowed, what):
                findings.append(f"{name} (process {pid}): {what} grew from {was:g} to {now:g}")
    return findings
