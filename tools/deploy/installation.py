"""Finds the Helm release to upgrade, and refuses an installation that must not be upgraded this way."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Final

from lbctl.migrate import installed
from lbctl.options import DEFAULT_NAMESPACE
from lbctl.output.shell import pasteable
from tools.deploy import shell
from tools.deploy.cluster import KUBECONFIG_REMEDY, Cluster, Document
from tools.deploy.history import Revision
from tools.deploy.shell import DeployError

DEFAULT_NAME: Final = "metallb"
CHART_NAME: Final = "metallb-py"
FLUX_LABEL: Final = "helm.toolkit.fluxcd.io/name"
MIGRATE: Final = (
    "Migrate instead, which keeps your IPs. `lbctl migrate plan` prints the commands: docs/how-to/migrate-from-metallb.md."
)


@dataclass(frozen=True, slots=True)
class Release:
    """A Helm release. `values` are those that its user has set, and `descriptions` those of its last revisions."""

    name: str = DEFAULT_NAME
    namespace: str = DEFAULT_NAMESPACE
    exists: bool = False
    values: Document = field(default_factory=dict)
    version: str = ""
    revision: int = 0
    descriptions: Mapping[int, str] = field(default_factory=dict)

    @property
    def tag(self) -> str:
        """The tag of its image; empty if it does not exist."""
        image = self.values.get("image") or {}
        return str(image.get("tag") or f"v{self.version}") if self.exists else ""


def find(cluster: Cluster) -> Release:
    """Return the release of metallb-py, or the one to create."""
    release = owner(cluster.items("daemonsets,deployments", "--all-namespaces"))
    entry = _listed(cluster, release)
    if entry is None:
        return release
    require_upgradable(entry)
    revision = int(entry["revision"])
    version = entry["chart"].removeprefix(f"{CHART_NAME}-")
    values = _values(cluster, release, revision)
    descriptions = {past["revision"]: past["description"] for past in _history(cluster, release)}
    return replace(release, exists=True, values=values, version=version, revision=revision, descriptions=descriptions)


def newest_revision(cluster: Cluster, release: Release) -> int:
    """Return the revision that the release has now; 0 if it does not exist."""
    entry = _listed(cluster, release)
    return int(entry["revision"]) if entry else 0


def deployed_revision(cluster: Cluster, release: Release) -> int:
    """Return the last revision that Helm has applied in full; 0 if there is none."""
    entries = _ask(cluster, release, "history", release.name)
    return max((int(entry["revision"]) for entry in entries if entry["status"] == "deployed"), default=0)


def was_rolled_back(cluster: Cluster, release: Release, undone: int, restored: int) -> bool:
    """Return whether the revision after `undone` is a rollback to `restored`."""
    entries = _ask(cluster, release, "history", release.name)
    return any((entry["revision"], entry["description"]) == (undone + 1, f"Rollback to {restored}") for entry in entries)


def earlier_revisions(cluster: Cluster, release: Release) -> list[Revision]:
    """Return the revisions before the current one, as far as Helm keeps them by default."""
    revisions = []
    for entry in _history(cluster, release)[:-1]:
        made_at = datetime.fromisoformat(entry["updated"]).timestamp()
        revisions.append(Revision(made_at, _values(cluster, release, entry["revision"])))
    return revisions


def values_since(cluster: Cluster, release: Release, first: int) -> dict[int, Document]:
    """Return the values of each revision from `first` on that Helm still has."""
    earlier = [number for number in release.descriptions if first <= number < release.revision]
    values_by_revision = {number: _values(cluster, release, number) for number in earlier}
    values_by_revision[release.revision] = release.values
    return values_by_revision


def _history(cluster: Cluster, release: Release) -> list[Document]:
    entries: list[Document] = _ask(cluster, release, "history", release.name, "--max=10")
    return entries


def _listed(cluster: Cluster, release: Release) -> Document | None:
    entries = _ask(cluster, release, "list", "--deployed", "--failed", "--pending", "--uninstalling")
    return next((entry for entry in entries if entry["name"] == release.name), None)


def _values(cluster: Cluster, release: Release, revision: int) -> Document:
    return _ask(cluster, release, "get", "values", release.name, f"--revision={revision}") or {}


def _ask(cluster: Cluster, release: Release, *arguments: str) -> Any:
    command = cluster.helm(*arguments, "-n", release.namespace, "-o", "json")
    result = shell.attempt(command)
    if result.returncode == 0:
        return json.loads(result.stdout)
    message = shell.complaint(result)
    remedy = "Check that the context may read Secrets."
    if "cluster unreachable" in message:  # The kubectl of k3s, k0s and MicroK8s finds a kubeconfig that Helm does not.
        remedy = f"kubectl reaches the cluster, so Helm may lack its kubeconfig. {KUBECONFIG_REMEDY}"
    raise DeployError(f"cannot read the Helm release {release.name}: {message}", remedy, command)


def headline(release: Release, version: str) -> str:
    """Return what deploying this version does to the release."""
    where = f"the release {release.name} in {release.namespace}"
    if not release.exists:
        return f"Install {where}: {version}"
    if release.version == version:
        return f"Update {where}: the version stays {version}"
    verb = "DOWNGRADE" if _numbers(version) < _numbers(release.version) else "Upgrade"
    return f"{verb} {where}: {release.version} → {version}"


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:3]]


def owner(workloads: Sequence[Document]) -> Release:
    """Return the release that the controller and the speakers belong to; the default one if there are none."""
    owners = set()
    for workload in workloads:
        for component in installed.components([workload]):
            metadata = workload["metadata"]
            where = f"{workload['kind']} {metadata['namespace']}/{metadata['name']}"
            # The image may have any name in a mirror, but MetalLB never has METALLB_NAMESPACE set.
            is_ours = component.ours or "METALLB_NAMESPACE" in component.environment
            if not is_ours:
                raise DeployError(f"MetalLB is installed: {where} runs {component.image}", MIGRATE)
            if FLUX_LABEL in metadata.get("labels", {}):
                raise DeployError(
                    f"Flux manages {where}, and would undo an upgrade",
                    "Publish the image and change the HelmRelease: docs/how-to/helm.md#publish-the-image-and-the-chart.",
                )
            name = metadata.get("annotations", {}).get("meta.helm.sh/release-name")
            if not name:
                raise DeployError(
                    f"metallb-py is installed without a Helm release: {where}",
                    "Upgrade it as you installed it, or let Helm adopt it first: docs/how-to/helm.md#the-helm-chart.",
                )
            owners.add((name, metadata["namespace"]))
    if len(owners) > 1:
        releases = ", ".join(f"{namespace}/{name}" for name, namespace in sorted(owners))
        raise DeployError(f"there are several releases: {releases}", "Upgrade each with Helm: docs/how-to/helm.md.")
    if not owners:
        return Release()
    name, namespace = owners.pop()
    return Release(name, namespace)


def require_upgradable(entry: Document) -> None:
    """Raise DeployError unless this entry of `helm list` is a release of our chart that no other command works on."""
    name = entry["name"]
    namespace = entry["namespace"]
    if not entry["chart"].startswith(f"{CHART_NAME}-"):
        raise DeployError(
            f"the Helm release {namespace}/{name} has the chart {entry['chart']}",
            f"If that chart includes ours, upgrade it with Helm. If it is MetalLB's: {MIGRATE}",
        )
    if entry["status"] not in {"deployed", "failed"}:
        record = f"sh.helm.release.v1.{name}.v{entry['revision']}"
        raise DeployError(
            f"the Helm release {namespace}/{name} is {entry['status']}: another Helm command runs, or was killed",
            "If none runs, remove its unfinished revision with "
            f"{pasteable('kubectl delete secret {} -n {}', record, namespace)}.",
        )
