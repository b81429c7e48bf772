"""The order of the comparison's runs, and its tables."""

from lab.bench.failover import comparison
from lab.bench.support.outage.measurement import Result
from lab.bench.support.outage.scenarios import SCENARIOS


def power_cut(product, failures, *, recovered=True):
    return Result(product, "power", "l2-cluster", 1.5, recovered, None, 10, [0.0] * failures, cpu_percents=(failures, 0))


def test_each_product_runs_once_in_a_round_and_takes_each_place():
    products = list(comparison.BGP.columns)
    order = [product for _, product in comparison.turns(products, 4)]
    for number in range(4):
        assert set(order[4 * number : 4 * number + 4]) == set(order[number::4]) == set(products)


def test_the_bgp_tables_have_a_column_for_frr_mode():
    result = Result(
        "metallb-frr", "bgp-power", "routed-local", 1.5, recovered=True, moved_s=None, broken=0, failed_at=[0.0] * 8
    )
    lines = comparison.tables(comparison.BGP, [result]).splitlines()
    assert "| a node loses power, `Local` | not run | not run | not run | 0.4 s |" in lines


def test_the_tables_have_medians_ranges_and_the_load_of_each_product():
    results = [*(power_cut("default", failures) for failures in (60, 10, 20)), power_cut("metallb", 5, recovered=False)]
    lines = comparison.tables(comparison.LAYER2, results).splitlines()
    assert "| it loses power, `Cluster` | 1 s (0.5 to 3) | not run | no recovery |" in lines
    assert "| CPU time used | 20 % (10 to 60) | not run | 5 % |" in lines


def test_every_row_is_measured():
    for mode in comparison.MODES.values():
        assert {row.scenario for row in mode.rows} == set(mode.scenarios)
        assert all(row.target in SCENARIOS[row.scenario].targets for row in mode.rows)


def test_each_victim_behind_an_ingress_controller_has_its_own_row():
    def victim(name, failures, broken, wait_s):
        return Result("default", f"ingress-{name}", "ingress", 1.5, True, None, broken, [0.0] * failures, longest_wait_s=wait_s)

    results = [victim("leader", 10, 10, 3.4), victim("watched", 20, 0, 6.0)]
    tables = comparison.tables(comparison.LAYER2, results).split("\n\n")
    (ingress,) = [table for table in tables if table.startswith("| the dead node |")]
    assert ingress.splitlines()[2:] == [
        "| leads kube-controller-manager, and announces the IP | 0.5 s / 10 / 3.4 s | not run | not run |",
        "| runs the API server that Traefik watches | 1 s / 0 / 6 s | not run | not run |",
        "| does neither | not run | not run | not run |",
    ]


def test_dns_has_no_rows_about_connections():
    result = Result("metallb", "power", "dns", 1.5, recovered=True, moved_s=None, broken=0, failed_at=[0.0] * 20)
    tables = comparison.tables(comparison.LAYER2, [result]).split("\n\n")
    with_dns = [table for table in tables if "DNS requests with" in table]
    assert [table.split(" | ")[0] for table in with_dns] == ["| event", "| seconds lost"]
    for table in with_dns:
        assert "| it loses power, DNS requests with `Local` | not run | not run | 1 s |" in table.splitlines()
