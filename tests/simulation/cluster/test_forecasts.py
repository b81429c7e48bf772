"""`lbctl what-if` names the true successor, and no outage exceeds its prediction."""

import pytest

from tests.simulation.cluster.forecasts import compare
from tests.support.marks import long

QUICK = (0, 2, 8, 31, 1033, 1094, 1199)
LONG = [pytest.param(seed, marks=long) for seed in range(1000, 1200) if seed not in QUICK]


@pytest.mark.parametrize("seed", [*QUICK, *LONG])
def test_a_power_cut_costs_no_more_than_predicted(seed):
    comparisons = compare(seed)
    assert comparisons
    assert [str(comparison) for comparison in comparisons if not comparison.holds] == []
