"""Asks `lbctl what-if` before a fault, so that a result can be compared with what was predicted."""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Final

from lab.harness.testbed import TWO_TIERS, Testbed
from lab.paths import LabError

_INGRESSES: Final = {"ingress": "backend", TWO_TIERS: "frontend"}
"""The Ingress of each target behind Traefik."""
_DEPENDENCIES: Final = {"ingress": ("backend",), TWO_TIERS: ("frontend", "backend", "kube-dns")}
"""The rows of `what-if` that such a target needs, besides that of its own Service."""


def what_if(bed: Testbed, targets: Collection[str]) -> dict[str, float | str]:
    """Return each target's outage if the victim fails: the limit in seconds, or a word such as `until_repair`.

    The whole answer is appended to what-if.log, beside the cluster's logs.

    Raises:
        LabError: lbctl gave no answer.
    """
    _publish_ingresses(bed)
    answer = bed.cluster.lbctl("what-if", f"node/{bed.victim}", "--output=json")
    if not answer.stdout:
        raise LabError(f"lbctl what-if failed: {answer.stderr}")
    with (bed.cluster.paths.logs / "what-if.log").open("a", encoding="utf-8") as log:
        log.write(answer.stdout)
    rows = {row["name"]: row for row in json.loads(answer.stdout)["outages"]}
    outages: dict[str, float | str] = {}
    for target in targets:
        needed = [rows[name] for name in (target, *_DEPENDENCIES.get(target, ()))]
        unlimited = [row["outage"] for row in needed if row["outage_s"] is None]
        outages[target] = unlimited[0] if unlimited else max(row["outage_s"] for row in needed)
    return outages


def _publish_ingresses(bed: Testbed) -> None:
    """Give each Ingress its IP, by which lbctl finds the controller. Traefik could publish only one Service's."""
    for target, ingress in _INGRESSES.items():
        if target in bed.ips:
            patch = {"status": {"loadBalancer": {"ingress": [{"ip": bed.ips[target]}]}}}
            bed.cluster.kubectl("patch", f"ingress/{ingress}", "--subresource=status", "--patch", json.dumps(patch))
