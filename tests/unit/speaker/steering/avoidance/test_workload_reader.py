"""What the reader of Pods does with the API server's refusals."""

import asyncio
from types import SimpleNamespace

import pytest

from metallb_py.kube.errors import Invalid, NotFound
from speaker.steering.avoidance.replaceable.workload_reader import WorkloadReader
from tests.unit.speaker.ingress_site import Site


@pytest.mark.parametrize("error", [Invalid, NotFound])
async def test_a_pod_that_can_never_be_read_does_not_hold_up_the_others(error):
    site = Site()
    asked = asyncio.Queue()

    async def call(request):
        asked.put_nowait(request.path)
        raise error("no such name")

    observer = SimpleNamespace(failures=site.failures, world=site.world)
    reader = WorkloadReader(SimpleNamespace(call=call), observer, site.table.workloads, lambda _: None)
    reader.services_changed(site.services.keys())
    async with asyncio.TaskGroup() as group:
        reading = group.create_task(reader.run())
        first = await asked.get()
        second = await asked.get()
        reading.cancel()
    assert first != second
