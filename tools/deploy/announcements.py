"""Checks that the Services that were announced before a deployment still are, with the same IPs."""

from __future__ import annotations

import json
import time
from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from tools.deploy import services, shell
from tools.deploy.cluster import Cluster
from tools.deploy.shell import DeployError

PATIENCE_S: Final = 30.0
ANNOUNCED: Final = "Announced"


class Announcement(msgspec.Struct, frozen=True):
    """A Service that some node announces. `status` is that of `lbctl services`."""

    addresses: frozenset[str]
    status: str


class Baseline(msgspec.Struct, frozen=True):
    """The Helm revision before a deployment, or 0, and what it announced."""

    revision: int
    announced: dict[str, Announcement]


def read(cluster: Cluster, namespace: str) -> tuple[dict[str, Announcement], list[str]]:
    """Return the announced Services by namespace/name, and those whose state is unknown."""
    command = cluster.lbctl("services", "-A", "--metallb-namespace", namespace, "-o", "json")
    result = shell.attempt(command, timeout_s=shell.CHANGE_TIMEOUT_S)
    if not result.stdout.startswith("["):
        raise DeployError(f"cannot read the Services: {shell.complaint(result)}", "`lbctl doctor` says why.", command)
    announced = {}
    unknown = []
    for row in json.loads(result.stdout):
        key = f"{row['namespace']}/{row['name']}"
        if row["status"] == "Unknown":
            unknown.append(key)
        elif row["nodes"] and row["status"] in {ANNOUNCED, "Broken"}:
            announced[key] = Announcement(frozenset(row["addresses"]), row["status"])
    return announced, unknown


def lost(before: Mapping[str, Announcement], now: Mapping[str, Announcement]) -> list[str]:
    """Return the Services that are no longer announced, have lost an IP, or have become broken."""
    keys = []
    for key, old in before.items():
        new = now.get(key)
        if new is None or not old.addresses <= new.addresses or new.status not in {ANNOUNCED, old.status}:
            keys.append(key)
    return keys


def require_kept(cluster: Cluster, namespace: str, baseline: Baseline, skipped: Collection[str]) -> None:
    """Wait for the Services of the baseline; raise DeployError for those that do not return. Deleted ones do not count."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        wanted = set(map(services.key, services.load_balancers(cluster))).difference(skipped)
        announced, _ = read(cluster, namespace)
        missing = [key for key in lost(baseline.announced, announced) if key in wanted]
        if not missing:
            return
        if time.monotonic() >= deadline:
            raise DeployError(
                f"these Services are no longer announced as before: {', '.join(missing)}",
                f'{services.explain(missing[0])} If that is intended, add SKIP_SERVICES="{" ".join([*skipped, *missing])}".',
            )
        time.sleep(2)
