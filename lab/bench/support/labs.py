"""Gives a benchmark a lab or a cluster of its own, which is always removed afterwards."""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from lab.bench.support import products
from lab.cluster.handle import Cluster
from lab.cluster.with_containers import PROXY_MODES, running
from lab.harness.site import new_lab
from lab.paths import REPO_ROOT, Paths
from lab.supervision import lifecycle


@contextmanager
def fresh_lab(name: str, *, nodes: int = 3) -> Iterator[Paths]:
    """Run a lab for the duration of the block, replacing any leftover one."""
    where = Paths(REPO_ROOT / ".lab" / f"bench-{name}")
    lifecycle.down(where)
    with new_lab(where, nodes):
        yield where


@contextmanager
def fresh_cluster(product: str, logs: Path | None = None, **options: Any) -> Iterator[Cluster]:
    """Run a cluster with a product and the web Pods.

    Its state stays in a new folder in `logs`. The options are those of running().
    """
    with tempfile.TemporaryDirectory() as temporary:
        parent = logs or Path(temporary)
        parent.mkdir(parents=True, exist_ok=True)
        with running(Path(tempfile.mkdtemp(prefix=f"{product}-", dir=parent)), **options) as cluster:
            products.install(cluster, product)
            cluster.deploy_web()
            yield cluster


def add_proxy_mode(parser: argparse.ArgumentParser) -> None:
    """Add --proxy-mode, for such a cluster."""
    parser.add_argument("--proxy-mode", choices=PROXY_MODES, default=PROXY_MODES[0], help="kube-proxy's mode")
