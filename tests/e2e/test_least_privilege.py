"""Speakers with no more rights than docs/how-to/least-privilege.md gives them.

What the kernel says of the processes is the judge, and whether clients get an answer.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from lab.clients.kubectl import basic_documents
from lab.cluster.handle import SYSTEM
from lab.harness import events
from lab.harness.stage import NAMESPACE, Stage
from lab.waiting import until
from metallb_py.kube.resources import EVENTS, SERVICES, resource_of
from tests.e2e.processes import exabgp_of, of_process
from tests.e2e.stages import a_stage, good_answers
from tests.support.labs import Lab

pytestmark = [pytest.mark.needs("root", "nginx", "nft", "kubectl"), pytest.mark.asyncio(loop_scope="module")]

LAYER2_ONLY = (
    "kubectl -n metallb-system patch daemonset speaker --type json --patch '[{op: remove, "
    "path: /spec/template/spec/containers/1}]'"
)
BGP_ONLY = """kubectl -n metallb-system patch daemonset speaker --type json --patch '
- {op: add, path: /spec/template/spec/securityContext,
   value: {runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}}
- {op: remove, path: /spec/template/spec/containers/0/securityContext/runAsUser}
- {op: replace, path: /spec/template/spec/containers/0/securityContext/capabilities, value: {drop: [ALL]}}'"""
NET_RAW = 13
"""Its number in linux/capability.h."""
NONE = "0" * 16
NOBODY = " ".join(["65534"] * 4)


def capabilities(*numbers: int) -> dict[str, str]:
    """The sets of a process that root started with these, as /proc/PID/status has them."""
    held = f"{sum(1 << number for number in numbers):016x}"
    return {"CapPrm": held, "CapEff": held, "CapBnd": held, "CapInh": NONE, "CapAmb": NONE, "NoNewPrivs": "1"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def stage(lab: Lab) -> AsyncIterator[Stage]:
    """The lab with a Service; its speakers have the rights of the basic install again afterwards."""
    async with a_stage(lab, "web") as made:
        yield made
        give(lab)
        await until_all(made, lab, speaker=capabilities(NET_RAW), bgp=capabilities())


async def until_all(stage: Stage, lab: Lab, **expected: dict[str, str]) -> None:
    """Wait until speakers have exactly these containers, of whose processes the kernel says this, and all are ready."""

    async def condition_met() -> bool:
        pods = [pod["pids"] for pod in lab.status()["pods"] if pod["name"].startswith("speaker-")]
        try:
            good = [
                pids.keys() == expected.keys()
                and all(expected[name].items() <= of_process(pids[name]).items() for name in pids)
                for pids in pods
            ]
        except FileNotFoundError:  # It has just ended.
            return False
        return good == [True] * len(stage.topology.nodes)

    await until(condition_met, f"speakers with {expected}")
    await stage.until_speakers_ready()


def root_options(pid: int) -> list[str]:
    """How the root file system of a process is mounted."""
    mounts = [line.split() for line in Path(f"/proc/{pid}/mountinfo").read_text(encoding="utf-8").splitlines()]
    return next(mount[5].split(",") for mount in mounts if mount[4] == "/")


def give(lab: Lab, *commands: str) -> None:
    """Restore the basic install, and run commands."""
    (daemon_set,) = (document for document in basic_documents() if document["kind"] == "DaemonSet")
    lab.user.run("replace", "--save-config", "--filename=-", stdin=json.dumps(daemon_set))
    for command in commands:
        kubectl, *words = shlex.split(command)
        assert kubectl == "kubectl"
        lab.user.run(*words)
    events.replace_all_speakers(lab.handle)


async def test_layer_2_needs_only_net_raw(lab: Lab, stage: Stage) -> None:
    give(lab, LAYER2_ONLY)
    await until_all(stage, lab, speaker={"Uid": "0 0 0 0", **capabilities(NET_RAW)})
    assert [root_options(pid)[0] for pid in lab.pids("speaker-", "speaker").values()] == ["ro"] * len(stage.topology.nodes)
    await good_answers(stage, await stage.until_external_ip("web"))


async def test_unprivileged_speaker_reports_the_missing_capability(lab: Lab, stage: Stage) -> None:
    give(lab, BGP_ONLY)
    nobody = {"Uid": NOBODY, **capabilities()}
    await until_all(stage, lab, speaker=nobody, bgp=nobody)
    web = await stage.kube.get(SERVICES, "web", NAMESPACE)

    async def told() -> str | None:
        recorded, _ = await stage.kube.list(EVENTS, namespace=NAMESPACE, field_selector=f"involvedObject.uid={web.uid}")
        found = [one.document["message"] for one in recorded if one.document["reason"] == "announceFailed"]
        return next((text for text in found if "eth0 cannot be used" in text), None)

    said = await until(told, "an Event announceFailed about web")
    assert "the process lacks the capability CAP_NET_RAW" in said
    peer = {"myASN": 64512, "peerASN": 64513, "peerAddress": str(stage.topology.client.ip)}
    document = {"apiVersion": "metallb.io/v1beta2", "kind": "BGPPeer", "metadata": {"name": "router"}, "spec": peer}
    await stage.kube.create(resource_of("BGPPeer"), document, namespace=SYSTEM)
    try:

        async def speak() -> bool:
            try:
                found = [of_process(exabgp_of(lab, node.name)) for node in stage.topology.nodes]
            except AssertionError, FileNotFoundError:  # Not yet.
                return False
            return all(nobody.items() <= one.items() for one in found)

        await until(speak, "an ExaBGP on every node, as nobody")
    finally:
        await stage.kube.delete(resource_of("BGPPeer"), "router", namespace=SYSTEM)
