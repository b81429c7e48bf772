"""What idle installs cost on real clusters: CPU time, memory and API requests.

Each checkout, and MetalLB if METALLB_BIN is set, gets a cluster with three nodes and one Service. The clusters
run at once, so that other load on the machine affects all alike.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import mean, median
from typing import Final

from lab.bench.support import arguments, table
from lab.bench.support.host_load import HostLoad
from lab.bench.support.installs import METALLB, Install, add_checkouts_option, installs_of
from lab.cluster import downloads
from lab.cluster.handle import SYSTEM, Cluster
from lab.cluster.with_containers import running
from lab.harness import testbed
from lab.harness.site import apply_manifests
from lab.observation.process_stats import CpuMeter

DOWNLOAD: Final = downloads.for_cluster
REST_S: Final = 75.0
"""A lone controller rests a minute after its last write."""
_FLOW_SCHEMA: Final = "measured-controller"


def image_of(checkout: Path) -> bytes:
    """Build a checkout's image with its own tools."""
    script = (
        "import sys; from lab.cluster import images; sys.stdout = sys.stderr; sys.__stdout__.buffer.write(images.current())"
    )
    return subprocess.check_output([checkout / ".venv/bin/python", "-c", script], cwd=checkout)


def set_up(stack: ExitStack, install: Install, images: Mapping[Path, bytes]) -> Cluster:
    """Start a cluster with the install and one Service."""
    state = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    cluster = stack.enter_context(running(state))
    cluster.apply(_flow_schema())
    if install.kind == METALLB:
        testbed.install_metallb(cluster, install.folder)
    else:
        cluster.load_image(images[install.folder])
        apply_manifests(cluster, manifests=install.folder / "manifests")
        cluster.wait_installed()
    cluster.deploy_web()
    return cluster


def _flow_schema() -> dict[str, object]:
    """The API server's metrics name no user, but they count the requests of each FlowSchema."""
    rule = {
        "subjects": [{"kind": "ServiceAccount", "serviceAccount": {"name": "controller", "namespace": SYSTEM}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": True}],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
    }
    return {
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1",
        "kind": "FlowSchema",
        "metadata": {"name": _FLOW_SCHEMA},
        "spec": {"matchingPrecedence": 2, "priorityLevelConfiguration": {"name": "workload-high"}, "rules": [rule]},
    }


def controller_requests(cluster: Cluster) -> float:
    """Return how many requests the controller has made since the set-up."""
    metrics = cluster.kubectl("get", "--raw", "/metrics")
    (count,) = re.findall(rf'flowcontrol_dispatched_requests_total{{flow_schema="{_FLOW_SCHEMA}".*}} (\S+)', metrics)
    return float(count)


def anonymous_mib(cluster: Cluster, daemon: str) -> float:
    """Return the median over a daemon's Pods, as their kubelets report it."""
    sizes = []
    for node in cluster.nodes:
        summary = json.loads(cluster.kubectl("get", "--raw", f"/api/v1/nodes/{node}/proxy/stats/summary"))
        for pod in summary["pods"]:
            if pod["podRef"]["namespace"] == SYSTEM and pod["podRef"]["name"].startswith(f"{daemon}-"):
                size = sum(container["memory"]["rssBytes"] for container in pod["containers"])
                sizes.append(size)
    return float(median(sizes)) / 2**20


def _speakers(clusters: Mapping[str, Cluster], seconds: float) -> dict[str, dict[str, str]]:
    """Return a column for each cluster."""
    pids = {name: list(cluster.speakers().values()) for name, cluster in clusters.items()}
    meters = {name: CpuMeter(pids[name]) for name in clusters}
    time.sleep(seconds)
    percents = {name: mean(meter.percents()) for name, meter in meters.items()}
    columns = {}
    for name, cluster in clusters.items():
        columns[name] = {
            "a speaker's share of a core": f"{percents[name]:.2f} %",
            "the speaker Pod's anonymous memory, MiB": f"{anonymous_mib(cluster, 'speaker'):.1f}",
            "the controller Pod's anonymous memory, MiB": f"{anonymous_mib(cluster, 'controller'):.1f}",
        }
    return columns


def measure(installs: Sequence[Install], images: Mapping[Path, bytes], seconds: float, request_seconds: float) -> None:
    """Print a table of the speakers, and later one of the controllers."""
    with ExitStack() as stack:
        with ThreadPoolExecutor(len(installs)) as threads:
            starting = {str(install): threads.submit(set_up, stack, install, images) for install in installs}
        clusters = {name: future.result() for name, future in starting.items()}
        time.sleep(REST_S)

        host_load = HostLoad()
        before = {name: controller_requests(cluster) for name, cluster in clusters.items()}
        began = time.monotonic()
        print(table.by_column(f"Idle for {seconds:g} s", _speakers(clusters, seconds)))
        print(f"{host_load}\n", flush=True)

        time.sleep(max(0, began + request_seconds - time.monotonic()))
        took_s = time.monotonic() - began
        columns = {}
        for name, cluster in clusters.items():
            requests = controller_requests(cluster) - before[name]
            columns[name] = {"counted": int(requests), "in an hour, at that rate": round(requests * 3600 / took_s)}
        print(table.by_column(f"The idle controller's API requests in {took_s:.0f} s", columns))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    arguments.add_selection(parser, "--installs", ("default", METALLB))
    parser.add_argument("--seconds", type=arguments.positive, default=120, help="for the speakers' CPU time")
    parser.add_argument("--request-seconds", type=int, default=900, help="for the controller's requests")
    add_checkouts_option(parser)


def prepare(options: argparse.Namespace) -> None:
    """Build the images."""
    options.images = {checkout: image_of(checkout) for checkout in options.checkouts}


def run(options: argparse.Namespace) -> None:
    """Measure all installs at once."""
    installs = [install for kind in options.installs for install in installs_of(kind, options.checkouts)]
    if not installs:
        raise argparse.ArgumentTypeError(f"{METALLB} needs METALLB_BIN")
    measure(installs, options.images, options.seconds, options.request_seconds)
