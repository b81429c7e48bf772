"""Runs `lbctl doctor` against a lab, and builds the objects that it examines."""

from __future__ import annotations

import json
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from typing import Any

from lab.cluster.handle import SYSTEM
from lbctl.__main__ import main
from lbctl.facts.sockets import find_sockets
from tests.support.labs import Lab


def lbctl(lab: Lab, *words: str) -> Any:
    """The JSON output of a command. The lab has no kubelets to forward ports, so it asks the daemons through their sockets."""
    asked = [f"--socket={path}" for path in find_sockets({}, lab.paths.pods)]
    with redirect_stdout(StringIO()) as out, redirect_stderr(StringIO()):
        main([*words, f"--kubeconfig={lab.paths.kubeconfig}", "--output=json", *asked])
    return json.loads(out.getvalue())


def checks(lab: Lab) -> list[dict[str, Any]]:
    """The results of `lbctl doctor`."""
    return lbctl(lab, "doctor")


def doctor(lab: Lab, kind: str = "findings") -> list[dict[str, str]]:
    """Everything that `lbctl doctor` finds."""
    return [finding for result in checks(lab) for finding in result[kind]]


def an_object(kind: str, name: str, namespace: str = SYSTEM, *, api: str = "v1", **members: Any) -> dict[str, Any]:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name, "namespace": namespace}, **members}


def configured(kind: str, name: str, *, api: str = "v1beta1", **spec: Any) -> dict[str, Any]:
    return an_object(kind, name, api=f"metallb.io/{api}", spec=spec)
