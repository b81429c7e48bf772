"""What an administrator does to a node of real k3s. events.py has the imitations, and the events that suit every cluster."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final

from lab.clients.kubectl import CommandError
from lab.cluster import k3s
from lab.cluster.handle import Cluster
from lab.faults.model import Kill
from lab.harness.overlap import NotPlayableError, alone, fault, send
from lab.waiting import wait_for

_HEALTH_URLS: Final = ("http://127.0.0.1:10248/healthz", "http://127.0.0.1:10256/healthz")
"""Those of the kubelet and of kube-proxy."""


@contextmanager
def reboot(lab: Cluster, node: str, *, shutdown_s: float) -> Iterator[float]:
    """`reboot`: as under systemd, k3s and the containers get SIGTERM together. The host answers for `shutdown_s` more.

    Yield the time from which it sends nothing. It boots at the end.
    """
    _require_k3s(lab)
    host = lab.hosts[node]
    with alone(lab, f"a downtime of {node}"), host.own_uptime(), ExitStack() as outage:
        pids = [pid for containers in host.pids().values() for pid in containers.values()]
        pids.append(host.services()[k3s.SERVICE])
        host.shell(f"touch /run/stopped/{k3s.SERVICE}")
        for pid in reversed(pids):  # k3s first, so that its kubelet restarts no container.
            send(pid, signal.SIGTERM)
        time.sleep(shutdown_s)
        yield outage.enter_context(fault(lab, Kill(node)))


@contextmanager
def kill_all(lab: Cluster, node: str) -> Iterator[None]:
    """k3s-killall.sh stops k3s, kills the containers, and removes the Pod network and its rules. k3s starts at the end."""
    with alone(lab, f"a downtime of {node}"):
        _run(lab, node, "k3s-killall.sh")
        yield
        _run(lab, node, "systemctl start k3s")


def restart(lab: Cluster, node: str) -> None:
    """`systemctl restart k3s`. The containers stay. Return when the kubelet, kube-proxy and the API server answer again."""
    with alone(lab, f"a downtime of {node}"):
        _run(lab, node, "systemctl restart k3s")
        for url in _HEALTH_URLS:
            ask = partial(lab.execute, node, "curl", "--fail", "--noproxy", "*", "--max-time", "5", url, check=True)
            wait_for(ask, f"{url} on {node}", retry=CommandError)
        wait_for(partial(lab.user.list, "Node"), "the API server", retry=CommandError)


def _run(lab: Cluster, node: str, command: str) -> None:
    _require_k3s(lab)
    lab.run(node, "sh", "-c", f"PATH={k3s.BIN}:$PATH; {command}")


def _require_k3s(lab: Cluster) -> None:
    if not lab.is_k3s:
        raise NotPlayableError("this cluster does not run k3s")
