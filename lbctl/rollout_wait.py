"""Waits for a rollout of the controller and the speakers, and prints its progress, for `lbctl status --wait`."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from lbctl.analysis.daemons import rollout as analysis
from lbctl.analysis.findings import Finding
from lbctl.facts import api, rollout
from lbctl.facts.model import Environment, Facts, Workload
from lbctl.output.formats import format_message
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden
from metallb_py.kube.resources import NODES

POLL_S: Final = 1.0


@dataclass(slots=True)
class RolloutWait:
    """One wait. Afterwards, `awaited` has what has not finished, and `stalled` says why if it never will."""

    awaited: list[str] = field(default_factory=list)
    stalled: list[Finding] = field(default_factory=list)
    _may_list_workloads: bool = True

    async def run(self, client: KubeClient, namespace: str, timeout_s: float) -> None:
        """Return when the rollout has finished or stalled, or after the timeout. It looks at least once.

        Raises:
            KubeError: the Pods cannot be listed.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        await self._observe(client, namespace)
        while self.awaited and not self.stalled and now() < deadline:
            await asyncio.sleep(POLL_S)
            await self._observe(client, namespace)

    async def _observe(self, client: KubeClient, namespace: str) -> None:
        workloads = await self._workloads(client, namespace)
        facts = Facts(lb_namespace=namespace, daemons=await api.read_daemons(client, namespace))
        with suppress(Forbidden):
            nodes = await client.list_all(NODES)
            facts = replace(facts, nodes=tuple(nodes.items))
        awaited = analysis.awaited(facts, workloads)
        for line in awaited:
            if line not in self.awaited:
                print(format_message(line), file=sys.stderr, flush=True)
        self.awaited = awaited
        stalled = analysis.check(facts)
        if stalled is None:  # Unknown: with a node down, the check needs the DaemonSets' rollouts too.
            with suppress(Forbidden):
                environment = Environment(rollouts=await rollout.read(client, namespace))
                stalled = analysis.check(replace(facts, environment=environment))
        self.stalled = stalled or []

    async def _workloads(self, client: KubeClient, namespace: str) -> tuple[Workload, ...] | None:
        if not self._may_list_workloads:
            return None
        try:
            return await rollout.read_workloads(client, namespace)
        except Forbidden:
            self._may_list_workloads = False
            warning = "warning: no permission to list deployments and daemonsets, so this waits only for the Pods to be ready"
            print(format_message(warning), file=sys.stderr, flush=True)
            return None
