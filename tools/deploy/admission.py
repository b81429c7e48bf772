"""Asks the API server whether it would accept the release's objects. Helm's own dry run sends it none of them."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from config import yaml_text
from tools.deploy import merge, shell
from tools.deploy.cluster import Cluster
from tools.deploy.helm import Rehearsal
from tools.deploy.installation import Release
from tools.deploy.shell import DeployError

OBJECTS: Final = "OBJECTS"
"""The word in make's OVERWRITE variable that lets Helm replace fields which were edited in the release's objects."""
WORKLOADS: Final = frozenset({"DaemonSet", "Deployment"})
CONFLICT: Final = re.compile(r"(?s)Apply failed with \d+ conflicts?: (.*?)\nPlease review")
CA_BUNDLE_CONFLICT: Final = re.compile(r'conflicts? with "MetalLB"[^\n]*?:(\s+(- )?\S+\.clientConfig\.caBundle)+')
"""A conflict over the CA that the controller has injected, and that the value tls.webhookCA replaces. It is no user's edit."""
DENIAL: Final = re.compile(r" denied (the )?request")
"""What the API server says of an admission policy or webhook."""


def check(cluster: Cluster, release: Release, rehearsal: Rehearsal, overwrite: Sequence[str], file: Path) -> bool:
    """Return whether Helm has to force conflicts with other field managers.

    Raises:
        DeployError: Helm would fail.
    """
    if not (release.exists and rehearsal.is_server_side):
        _require_valid_workloads(cluster, rehearsal.manifest, file)
    if not rehearsal.is_server_side:
        return False
    manifest = rehearsal.manifest if release.exists else _only_crds(rehearsal.manifest)
    if not manifest:
        return False
    result = _apply(cluster, manifest)
    conflicts = CONFLICT.findall(result.stderr)
    edits = [conflict for conflict in conflicts if not CA_BUNDLE_CONFLICT.fullmatch(conflict)]
    if edits:
        _require_overwrite(_refused(manifest, result.stdout), conflicts, overwrite)
    if conflicts:
        result = _apply(cluster, manifest, "--force-conflicts")
    if result.returncode:
        raise _rejection(shell.complaint(result), file)
    return bool(conflicts)


def _only_crds(manifest: str) -> str:
    """Return the objects that an uninstalled release may have left."""
    documents = manifest.split("\n---\n")
    return "\n---\n".join(text for text in documents if "\nkind: CustomResourceDefinition\n" in text)


def _apply(cluster: Cluster, manifest: str, *flags: str) -> subprocess.CompletedProcess[str]:
    """Apply as Helm would, in a dry run."""
    command = cluster.kubectl("apply", "--server-side", "--field-manager=helm", "--dry-run=server", "-f", "-", *flags)
    return shell.attempt(command, timeout_s=shell.CHANGE_TIMEOUT_S, feed=manifest.encode())


def _refused(manifest: str, printed: str) -> list[str]:
    """Return the objects that kubectl does not list as applied. Its errors about conflicts name none."""
    applied = re.findall(r"(?m)^(\w+)\S*/(\S+) ", printed)
    documents = filter(None, yaml_text.load_all(manifest))
    objects = [(document["kind"], document["metadata"]["name"]) for document in documents]
    return [f"{kind}/{name}" for kind, name in objects if (kind.lower(), name) not in applied]


def _require_overwrite(edited: Sequence[str], conflicts: Sequence[str], overwrite: Sequence[str]) -> None:
    names = ", ".join(edited)
    lines = "\n".join(conflicts).replace("\n- ", " ").splitlines()  # One for each field manager of an object.
    if OBJECTS in overwrite or merge.EVERY_KEY in overwrite:
        shell.note(f"Helm will replace the edits of {names}:")
        for line in lines:
            shell.note(f"  {line}")
        return
    listing = "".join(f"\n  {line}" for line in lines)
    variable = shell.make_variable("OVERWRITE", " ".join([*overwrite, OBJECTS]))
    raise DeployError(
        f"fields of {names} were edited, and Helm would refuse to change them:{listing}",
        f"Write into your values what you want to keep of the edits. Then add {variable}, which replaces them.",
    )


def _require_valid_workloads(cluster: Cluster, manifest: str, file: Path) -> None:
    """Validate the workloads as new objects, where Helm will create them or patch them from the client.

    They are tried in the namespace default, because the release's may not exist yet. What only default forbids is ignored.
    """
    documents = filter(None, yaml_text.load_all(manifest))
    workloads = [document for document in documents if document["kind"] in WORKLOADS]
    for workload in workloads:
        workload["metadata"]["namespace"] = "default"
    listing = json.dumps({"apiVersion": "v1", "kind": "List", "items": workloads}, default=str)
    command = cluster.kubectl("create", "--dry-run=server", "--validate=false", "-f", "-")
    result = shell.attempt(command, timeout_s=shell.CHANGE_TIMEOUT_S, feed=listing.encode())
    # kubectl also calls an object invalid that a policy has denied, but policies often exempt the release's namespace.
    errors = "\n".join(line for line in result.stderr.splitlines() if not DENIAL.search(line))
    if " is invalid" in errors or "cannot be handled as" in errors:
        raise _rejection(shell.complaint(result), file)


def _rejection(message: str, file: Path) -> DeployError:
    return DeployError(f"the API server would reject the release: {message}", f"Correct what it names, usually in {file}.")
