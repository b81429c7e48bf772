"""`lbctl status` with and without an installation, and --wait.

The test writes the statuses that Kubernetes' controllers would.
"""

import asyncio
import json
import threading

import pytest

from lab.waiting import TIMEOUT_S, until
from lbctl import rollout_wait
from lbctl.__main__ import main
from lbctl.commands import status
from metallb_py.kube.resources import CONTROLLER_REVISIONS, DAEMON_SETS, DEPLOYMENTS, NODES, PODS
from tests.integration.lbctl.commands import lbctl
from tests.integration.permissions import bind_reader
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import a_cluster

READY = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
ONE_SPEAKER = {"observedGeneration": 1, "desiredNumberScheduled": 1, "updatedNumberScheduled": 1, "numberAvailable": 1}
ONE_CONTROLLER = {"observedGeneration": 1, "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1, "availableReplicas": 1}


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(rollout_wait, "POLL_S", 0.05)
    async with a_cluster(tmp_path) as made:
        yield made


async def run_status(cluster, *flags):
    return await lbctl("status", f"--kubeconfig={cluster.server.kubeconfig}", *flags)


def template(component):
    spec = {"nodeName": "n1", "containers": [{"name": component, "image": "i"}]}
    return {"metadata": {"name": component, "labels": {"component": component}}, "spec": spec}


async def create_workloads(cluster):
    for resource, component in ((DEPLOYMENTS, "controller"), (DAEMON_SETS, "speaker")):
        spec = {"selector": {"matchLabels": {"component": component}}, "template": template(component)}
        await cluster.client.create(resource, {"metadata": {"name": component}, "spec": spec}, namespace=NAMESPACE)


async def create_ready_pods(cluster):
    for component in ("controller", "speaker"):
        await cluster.client.create(PODS, template(component), namespace=NAMESPACE)
        await cluster.set_status(PODS, component, **READY)


async def test_wait_prints_each_step_of_a_rollout_and_ends_with_it(cluster, capsys):
    await create_workloads(cluster)
    await create_ready_pods(cluster)
    waiting = asyncio.create_task(run_status(cluster, "--wait", "-o", "json"))
    lines = []

    async def printed(line):
        async def is_printed():
            lines.extend(capsys.readouterr().err.splitlines())
            return line in lines or waiting.done()

        await until(is_printed, line)
        assert not waiting.done()

    await printed("speakers: waiting for Kubernetes to start the rollout")
    await cluster.set_status(DEPLOYMENTS, "controller", **ONE_CONTROLLER | {"replicas": 2})
    await cluster.set_status(DAEMON_SETS, "speaker", **ONE_SPEAKER | {"updatedNumberScheduled": 0})
    await printed("speakers: 0 of 1 updated, 1 ready")
    await cluster.set_status(DEPLOYMENTS, "controller", **ONE_CONTROLLER)
    await cluster.set_status(DAEMON_SETS, "speaker", **ONE_SPEAKER | {"numberAvailable": 0})
    await printed("speakers: 1 of 1 updated, 0 ready")
    await cluster.set_status(DAEMON_SETS, "speaker", **ONE_SPEAKER)
    assert await waiting == 0
    assert json.loads(capsys.readouterr().out)["speakers"] == "1/1 ready"
    assert "controllers: 0 of 1 updated, 1 ready" in lines
    assert len(lines) == len(set(lines))


async def test_a_timeout_names_what_is_left_and_why(cluster, capsys):
    await create_workloads(cluster)
    await create_ready_pods(cluster)
    await cluster.set_status(DEPLOYMENTS, "controller", **ONE_CONTROLLER)
    await cluster.set_status(DAEMON_SETS, "speaker", **ONE_SPEAKER | {"numberAvailable": 0})
    container = {"name": "speaker", "state": {"waiting": {"reason": "ImagePullBackOff"}}}
    await cluster.set_status(PODS, "speaker", conditions=[], containerStatuses=[container])
    assert await run_status(cluster, "--wait", "--timeout=0.2") == 1
    output = capsys.readouterr()
    assert "LB054" in output.out
    assert output.err.splitlines()[-1] == (
        "lbctl status: timed out after 0.2 s; speakers: 1 of 1 updated, 0 ready; "
        "Pod speaker: container speaker waits: ImagePullBackOff"
    )


async def test_a_rollout_that_a_node_stalls_ends_the_wait_with_the_remedy(cluster, capsys):
    await create_workloads(cluster)
    await cluster.set_status(DEPLOYMENTS, "controller", **ONE_CONTROLLER)
    await cluster.set_status(DAEMON_SETS, "speaker", **ONE_SPEAKER | {"desiredNumberScheduled": 2, "updatedNumberScheduled": 0})
    owners = [{"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "speaker", "uid": "1", "controller": True}]
    metadata = {"name": "new", "labels": {"controller-revision-hash": "new"}, "ownerReferences": owners}
    await cluster.client.create(CONTROLLER_REVISIONS, {"metadata": metadata, "revision": 2, "data": {}}, namespace=NAMESPACE)
    for node, ready in (("n1", "True"), ("n2", "Unknown")):
        conditions = {"conditions": [{"type": "Ready", "status": ready}]}
        await cluster.client.create(NODES, {"metadata": {"name": node}, "status": conditions})
        pod = template("speaker")
        pod["metadata"] |= {"name": node, "ownerReferences": owners}
        pod["spec"]["nodeName"] = node
        await cluster.client.create(PODS, pod, namespace=NAMESPACE)
        await cluster.set_status(PODS, node, **conditions)
    assert await run_status(cluster, "--wait", "--timeout=120") == 1
    last_line = capsys.readouterr().err.splitlines()[-1]
    assert last_line.startswith("lbctl status: LB155: ")
    assert f"kubectl --kubeconfig={cluster.server.kubeconfig} patch daemonset/speaker" in last_line


async def test_the_speaker_of_a_node_that_returns_meanwhile_is_waited_for(cluster, capsys, monkeypatch):
    def ready(value):
        return {"conditions": [{"type": "Ready", "status": value}]}

    await create_ready_pods(cluster)
    await cluster.client.create(NODES, {"metadata": {"name": "n1"}, "status": ready("Unknown")})
    await cluster.set_status(PODS, "speaker", **ready("False"))
    has_returned = threading.Event()
    is_settling = threading.Event()
    samples = status._samples

    def samples_after_the_return(*arguments):
        is_settling.set()
        has_returned.wait(TIMEOUT_S)
        return samples(*arguments)

    monkeypatch.setattr(status, "SETTLE_S", 0.1)
    monkeypatch.setattr(status, "_samples", samples_after_the_return)
    waiting = asyncio.create_task(run_status(cluster, "--wait", "-o", "json"))
    await until(is_settling.is_set, "the first wait to end")
    await cluster.client.patch(NODES, "n1", {"status": ready("True")}, subresource="status")
    has_returned.set()
    await until(lambda: waiting.done() or "speakers: 0 of 1 ready" in capsys.readouterr().err, "the second wait")
    assert not waiting.done()
    await cluster.set_status(PODS, "speaker", **READY)
    await waiting
    assert json.loads(capsys.readouterr().out)["speakers"] == "1/1 ready"


async def test_a_reader_waits_for_the_pods_and_is_told_so(cluster, capsys):
    await bind_reader(cluster, "reader")
    await create_ready_pods(cluster)
    assert await run_status(cluster, "--wait", "--as=reader") == 0
    assert "no permission to list deployments and daemonsets" in capsys.readouterr().err
    await cluster.set_status(PODS, "speaker", conditions=[])
    assert await run_status(cluster, "--wait", "--as=reader", "--timeout=0") == 1
    assert "speakers: 0 of 1 ready" in capsys.readouterr().err


async def test_a_problem_of_a_service_does_not_use_up_the_timeout(cluster, capsys, monkeypatch):
    monkeypatch.setattr(status, "SETTLE_S", 0.1)
    await create_ready_pods(cluster)
    await cluster.pool()
    await cluster.service()
    async with cluster.controlled():
        await cluster.address()
    capsys.readouterr()
    assert await run_status(cluster, "--wait", "--timeout=3600") == 1
    assert "default/web" in capsys.readouterr().out


async def test_a_missing_pool_fails_only_without_wait(cluster, capsys):
    await create_ready_pods(cluster)
    assert await run_status(cluster, "--wait") == 0
    assert "LB001" in capsys.readouterr().out
    assert await run_status(cluster) == 1


@pytest.mark.parametrize(("flags", "keeps_a_pool"), [((), False), (("--wait",), False), ((), True)])
async def test_a_missing_installation_is_one_line(cluster, capsys, flags, keeps_a_pool):
    if keeps_a_pool:
        await cluster.pool()
    assert await run_status(cluster, *flags) == 1
    output = capsys.readouterr()
    (line,) = (output.out + output.err).splitlines()
    assert line.startswith(f"metallb-py is not installed in namespace {NAMESPACE} (cluster: ")
    assert await run_status(cluster, *flags, "-o", "json") == 1
    assert json.loads(capsys.readouterr().out)["findings"][0]["code"] == "LB050"


async def test_workloads_without_pods_are_an_installation(cluster, capsys):
    await create_workloads(cluster)
    assert await run_status(cluster) == 1
    assert "no speaker Pod found" in capsys.readouterr().out


async def test_a_timeout_needs_wait_and_a_number(capsys):
    assert await lbctl("status", "--timeout=5") == 2
    assert "--timeout needs --wait" in capsys.readouterr().err
    for text in ("soon", "-1", "nan"):
        with pytest.raises(SystemExit):
            main(["status", "--wait", f"--timeout={text}"])
        assert "is not a number of seconds" in capsys.readouterr().err
