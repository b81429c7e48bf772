"""How often a speaker asks for kube-proxy's source NAT settings."""

import asyncio

import pytest

from metallb_py.kernel.local_http import Response
from speaker.health.service_proxy.proxy_client import ProxyClient
from speaker.steering.avoidance.service_ips.source_nat import SourceNatCheck
from tests.support.virtual_time import run

SETTINGS = b'{"IPTables":{"MasqueradeAll":false},"ClusterCIDR":"10.244.0.0/16"}'


@pytest.mark.parametrize(("shown_after_s", "noticed_within_s"), [(45, 2), (3601, 30)])
def test_polling_slows_down_while_the_settings_stay_unreadable(shown_after_s, noticed_within_s):
    async def main():
        loop = asyncio.get_running_loop()
        shown_at = loop.time() + shown_after_s
        requests = []

        async def get(*request):
            requests.append(request)
            return Response(200, SETTINGS) if loop.time() >= shown_at else Response(404, b"")

        changed = asyncio.Event()
        check = SourceNatCheck(ProxyClient(get), changed.set)
        polling = asyncio.create_task(check.run())
        await asyncio.wait_for(changed.wait(), shown_after_s + noticed_within_s)
        polling.cancel()

        assert check.objection == ""
        assert len(requests) < 200

    run(main)
