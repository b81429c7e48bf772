"""FRR and BIRD use the routes of a node that has just booted only if they have no others."""

import asyncio

import pytest

from lab.cluster.handle import SYSTEM
from lab.harness import events
from lab.harness.peering import FROM_POOL, peered
from lab.harness.stage import Stage
from lab.routers import fabric
from lab.waiting import until
from tests.support.labs import running_lab
from tests.support.marks import long

pytestmark = [long, pytest.mark.needs("root", "nginx", "nft", "bird", "vtysh")]


@pytest.fixture
def lab():
    with running_lab("preempt") as made:
        yield made


async def test_a_booted_node_advertises_backup_routes(lab):
    async with Stage.opened(lab.paths) as stage:
        await stage.install_basic()
        stage.user.run("set", "env", "daemonset/speaker", "--namespace", SYSTEM, "METALLB_PREEMPT_DELAY=3600")
        await asyncio.to_thread(events.replace_all_speakers, stage)
        await stage.deploy_backends()
        async with peered(stage):
            await stage.create_service("web", FROM_POOL)
            prefix = f"{await stage.until_external_ip('web')}/32"
            routers = fabric.running(lab.topology).values()

            async def until_routed(*, advertised, used):
                def counts():
                    return {(len(router.routes().get(prefix, ())), len(router.kernel().get(prefix, ()))) for router in routers}

                await until(lambda: counts() == {(advertised, used)}, f"{advertised} routes, of which {used} are used")

            await until_routed(advertised=3, used=3)
            with events.reboot(stage, "n3"):
                await until_routed(advertised=2, used=2)
            await until_routed(advertised=3, used=2)
            with events.maintain(stage, "n1"):
                await until_routed(advertised=2, used=1)
                with events.maintain(stage, "n2"):
                    await until_routed(advertised=1, used=1)
