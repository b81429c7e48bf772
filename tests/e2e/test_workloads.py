"""Pods, Deployments and DaemonSets of the lab as their manifests say them."""

from __future__ import annotations

from pathlib import Path

import pytest

from lab.waiting import wait_for
from tests.e2e.installed import install
from tests.e2e.processes import of_process
from tests.e2e.workloads import a_deployment, pods_of, ready_pods
from tests.support.labs import Lab

pytestmark = [pytest.mark.needs("root", "nginx", "nft")]


def delete(lab: Lab, name: str) -> None:
    lab.user.delete("Deployment", name, namespace="default")
    wait_for(lambda: not pods_of(lab, name), f"{name} is gone")


def test_the_daemons_have_the_users_and_capabilities_of_their_manifests(lab: Lab) -> None:
    install(lab)
    wait_for(
        lambda: len(lab.pids("speaker-", "speaker")) == len(lab.pids("speaker-", "bgp")) == 3 and lab.pids("controller-"),
        "all are running",
    )

    def settled(pid: int) -> dict[str, str]:  # The process is there a moment before it has become what it should be.
        return dict(wait_for(lambda: (found := of_process(pid))["NoNewPrivs"] == "1" and found, "it is set up"))

    for pid in (*lab.pids("controller-").values(), *lab.pids("speaker-", "bgp").values()):
        nobody = settled(pid)
        assert nobody["Uid"] == "65534 65534 65534 65534"
        assert {nobody[f"Cap{name}"] for name in ("Inh", "Prm", "Eff", "Bnd", "Amb")} == {"0" * 16}
    for pid in lab.pids("speaker-", "speaker").values():
        speaker = settled(pid)
        assert speaker["Uid"] == "0 0 0 0"
        assert {speaker[f"Cap{name}"] for name in ("Prm", "Eff", "Bnd")} == {f"{1 << 13:016x}"}  # CAP_NET_RAW
        assert {speaker[f"Cap{name}"] for name in ("Inh", "Amb")} == {"0" * 16}


def test_pod_sees_only_its_own_files(lab: Lab) -> None:
    install(lab)
    pid = wait_for(lambda: lab.pids("controller-"), "a controller").popitem()[1]
    state = Path(f"/proc/{pid}/root{lab.paths.root}")
    wait_for(lambda: list(state.iterdir()) == [state / "pods"], "of the lab's files only the Pods' directory is there")
    (own,) = (state / "pods").iterdir()
    assert own.name in str(lab.status()["pods"])


def test_probes_control_readiness_and_restarts(lab: Lab) -> None:
    def flag(name: str, *words: str) -> dict[str, object]:
        return {"exec": {"command": ["test", *words, f"/run/flags/{name}"]}, "periodSeconds": 1, "failureThreshold": 1}

    container = {
        "startupProbe": flag("started", "-e") | {"failureThreshold": 60},
        "livenessProbe": flag("dead", "!", "-e"),
        "readinessProbe": flag("ready", "-e"),
        "volumeMounts": [{"name": "flags", "mountPath": "/run/flags"}],
    }
    volumes = [{"name": "flags", "emptyDir": {}}]
    lab.user.apply_documents([a_deployment("probed", container=container, volumes=volumes)])

    def status() -> dict[str, object]:
        (pod,) = (pod for pod in lab.user.list("Pod", namespace="default") if pod["metadata"]["name"].startswith("probed-"))
        found: dict[str, object] = pod["status"]["containerStatuses"][0]
        return found

    try:
        wait_for(lambda: lab.pids("probed-"), "it runs")
        (directory,) = (pod["directory"] for pod in pods_of(lab, "probed"))
        flags = Path(directory) / "volumes" / "flags"
        assert status()["started"] is False
        (flags / "started").touch()
        wait_for(lambda: status()["started"], "it has started")
        assert not ready_pods(lab, "probed")
        (flags / "ready").touch()
        wait_for(lambda: ready_pods(lab, "probed"), "it is ready")
        (flags / "dead").touch()
        wait_for(lambda: status()["restartCount"] == 1, "it was started again")
        (flags / "dead").unlink()
        (flags / "ready").unlink()
        wait_for(lambda: not ready_pods(lab, "probed"), "it is not ready")
        assert status()["lastState"]["terminated"]["reason"] == "Completed"  # type: ignore[index]
    finally:
        delete(lab, "probed")


def test_a_pod_that_gets_the_address_of_another_one_is_reached_by_its_node_at_once(lab: Lab) -> None:
    """A neighbour entry lives for 30 s and more; another Pod on the node keeps the bridge, and with it the entries, up."""

    def the_node(name: str) -> tuple[str, str]:
        (pod,) = wait_for(lambda: ready_pods(lab, name), f"{name} is ready")
        found: tuple[str, str] = (pod["node"], lab.user.get("Pod", pod["name"], namespace="default")["status"]["podIP"])
        return found

    try:
        lab.user.apply_documents([a_deployment("stays")])
        node, _ = the_node("stays")
        there = {"kubernetes.io/hostname": node}
        lab.user.apply_documents([a_deployment("goes", nodeSelector=there)])
        before = the_node("goes")
        delete(lab, "goes")
        lab.user.apply_documents([a_deployment("comes", nodeSelector=there)])
        assert the_node("comes") == before
    finally:
        for name in ("stays", "goes", "comes"):
            lab.user.delete("Deployment", name, namespace="default")
