"""Collects what metallb-py reports about Services, for comparison with the client's capture."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Iterable

from lab.chaos.verdicts import Report
from lab.harness.stage import NAMESPACE, Stage
from lab.paths import LabError
from metallb_py.kube.resources import SERVICES


async def conditions(stage: Stage) -> list[Report]:
    """Return the Announced condition of every Service."""
    reports = []
    for service in (await stage.kube.list(SERVICES, namespace=NAMESPACE))[0]:
        true_conditions = {one.type for one in service.status.conditions or () if one.status == "True"}
        for ingress in service.status.load_balancer.ingress or ():
            reports += [Report("the Announced condition", ingress.ip, "lb.metallb-py.io/Announced" in true_conditions)]
    return reports


async def explanations(stage: Stage, services: Iterable[str]) -> list[Report]:
    """Return what `lbctl explain` says.

    With $KUBECONFIG it also reads the lab's status sockets; with --kubeconfig it cannot.
    """
    kubeconfig, reports = str(stage.paths.kubeconfig), list[Report]()
    environment = os.environ | {"KUBECONFIG": kubeconfig, "METALLB_LAB": str(stage.paths.root)}
    for service in services:
        for source, flags in (("lbctl explain", ()), ("lbctl explain without /status", ("--kubeconfig", kubeconfig))):
            command = sys.executable, "-m", "lbctl", "explain", f"{NAMESPACE}/{service}", "-o", "json", *flags
            process = await asyncio.create_subprocess_exec(*command, env=environment, stdout=asyncio.subprocess.PIPE)
            output, _ = await process.communicate()
            if not output.startswith(b"{"):
                raise LabError(f"{source} failed for {service} with status {process.returncode}")
            answer = json.loads(output)
            reports += (Report(source, ip, process.returncode == 0, answer["announced_by"]) for ip in answer["addresses"])
    return reports
