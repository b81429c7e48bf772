"""The back-offs that a fault can leave behind: in a speaker's failure detection, and in the kubelet."""

from __future__ import annotations

import re
from typing import Final

from lab.cluster.handle import Cluster

_PROFILE_CHANGED: Final = re.compile(r'"gossip_profile_changed".*"profile":"(\w+)","configured":"(\w+)"')


def shows_backoff(log: str) -> bool:
    """Return whether a speaker's log shows that it now uses another memberlist profile than the configured one."""
    changes = _PROFILE_CHANGED.findall(log)
    if not changes:
        return False
    profile, configured = changes[-1]
    return bool(profile != configured)


def is_backing_off(cluster: Cluster) -> bool:
    """Return whether a speaker's log says that it detects failures more slowly than configured, as after a false alarm."""
    for pod in cluster.pods_of("speaker"):
        folder = cluster.hosts[pod["spec"]["nodeName"]].disk / "log" / "pods"
        logs = folder.glob(f"*_{pod['metadata']['uid']}/speaker/*.log")
        latest_log = max(logs, key=lambda path: int(path.stem))  # The kubelet names each after the restart count.
        if shows_backoff(latest_log.read_text()):
            return True
    return False


def has_restarted_speaker(cluster: Cluster, node: str) -> bool:
    """Return whether the kubelet has restarted a container of a node's speaker Pod. It delays every restart but the first."""
    pods = [pod for pod in cluster.pods_of("speaker") if pod["spec"]["nodeName"] == node]
    return any(container["restartCount"] for pod in pods for container in pod["status"]["containerStatuses"])
