"""How the benchmark of weak nodes turns a client's observations into its table."""

import pytest

from lab.bench.failover.weak_nodes import failover_times, seconds_lost, table
from lab.harness.client import Client
from lab.harness.testbed import RATE
from lab.harness.traffic import Attempt
from lab.network import topology


def test_only_a_move_away_from_the_victim_after_the_fault_is_a_failover():
    before = [(-9, "n1"), (-8, "n2"), (-7, "n1")]
    after = [(2, "n2"), (3, "n3"), (6, "n1"), (9, "n2")]
    assert failover_times(before + after) == [2, 9]


@pytest.mark.parametrize(("failing_seconds", "expected"), [({0, 3, 4}, "2 s"), ({3, 8, 9}, "3 s, still failing")])
def test_failures_count_from_the_start_of_the_fault(failing_seconds, expected):
    starts = [number / RATE for number in range(10 * RATE)]
    attempts = [Attempt(address="192.0.2.1", start=at, end=at, good=int(at) not in failing_seconds) for at in starts]
    client = Client(topology.plan("unused"))
    client._every_s = 1 / RATE
    client.by_name["Local"] = attempts
    assert seconds_lost(client, "Local", began=2) == expected


def test_a_failed_run_leaves_the_other_columns():
    lines = table("fault", ["default", "metallb"], {"metallb": {"failovers": "8"}}).splitlines()
    assert lines == ["| fault | metallb-py | MetalLB |", "|---|---|---|", "| failovers | not run | 8 |"]
