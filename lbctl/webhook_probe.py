"""Finds out for `lbctl doctor` whether the API server reaches the validating webhook.

With failurePolicy Ignore nothing reports a failed call. So this creates a pool that only the webhook rejects, as a dry run.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from config.kinds import GROUP
from config.text import MESSAGE_MAX, sanitize
from lbctl.analysis.doctor.framework import CheckResult
from lbctl.analysis.findings import Finding
from lbctl.facts.model import Facts
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from metallb_py.kube.resources import resource_of

WEBHOOK: Final = rf'webhook "(create\.)?ipaddresspoolvalidationwebhook\.{GROUP}"'
"""A pattern. The name has no prefix in MetalLB."""
OVERLAPPING_POOL: Final = {
    "apiVersion": f"{GROUP}/v1beta1",
    "kind": "IPAddressPool",
    "metadata": {"generateName": "lbctl-doctor-"},
    "spec": {"addresses": ["192.0.2.0/31", "192.0.2.0/32"]},
}
PASSED: Final = CheckResult("processes", "the API server reaches the webhook", ())


async def run(client: KubeClient, facts: Facts) -> CheckResult:
    """Return the result of the check. It is skipped for a user who may not create pools."""
    ready = [pod for pod in facts.daemons_of("controller") if pod.ready]
    serving = [pod for pod in ready if pod.argument("webhook-mode") != "disabled"]
    if not serving:
        return replace(PASSED, known=False, skipped="no ready controller serves the webhook")
    try:
        await client.create(resource_of("IPAddressPool"), OVERLAPPING_POOL, namespace=facts.lb_namespace, dry_run=True)
    except KubeError as error:
        return _of_rejection(error)
    finding = Finding("LB170", "the API server admits an invalid IPAddressPool (dry run)", advisory=True)
    return replace(PASSED, warnings=(finding,))


def _of_rejection(error: KubeError) -> CheckResult:
    message = sanitize(error.message, MESSAGE_MAX)
    if re.search(f"{WEBHOOK} denied", error.message):
        return PASSED
    if re.search(f"failed calling {WEBHOOK}", error.message):
        return replace(PASSED, findings=(Finding("LB170", f"the API server rejects every IPAddressPool: {message}"),))
    if "cannot create resource" in error.message:
        return _skipped("that needs permission to create IPAddressPools, for a dry run")
    return _skipped(message)


def _skipped(reason: str) -> CheckResult:
    return replace(PASSED, known=False, skipped="the webhook was not tried", left_out=(f"the webhook: {reason}",))
