"""`lbctl report`: creates a support bundle with the cluster's state, the daemons' status and logs, and lbctl's findings.

It reads no Secrets, and redacts by field. It never searches for a password's value: the gaps would reveal a weak one.
Names and IP addresses are included.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import io
import json
import re
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import msgspec

from lbctl.commands import doctor, status
from lbctl.facts import collect, environment
from lbctl.facts.model import Daemon, Facts
from lbctl.options import EXIT_OK, CommandError, add_common_flags
from lbctl.output.formats import format_message
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from metallb_py.kube.resources import PODS
from metallb_py.kube.transport import Request
from metallb_py.status.speaker import SpeakerStatus

REMOVED: Final = "(removed)"
SECRET_FIELD: Final = re.compile(r"passw|secret|token|credential|private", re.IGNORECASE)
KEPT_ANNOTATIONS: Final = re.compile(r"(^|[./])metallb|^service\.kubernetes\.io/|^lb\.")
"""Prefixes of annotations about load balancing."""
LOG_LINES: Final = 5_000
PODS_MAX: Final = 50


def redacted(value: Any) -> Any:
    """Return a spec without the values of secret fields. References to Secrets are objects, and stay."""
    if isinstance(value, Mapping):
        return {key: _redacted_field(key, member) for key, member in value.items()}
    if isinstance(value, list):
        return [redacted(member) for member in value]
    return value


def _redacted_field(key: str, value: Any) -> Any:
    if value and SECRET_FIELD.search(key) and not isinstance(value, Mapping):
        return REMOVED
    return redacted(value)


def redacted_arguments(arguments: Sequence[str]) -> Iterator[str]:
    """Yield a command line without the values of secret flags."""
    value_follows = False
    for argument in arguments:
        flag, equals, _ = argument.partition("=")
        secret = flag.startswith("-") and bool(SECRET_FIELD.search(flag))
        if value_follows:
            yield REMOVED
        elif secret and equals:
            yield f"{flag}={REMOVED}"
        else:
            yield argument
        value_follows = secret and not equals


def without_annotations(document: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an object without foreign annotations, which may contain anything; kubectl's contains the whole object again."""
    metadata = dict(document.get("metadata") or {})
    annotations = metadata.pop("annotations", None) or {}
    metadata.pop("managedFields", None)
    metadata["annotations"] = {key: text for key, text in annotations.items() if KEPT_ANNOTATIONS.search(key)}
    return {**document, "metadata": metadata}


def files(facts: Facts, logs: Mapping[str, str]) -> dict[str, str]:
    """Return the files of the archive by name, without secrets."""
    content = {}
    for name, data in _json_data(facts).items():
        content[f"{name}.json"] = json.dumps(msgspec.to_builtins(data), indent=1)
    for name, text in logs.items():
        content[f"logs/{name}.log"] = text
    content["status.txt"] = _printed(lambda: status.render(facts, "wide"))
    content["doctor.txt"] = _printed(lambda: doctor.render(facts, "wide", before=False))
    return content


def _json_data(facts: Facts) -> dict[str, Any]:
    """Return the content of the JSON files, by name. None stands for what could not be read."""
    views: dict[str, Iterable[Any] | None] = {
        "services": facts.partial.services or facts.services,
        "endpointslices": facts.partial.slices or facts.slices,
        "nodes": facts.nodes,
        "namespaces": facts.namespaces,
    }
    data: dict[str, Any] = {}
    for name, listed in views.items():
        data[name] = None
        if listed is not None:
            data[name] = [without_annotations(msgspec.to_builtins(view)) for view in listed]
    data["configuration"] = _configuration(facts)
    data["announced"] = {"layer2": facts.layer2, "bgp": facts.bgp}
    data["events"] = facts.partial.events or facts.events
    data["daemons"] = None
    if facts.daemons is not None:
        data["daemons"] = [replace(daemon, arguments=tuple(redacted_arguments(daemon.arguments))) for daemon in facts.daemons]
    data["unread"] = [failure.as_data() for failure in facts.read_failures]
    for daemon, document in zip(facts.statuses, facts.status_documents, strict=True):
        name = f"speaker-{daemon.node}" if isinstance(daemon, SpeakerStatus) else "controller"
        data[f"status/{name}"] = document
    return data


def _configuration(facts: Facts) -> list[Mapping[str, Any]]:
    """Return the configuration objects and the ConfigurationStates, redacted."""
    documents: list[Mapping[str, Any]] = []
    for listed in (*facts.configuration.values(), facts.states):
        for raw in listed or ():
            spec = redacted(raw.document.get("spec"))
            documents.append({**without_annotations(raw.document), "spec": spec})
    return documents


def _printed(render: Callable[[], object]) -> str:
    with contextlib.redirect_stdout(io.StringIO()) as out:
        render()
    return out.getvalue()


async def logs_of(client: KubeClient, facts: Facts) -> dict[str, str]:
    """Return the last lines of the daemons' logs, or the error for those that cannot be read."""

    async def log_of(daemon: Daemon) -> tuple[str, str]:
        path = PODS.path(namespace=facts.lb_namespace, name=daemon.pod, subresource="log")
        query = [("container", daemon.component), ("tailLines", str(LOG_LINES)), ("timestamps", "true")]
        try:
            log = await client.call(Request("GET", path, query))
        except KubeError as error:
            return daemon.pod, f"cannot read the log: {error.message}\n"
        return daemon.pod, log.decode("utf-8", "replace")

    daemons = facts.daemons or ()
    reads = [log_of(daemon) for daemon in daemons[:PODS_MAX]]
    return dict(await asyncio.gather(*reads))


def make_archive(content: Mapping[str, str], folder: str, now: float) -> bytes:
    """Return the files as a .tar.gz archive."""
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w:gz") as archive:
        for name, text in sorted(content.items()):
            data = text.encode("utf-8", "backslashreplace")
            entry = tarfile.TarInfo(f"{folder}/{name}")
            entry.size = len(data)
            entry.mtime = round(now)
            archive.addfile(entry, io.BytesIO(data))
    return written.getvalue()


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_common_flags(parser, "report")
    parser.add_argument("--file", type=Path, help="output file (default: ./lb-report-TIME.tar.gz)")


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; return the exit status."""
    logs: dict[str, str] = {}

    async def read_extra(client: KubeClient, facts: Facts) -> Facts:
        logs.update(await logs_of(client, facts))
        return await environment.read(client, facts)

    def write(facts: Facts) -> int:
        now = time.time()
        name = time.strftime("lb-report-%Y%m%d-%H%M%S", time.localtime(now))
        path = options.file or Path(f"{name}.tar.gz")
        content = files(facts, logs)
        try:
            path.write_bytes(make_archive(content, name, now))
        except OSError as error:
            raise CommandError(f"cannot write {path}: {error.strerror}") from error
        message = f"wrote {path} ({len(content)} files); it contains names and IP addresses, but no passwords or Secrets"
        print(format_message(message))
        return EXIT_OK

    return collect.run("report", write, options, read_extra)
