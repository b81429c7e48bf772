"""The benchmarks that run in the lab get through their set-up. No test here judges a figure."""

import argparse
import asyncio
import time
from contextlib import ExitStack, nullcontext
from pathlib import Path

import pytest

from lab.bench.cost import packet_cost
from lab.bench.failover import weak_nodes
from lab.bench.scale import route_failover
from lab.bench.support.labs import fresh_lab
from lab.harness.stage import Stage

pytestmark = pytest.mark.needs("root", "nginx", "nft", "conntrack")


def test_packet_cost_measures_a_forwarding_node(capsys: pytest.CaptureFixture[str]) -> None:
    parser = argparse.ArgumentParser()
    packet_cost.add_arguments(parser)
    asyncio.run(packet_cost.run(parser.parse_args(["--cases=after-move", "--seconds=1"])))
    assert "\n| after-move |" in capsys.readouterr().out


def test_weak_nodes_starts_with_both_ips_on_the_victim(tmp_path: Path) -> None:
    no_fault = weak_nodes.Scenario("no fault", lambda _lab, _traffic: nullcontext(time.monotonic()))
    with ExitStack() as stack:
        column = weak_nodes.measure(no_fault, weak_nodes.start(stack, tmp_path, "default"))
    assert column["`Local`: failovers"] == column["`Cluster`: failovers"] == "0"


@pytest.mark.needs("bird")
async def test_route_failover_routes_its_services_to_all_nodes() -> None:
    with fresh_lab("route-failover") as where:
        async with Stage.opened(where) as stage:
            services = await route_failover.set_up(stage)
            await services.grow_to(2)
            address = await services.add_local("last")
            await stage.until_proxied("last")
            assert len(stage.next_hops([address])[address]) == len(stage.nodes)
