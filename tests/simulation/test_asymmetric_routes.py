"""/status shows asymmetric routes, and is not held up by a large routing table."""

import asyncio
from dataclasses import replace

from lbctl.facts.daemons import UNREADY_TIMEOUT_S
from tests.support.simulated_cluster import netfilter
from tests.support.simulated_cluster.scripts.controls import Controls, run, speaker_on
from tests.support.simulated_cluster.story import Ip, Layout
from tests.support.status_documents import as_document

IP = Ip(host=70, mode="layer2-second", policy="Local", workloads=("mail",))
LAYOUT = Layout(nodes=1, recommended=False, web_on=(), ips=(IP,), second_network=("n1",))


async def asymmetric_routes(controls: Controls):
    """Read them as /status does, with lbctl's patience."""
    speaker = speaker_on(controls.node("n1"))
    async with asyncio.timeout(UNREADY_TIMEOUT_S):
        await speaker.layer2.asymmetric_routes.refresh()
    return as_document(speaker.report().return_paths.asymmetric)


def test_the_first_request_has_the_result_of_a_short_search():
    async def script(controls: Controls):
        await controls.wait_for_pods()
        assert await asymmetric_routes(controls)

    run(LAYOUT, script)


def test_requests_share_a_long_search_and_do_not_wait_for_its_end():
    dumps = []

    async def million_routes(_links, version):
        dumps.append(version)
        await asyncio.sleep(10)
        for route in ():
            yield route

    async def script(controls: Controls):
        node = controls.node("n1")
        await controls.wait_for_pods()
        await controls.delete_speaker(node)
        kernel = netfilter.host_kernel(controls.world, controls.cluster.switch, node)
        node.quirks.kernel = replace(kernel, routes_through=million_routes)
        await controls.start_speaker(node)
        await controls.wait_for_pods()
        assert not await asymmetric_routes(controls)
        assert not await asymmetric_routes(controls)
        await asyncio.sleep(20)
        assert await asymmetric_routes(controls)
        assert dumps == [4, 6]

    run(LAYOUT, script)
