"""Keeps the process's status, logs its changes, and renders it as Prometheus metrics."""

from __future__ import annotations

from typing import Final

from api_ip.election import Election
from api_ip.interface import Snapshot
from api_ip.rank import Rank
from api_ip.reachability import Attempts
from config.api_ip import ADVICE, Problem, Status
from metallb_py.telemetry.log_protocol import Logger

PREFIX: Final = "metallb_api_ip_"


class Reporter:
    """The status, and the log of its changes."""

    def __init__(self, ip: str, log: Logger) -> None:
        self.status = Status(ip)
        self._log = log

    def problem(self, problem: Problem, detail: str) -> None:
        """Set a problem, or clear it if `detail` is empty. Only its beginning and its end are logged."""
        if detail:
            if problem not in self.status.problems:
                self._log.warning(problem.value, detail=detail, advice=ADVICE[problem])
            self.status.problems[problem.value] = detail
        elif self.status.problems.pop(problem, None):
            self._log.info("problem_resolved", problem=problem.value)

    def election(self, now: float, election: Election, rank: Rank, link: Snapshot) -> None:
        """Record the state after a step of the election."""
        if now >= election.knows_other_nics_at:
            self.problem(Problem.FOREIGN_HOST, _foreign_host(election.foreign_host(now), link.mac))
        interface_fault = link.fault
        if not interface_fault and election.cut_off(now):
            interface_fault = f"another NIC hears the holder, but {self.status.interface} does not"
        self.problem(Problem.INTERFACE, interface_fault)
        unreachable = rank.reachability.unreachable_at is not None
        self.problem(Problem.UNREACHABLE, "other nodes could not connect to the IP here" if unreachable else "")
        self.problem(Problem.CANNOT_CONNECT, self._connection_failure(election.attempts))
        self.problem(Problem.OTHER_CLUSTER, _naming("the API server has another CA at", rank.other_cluster(now)))
        self.problem(Problem.HEARTBEATS, _naming("only ARP or NDP arrives from", election.peers.filtered(now)))
        self.problem(Problem.DEAF_PEER, _naming("no frame arrives at", election.peers.deaf(now)))
        self.holder(election.reason or "", holding=election.holding)

    def _connection_failure(self, attempts: Attempts) -> str:
        if not attempts.failing:
            return ""
        if attempts.holder_works:
            return f"the holder answers on {self.status.interface}, but this node routes the IP elsewhere"
        return "new connections from this node to the holder fail"

    def holder(self, reason: str, *, holding: bool) -> None:
        """Record whether this node holds the IP."""
        status = self.status
        if holding == status.holder:
            return
        status.holder = holding
        status.reason = reason
        if holding:
            status.claims += 1
        self._log.info("ip_claimed" if holding else "ip_released", ip=status.ip, interface=status.interface, reason=reason)


def _foreign_host(mac: bytes | None, own_mac: bytes) -> str:
    if mac is None:
        return ""
    if mac == own_mac:
        return "another program on this node"
    return mac.hex(":")


def _naming(text: str, macs: list[bytes]) -> str:
    """Return a problem's detail that ends in these MAC addresses; empty if there are none."""
    if not macs:
        return ""
    listed = ", ".join(mac.hex(":") for mac in macs)
    return f"{text} {listed}"


def metrics(status: Status) -> str:
    """Return the metrics in Prometheus' text format."""
    problems = {f',problem="{problem}"': problem in status.problems for problem in Problem}
    lines = []
    for name, kind, meaning, samples in (
        ("holder", "gauge", "1 if this node holds the IP.", {"": status.holder}),
        ("problem", "gauge", "1 while this node has the problem.", problems),
        ("claims_total", "counter", "Times that this process claimed or adopted the IP.", {"": status.claims}),
        ("resets_total", "counter", "Packets sent to reset a previous holder's connections.", {"": status.resets}),
    ):
        lines += [f"# HELP {PREFIX}{name} {meaning}", f"# TYPE {PREFIX}{name} {kind}"]
        lines += [f'{PREFIX}{name}{{ip="{status.ip}"{labels}}} {value:d}' for labels, value in samples.items()]
    return "\n".join(lines) + "\n"
