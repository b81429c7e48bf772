"""Reads what the speakers of the real cluster have logged and marked, and how they see the nodes."""

import asyncio

from lab.cluster.handle import SYSTEM, Cluster
from lab.waiting import wait_for
from speaker.fast_failover.marker import CONDITION_REASON
from speaker.health import status as health_status

MARK = {"type": "Ready", "status": "False", "reason": CONDITION_REASON}


def logs(cluster: Cluster) -> str:
    """Return the logs of the running speakers. Polling the files takes a fraction of kubectl's CPU."""
    pods = cluster.items(f"/api/v1/namespaces/{SYSTEM}/pods?labelSelector=component=speaker")
    folders = ((cluster.hosts[pod["spec"]["nodeName"]].disk / "log" / "pods", pod["metadata"]["uid"]) for pod in pods)
    runs = (sorted(folder.glob(f"*_{uid}/speaker/*.log"), key=lambda one: int(one.stem)) for folder, uid in folders)
    return "".join(file.read_text() for files in runs for file in files[-1:])


def wait_until_settled(cluster: Cluster) -> None:
    """Wait until no speaker sees a fault or a preempt delay, whose end would move IPs. Both outlast a speaker's readiness."""

    def is_settled() -> bool:
        views = [health_status.read(status) for status in asyncio.run(cluster.speaker_statuses()).values()]
        if len(views) != len(cluster.nodes) or any(view.keys() != set(cluster.nodes) for view in views):
            return False
        return not any(node.faults or node.preempt_delay is not None for view in views for node in view.values())

    wait_for(is_settled, "all speakers to see no fault and no preempt delay")


def marked(cluster: Cluster) -> list[tuple[str, str]]:
    """Return the app and the node of each Pod that a speaker has marked."""
    return [
        (pod["metadata"]["labels"]["app"], pod["spec"]["nodeName"])
        for pod in cluster.items("/api/v1/namespaces/default/pods")
        if any(MARK.items() <= one.items() for one in pod["status"].get("conditions", ()))
    ]
