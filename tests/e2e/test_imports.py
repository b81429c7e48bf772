"""A daemon imports nothing during a failover. Libraries load lazily, and an import would stall the event loop."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import pytest

from lab.faults.model import Kill
from lab.harness import events
from lab.harness.peering import FROM_POOL, peered
from lab.harness.site import apply_manifests
from lab.harness.stage import NAMESPACE, Stage
from lab.routers.model import Bfd
from lab.scenarios.planned_moves import WatchedService
from lab.waiting import until
from speaker.fast_failover.marker import CONDITION_REASON
from tests.support.labs import Lab, running_lab

pytestmark = [
    pytest.mark.needs("root", "nginx", "nft", "conntrack", "bird", "vtysh"),
    pytest.mark.skipif(sys.version_info < (3, 15), reason="lazy imports need Python 3.15"),
]
PATIENT_BFD = Bfd(interval_ms=500, multiplier=5)


@pytest.fixture
def lab() -> Iterator[Lab]:
    """A lab with the default install, whose daemons log each import."""
    with running_lab("imports") as made:
        apply_manifests(made.handle)
        daemons = ("daemonset/speaker", "deployment/controller")
        made.user.run("set", "env", "--namespace=metallb-system", *daemons, "PYTHONPROFILEIMPORTTIME=1")
        made.user.run("delete", "pods", "--namespace=metallb-system", "--all", "--wait=false")
        yield made


def imported(lab: Lab) -> set[tuple[str, str]]:
    """Return the modules that have been imported so far, each with the container's log."""
    modules = set()
    for log in lab.paths.logs.glob("metallb-system_*.log"):
        lines = log.read_text(encoding="utf-8").splitlines()
        modules |= {(log.name, line.rpartition("|")[2].strip()) for line in lines if line.startswith("import time:")}
    return modules


def has_marked_pod(stage: Stage) -> bool:
    pods = stage.user.list("Pod", namespace=NAMESPACE)
    return any(condition.get("reason") == CONDITION_REASON for pod in pods for condition in pod["status"]["conditions"])


async def test_the_first_maintenance_and_the_first_power_cut_import_nothing(lab: Lab) -> None:
    async with Stage.opened(lab.paths) as stage:
        await stage.until_speakers_ready()
        await stage.add_pool()
        await stage.deploy_backends()
        async with peered(stage, bfd=PATIENT_BFD):
            await stage.create_service("routed", FROM_POOL)
            routed_ip = await stage.until_external_ip("routed")
            await stage.routers.settled(routed_ip)
            await stage.create_service("plain")
            service = WatchedService(stage, "plain", await stage.until_external_ip("plain"))
            await stage.until_healthy()
            owner = await stage.settled_owner(service.key)
            stage.client.start(service.address)
            await service.owned_by(owner)
            before = imported(lab)
            assert {"speaker.run", "controller.run"} <= {module for _, module in before}

            with events.maintain(stage, owner):
                await service.away_from(owner)
            await service.owned_by(owner)
            stage.inject(Kill(owner))
            await service.away_from(owner)
            await until(lambda: has_marked_pod(stage), "a speaker to mark the dead node's Pod")
            await until(lambda: not stage.routers.by_all(routed_ip), "the routers to drop the dead node")
            await stage.client.steady()

            running = {log for log, _ in before}  # A new controller may start on another node.
            assert {(log, module) for log, module in imported(lab) - before if log in running} == set()
            stage.heal()
