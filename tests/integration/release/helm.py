"""Renders the chart with the real helm."""

from __future__ import annotations

import functools
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from lab.cluster import binaries
from lab.runtime.processes import GO_ENV
from tests.support.programs import PREVIOUS_RELEASE, skip_if_missing
from tools.release.chart import CHART
from tools.release.product import ROOT

Values = dict[str, Any]
NAMESPACE = "metallb-system"
EVERYTHING = """
rbac: {asking: true, applicationReader: true}
controller: {replicas: 2, gatewayAddresses: true}
speaker: {bgp: false}
networkpolicies: {enabled: true, defaultDeny: true}
prometheus:
  scrapeAnnotations: true
  serviceAccount: prometheus-k8s
  namespace: monitoring
  podMonitor: {enabled: true}
  serviceMonitor: {enabled: true}
  prometheusRule: {enabled: true}
  dashboard: {enabled: true}
"""


@functools.cache
def helm() -> str:
    with skip_if_missing():
        return shutil.which("helm") or str(binaries.install() / "helm")


def template(values: Values | str = "", *flags: str, chart: Path = CHART, release: str = "metallb") -> str:
    done = subprocess.run(
        [helm(), "template", release, chart, f"--namespace={NAMESPACE}", "--kube-version=1.34.0", "--values=-", *flags],
        input=values if isinstance(values, str) else yaml.safe_dump(values),
        env=os.environ | GO_ENV,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-1000:]
    return done.stdout


def ignored(text: str) -> list[str]:
    return re.findall(r"^# ignored value: (.*)", text, re.MULTILINE)


def images(text: str) -> set[str]:
    return set(re.findall(r'^ +image: "(.*)"$', text, re.MULTILINE))


def released_chart(folder: Path) -> Path:
    archive = subprocess.run(["git", "archive", PREVIOUS_RELEASE, "charts"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks commit {PREVIOUS_RELEASE}")
    subprocess.run(["tar", "--extract"], cwd=folder, input=archive.stdout, check=True)
    return folder / "charts" / CHART.name
