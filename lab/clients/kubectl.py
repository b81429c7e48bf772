"""The administrator's blocking access to a lab: kubectl, and direct requests, which take a fraction of its CPU."""

from __future__ import annotations

import functools
import os
import ssl
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from config import yaml_text
from lab.clients.kubeconfig import admin_access
from lab.paths import FILES, REPO_ROOT, LabError, Paths
from lab.runtime.processes import BASE_PATH, GO_ENV
from metallb_py.kube.auth import Access

MANIFESTS: Final = tuple((FILES / "manifests" / name).resolve() for name in ("crds", "base"))
INGRESS_MANIFESTS: Final = (FILES / "manifests" / "ingress-nginx").resolve()
TUTORIAL: Final = (FILES / "tutorial").resolve()
COMMAND_TIMEOUT_S: Final = 600.0
REQUEST_TIMEOUT_S: Final = 60.0


_CLUSTER_SCOPED: Final = {
    "Namespace",
    "Node",
    "ClusterRole",
    "ClusterRoleBinding",
    "CustomResourceDefinition",
    "IngressClass",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionPolicyBinding",
    "ValidatingWebhookConfiguration",
}
_PLURAL_ES: Final = ("s", "x", "ch")


class CommandError(LabError):
    """A command or the API server returned an error. `status` is the HTTP status, or 0 without one."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class Kubectl:
    """Access to the lab in a state directory. `env` is the environment in which kubectl, helm and lbctl find it."""

    def __init__(self, paths: Paths) -> None:
        self.kubeconfig = paths.kubeconfig
        self.kubectl = paths.binaries / "kubectl"
        caches = ("KUBECACHEDIR", "HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME")  # Not in the home directory.
        self.env = {
            **os.environ,
            **GO_ENV,
            **dict.fromkeys(caches, str(paths.api / "cache")),
            "KUBECONFIG": str(self.kubeconfig),
            "PATH": f"{paths.binaries}:{Path(sys.executable).parent}:{BASE_PATH}",
        }

    def execute(self, command: Sequence[str | Path], stdin: str = "", *, check: bool) -> subprocess.CompletedProcess[str]:
        """Run a program; raise CommandError if it times out, or with `check` if it fails."""
        line = " ".join(map(str, command))
        try:
            done = subprocess.run(
                command,
                input=stdin,
                env=self.env,
                cwd=REPO_ROOT,
                capture_output=True,
                text=True,
                timeout=COMMAND_TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise CommandError(f"{line} timed out after {COMMAND_TIMEOUT_S:g} s") from None
        if check and done.returncode:
            raise CommandError(f"{line}: {done.stderr.strip() or done.stdout.strip()}")
        return done

    def run(self, *words: str | Path, stdin: str = "", check: bool = True) -> str:
        """Return the output of kubectl."""
        return self.execute(["kubectl", *words], stdin, check=check).stdout

    def apply(self, *paths: Path, namespace: str = "") -> list[str]:
        """Apply files or directories of manifests; return a line for every object."""
        words = [f"--filename={path}" for path in paths]
        return self.run("apply", *words, *([f"--namespace={namespace}"] if namespace else [])).splitlines()

    def send(self, *paths: Path, namespace: str = "") -> list[str]:
        """Apply manifests without kubectl, in a tenth of the time. Fields set by other managers are kept."""
        return self.apply_documents(documents(paths), namespace=namespace, merged_by_server=True)

    def delete(self, kind: str, name: str, *, namespace: str) -> None:
        """Delete an object if it exists."""
        metadata = {"name": name, "namespace": namespace}
        self.delete_documents([{"apiVersion": _API_VERSION.get(kind, "v1"), "kind": kind, "metadata": metadata}])

    def delete_documents(self, unwanted: Iterable[Mapping[str, Any]]) -> None:
        """Delete the objects that these documents describe, if they exist."""
        for document in unwanted:
            meta = document["metadata"]
            try:
                self._call("DELETE", _path(document, meta.get("namespace") or "default", meta["name"]))
            except CommandError as error:
                if error.status != HTTPStatus.NOT_FOUND:
                    raise

    def apply_documents(
        self, wanted: Iterable[Mapping[str, Any]], *, namespace: str = "", merged_by_server: bool = False
    ) -> list[str]:
        """Create objects, or merge-patch existing ones; a None value removes a field.

        `merged_by_server` uses server-side apply, which needs complete objects and also merges lists.
        """
        lines = []
        for document in wanted:
            meta = document["metadata"]
            inside = meta.get("namespace") or namespace or "default"
            body = msgspec.json.encode(document)
            done = "created"
            try:
                self._call("POST", _path(document, inside, "").rstrip("/"), body)
            except CommandError as error:
                if error.status != HTTPStatus.CONFLICT:
                    raise
                path = _path(document, inside, meta["name"])
                if merged_by_server:
                    self._call("PATCH", f"{path}?fieldManager=lab&force=true", body, "application/apply-patch+yaml")
                else:
                    self._call("PATCH", path, body, "application/merge-patch+json")
                done = "configured"
            lines.append(f"{document['kind'].lower()}/{meta['name']} {done}")
        return lines

    def patch(self, kind: str, name: str, changes: Mapping[str, Any], *, namespace: str = "") -> None:
        """Merge-patch an existing object; a None value removes a field."""
        path = _path({"apiVersion": _API_VERSION.get(kind, "v1"), "kind": kind}, namespace, name)
        self._call("PATCH", path, msgspec.json.encode(changes), "application/merge-patch+json")

    def get(self, kind: str, name: str, *, namespace: str = "") -> dict[str, Any]:
        """Return an object.

        Raises:
            CommandError: it does not exist, or the API did not answer.
        """
        response = self._call("GET", _path({"apiVersion": _API_VERSION.get(kind, "v1"), "kind": kind}, namespace, name))
        found: dict[str, Any] = msgspec.json.decode(response)
        return found

    def list(self, kind: str, *, namespace: str = "", query: str = "") -> Sequence[dict[str, Any]]:
        """Return all objects of a kind in a namespace."""
        where = _path({"apiVersion": _API_VERSION.get(kind, "v1"), "kind": kind}, namespace, "").rstrip("/")
        return self.items(f"{where}{query and '?' + query}")

    def items(self, path: str) -> Sequence[Any]:
        """Return the objects at a path of the API."""
        items: Sequence[Any] = msgspec.json.decode(self._call("GET", path))["items"]
        return items

    @functools.cached_property
    def _access(self) -> tuple[Access, ssl.SSLContext]:
        access = admin_access(self.kubeconfig)
        context = ssl.create_default_context(cadata=(access.ca or b"").decode())
        context.set_ecdh_curve("prime256v1")  # Some machines prefer P-384, with which a handshake costs four times as much.
        return access, context

    def _call(self, method: str, path: str, body: bytes | None = None, content_type: str = "application/json") -> bytes:
        """Make one request with the kubeconfig's credentials."""
        access, context = self._access
        with closing(HTTPSConnection(urlsplit(access.server).netloc, timeout=REQUEST_TIMEOUT_S, context=context)) as connection:
            try:
                connection.request(
                    method, path, body, {"Content-Type": content_type, "Authorization": access.authorization or ""}
                )
                response = connection.getresponse()
                content = response.read()
            except (OSError, HTTPException) as error:
                raise CommandError(f"{method} {path}: {error!r}") from None
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise CommandError(f"{method} {path}: {response.status} {_message(content)}", response.status)
        return content


_API_VERSION: Final = {
    "Deployment": "apps/v1",
    "DaemonSet": "apps/v1",
    "Ingress": "networking.k8s.io/v1",
    "EndpointSlice": "discovery.k8s.io/v1",
    "RoleBinding": "rbac.authorization.k8s.io/v1",
    "ClusterRoleBinding": "rbac.authorization.k8s.io/v1",
    "BGPAdvertisement": "metallb.io/v1beta1",
    "IPAddressPool": "metallb.io/v1beta1",
    "L2Advertisement": "metallb.io/v1beta1",
    "ServiceL2Status": "metallb.io/v1beta1",
}


def _message(body: bytes) -> str:
    try:
        return str(msgspec.json.decode(body).get("message", ""))
    except msgspec.DecodeError, AttributeError:
        return body.decode(errors="replace")


def _path(document: Mapping[str, Any], namespace: str, name: str) -> str:
    """Return the URL path of an object."""
    version, kind = document["apiVersion"], document["kind"]
    singular = kind.lower()
    plural = singular[:-1] + "ies" if singular.endswith("cy") else singular + ("es" if singular.endswith(_PLURAL_ES) else "s")
    base = f"/apis/{version}" if "/" in version else f"/api/{version}"
    inside = "" if kind in _CLUSTER_SCOPED or not namespace else f"/namespaces/{namespace}"
    return f"{base}{inside}/{plural}/{name}"


def custom_resource(kind: str, name: str, version: str = "v1beta1", /, **spec: object) -> dict[str, Any]:
    """Return a custom resource of MetalLB."""
    metadata = {"name": name, "namespace": "metallb-system"}
    return {"apiVersion": f"metallb.io/{version}", "kind": kind, "metadata": metadata, "spec": spec}


def basic_documents(paths: Iterable[Path] = MANIFESTS) -> Iterator[dict[str, Any]]:
    """Yield our manifests as manifests/overlays/basic changes them, without the time that kustomize takes."""
    feature_flags = ("--traffic-steering", "--fast-failover")
    for document in documents(paths):
        if document["kind"] == "DaemonSet":
            speaker = document["spec"]["template"]["spec"]["containers"][0]
            speaker["args"] = [flag for flag in speaker["args"] if not flag.startswith(feature_flags)]
            speaker["securityContext"]["capabilities"]["add"].remove("NET_ADMIN")
        if "fast-failover" not in document["metadata"]["name"]:
            yield document


def documents(paths: Iterable[Path]) -> Iterator[dict[str, Any]]:
    """Yield the documents in files and directories, in kubectl's order."""
    for path in paths:
        files = sorted(each for each in path.iterdir() if each.suffix in {".yaml", ".yml"}) if path.is_dir() else [path]
        for file in files:
            yield from (each for each in yaml_text.load_all(file.read_text(encoding="utf-8")) if each)
