"""Follows how the news of a dead node travels to the ingress controller: the speakers' marks, and Traefik's list of Pods."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import datetime

from lab.cluster import stacked
from lab.harness.testbed import Testbed


class DeadBackend:
    """The victim's Pod behind the ingress controller. Create it just before the fault; times are seconds from then."""

    def __init__(self, bed: Testbed, target: str) -> None:
        self._bed = bed
        self._target = target
        self._ip = stacked.pod_ips(bed.cluster, "backend")[bed.victim]
        self._traefiks = stacked.pod_ips(bed.cluster, "ingress")
        self._began = time.time()
        self.dropped_s: float | None = None
        """When poll() first saw that the announcing node's Traefik no longer lists the Pod."""

    def poll(self) -> None:
        """Ask the Traefik that gets the client's traffic."""
        if self.dropped_s is not None:
            return
        for node in self._bed.entry_nodes()[self._target] - {self._bed.victim}:
            if self._ip not in stacked.traefik_servers(self._bed.cluster, node, self._traefiks[node]):
                self.dropped_s = round(time.time() - self._began, 1)

    def marked_s(self) -> float | None:
        """Return when a speaker first logged that it had marked Pods."""
        since_fault = [round(at - self._began, 1) for at in self._mark_times() if at > self._began]
        return min(since_fault, default=None)

    def _mark_times(self) -> Iterator[float]:
        for node in self._bed.cluster.nodes:
            for log in self._bed.cluster.hosts[node].disk.glob("log/pods/*/speaker/*.log"):
                for line in log.read_text().splitlines():
                    if '"pods_marked_not_ready"' in line:
                        yield datetime.fromisoformat(line.split()[0]).timestamp()
