"""The order of the comparison's runs, and its tables."""

from lab.bench.failover import comparison
from lab.bench.support.outage.measurement import Result
from lab.bench.support.outage.scenarios import SCENARIOS


def power_cut(product, failures, *, recovered=True):
    return Result(product, "power", "l2-cluster", 1.5, recovered, None, 10, [0.0] * failures, cpu_percents=(failures, 0))


def test_each_product_runs_once_in_a_round_and_takes_each_place():
    products = list(comparison.BGP.columns)[:4]
    order = [product for _, product in comparison.turns(products, 4)]
    for number in range(4):
        assert set(order[4 * number : 4 * number + 4]) == set(order[number::4]) == set(products)


def test_the_bgp_tables_have_a_line_for_frr_mode():
    result = Result(
        "metallb-frr", "bgp-power", "routed-local", 1.5, recovered=True, moved_s=None, broken=0, failed_at=[0.0] * 8
    )
    lines = comparison.tables(comparison.BGP, [result]).splitlines()
    assert "|  | MetalLB, FRR mode | 0.4 | 0 | 0 |" in lines


def test_bfd_and_direct_server_return_have_separate_lines():
    def routed(product, failures):
        return Result(product, "bgp-power", "routed-local", 1.5, True, None, 0, [0.0] * failures)

    lines = comparison.tables(comparison.BGP, [routed("plain-bfd", 2), routed("direct-return", 10)]).splitlines()
    assert "|  | metallb-py, BFD | 0.1 | 0 | 0 |" in lines
    assert "|  | metallb-py, BFD and direct server return | 0.5 | 0 | 0 |" in lines


def test_route_failover_is_beside_metallb_with_the_same_hold_time():
    def routed(product, failures):
        return Result(product, "bgp-power", "routed-local", 1.5, True, None, 0, [0.0] * failures)

    lines = comparison.tables(comparison.BGP, [routed("route-failover", 10), routed("metallb-defaults", 400)]).splitlines()
    ours = lines.index("|  | metallb-py, route failover, default hold time | 0.5 | 0 | 0 |")
    assert lines[ours + 1] == "|  | MetalLB, native mode, default hold time | 20 | 0 | 0 |"


def test_the_tables_have_medians_ranges_and_the_load_of_each_product():
    results = [*(power_cut("default", failures) for failures in (60, 10, 20)), power_cut("metallb", 5, recovered=False)]
    lines = comparison.tables(comparison.LAYER2, results).splitlines()
    first = lines.index("| it loses power, `Cluster` | metallb-py | 1 (0.5 to 3) | 10 | 0 |")
    assert lines[first + 1] == "|  | MetalLB | no recovery | 10 | 0 |"
    assert "| CPU time used | 20 % (10 to 60) | 5 % |" in lines


def test_every_row_is_measured():
    for mode in comparison.MODES.values():
        assert {row.scenario for row in mode.rows} == set(mode.scenarios)
        assert all(row.target in SCENARIOS[row.scenario].targets for row in mode.rows)


def test_each_victim_behind_an_ingress_controller_has_its_own_row():
    def victim(name, failures, broken, **measures):
        return Result("default", f"ingress-{name}", "two-tiers", 1.5, True, None, broken, [0.0] * failures, **measures)

    results = [victim("leader", 10, 10, longest_wait_s=3.4), victim("watched", 20, 0, longest_wait_s=6.0, errors=2)]
    tables = comparison.tables(comparison.LAYER2, results).split("\n\n")
    (ingress,) = [table for table in tables if table.startswith("| the dead node |")]
    assert ingress.splitlines()[2::2] == [
        "| leads kube-controller-manager, and announces the IP | metallb-py | 0.5 | 10 | 3.4 | 0 |",
        "| runs the API server that Traefik watches | metallb-py | 1 | 0 | 6 | 2 |",
        "| does neither | metallb-py | not run | not run | not run | not run |",
    ]


def test_dns_has_no_figures_about_connections():
    result = Result("metallb", "power", "dns", 1.5, recovered=True, moved_s=None, broken=0, failed_at=[0.0] * 20)
    assert "|  | MetalLB | 1 |  |  |" in comparison.tables(comparison.LAYER2, [result]).splitlines()
