"""New speakers in a cluster of 100 Nodes can redirect within a minute. At its own rate, each would need 200 s."""

import pytest

from tests.simulation.cluster.big_cluster import OUTAGE_MAX_S, measure
from tests.support.marks import long

SERVICES = 100


@pytest.mark.parametrize(
    ("together", "reads_max"),
    [pytest.param(False, 20, id="rollout"), pytest.param(True, SERVICES + 30, id="all at once", marks=long)],
)
def test_a_dead_api_server_costs_no_more_than_in_a_small_cluster(together, reads_max):
    result = measure(100, SERVICES, together=together)
    assert 0 < result.outage_s <= OUTAGE_MAX_S
    assert result.requests["Pod reads"] <= reads_max
