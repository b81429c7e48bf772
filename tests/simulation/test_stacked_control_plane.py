"""A node dies with the API server to which all are connected. The stories `ingress-*` have what that costs the clients."""

import asyncio

from tests.support.simulated_cluster.control_plane import NODES
from tests.support.simulated_cluster.plan import BACKEND, INGRESS, maintenance_patch
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.story import Ip, Layout

LAYOUT = Layout(
    nodes=3,
    recommended=True,
    ips=(Ip(host=65, mode="layer2", policy="Local", workloads=(INGRESS,)),),
    control_plane=("n1", "n2", "n3"),
    watched="n2",
)


def test_the_speakers_mark_pods_and_see_that_while_the_ingress_controllers_watch_hangs():
    async def script(stage):
        cluster = stage.cluster
        survivor = cluster.nodes["n1"]
        victim = cluster.nodes["n2"]
        (backend,) = cluster.control_plane.pods_of(BACKEND, victim)
        (ingress,) = cluster.control_plane.pods_of(INGRESS, survivor)

        cluster.power_off(victim)
        await asyncio.sleep(15)

        (service,) = survivor.speaker.speaker.reconciler.world.services.values()
        assert set(service.ready_nodes) == {"n1", "n3"}
        assert not backend.ready_in_api
        assert backend in ingress.container.endpoints

    assert not run_script(LAYOUT, script).findings


def test_an_ip_leaves_a_node_in_maintenance_soon_after_the_watched_api_server_has_died():
    """Unless the speakers replace their API connections, they see no change until their watches time out."""

    async def script(stage):
        cluster = stage.cluster
        (service,) = [service for service in cluster.services if service.workload == INGRESS]
        address = service.addresses[0]
        cluster.power_off(cluster.nodes["n2"])
        await asyncio.sleep(5)

        (owner,) = stage.clients.first_hops(service, address)
        cluster.api.patch(f"{NODES}/{owner}", maintenance_patch(on=True))
        await asyncio.sleep(3)

        (successor,) = stage.clients.first_hops(service, address)
        assert successor is not owner

    assert not run_script(LAYOUT, script).findings
