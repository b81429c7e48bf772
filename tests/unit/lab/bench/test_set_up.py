"""The benchmarks run from their flags to their tables. Those in a lab have test_benchmarks.py of tests/e2e or tests/cluster."""

import argparse
from types import ModuleType

from lab.bench.failover import comparison
from lab.bench.scale import dimensions


def run(benchmark: ModuleType, *words: str) -> bool:
    parser = argparse.ArgumentParser()
    benchmark.add_arguments(parser)
    return benchmark.run(parser.parse_args(words))


def test_comparison_gives_each_product_its_scenarios_and_targets(tmp_path, monkeypatch):
    clusters = []

    def record(product, scenarios, targets, **_):
        clusters.append((product, scenarios, targets))
        return True

    monkeypatch.setattr(comparison, "_wait_until_idle", lambda: None)
    monkeypatch.setattr(comparison.runs, "make", record)  # It would start a cluster.
    assert run(comparison, "--runs=1", f"--output={tmp_path}")
    for mode in comparison.MODES.values():
        for product in mode.columns:
            for row in mode.rows:
                assert any(
                    name == product and row.scenario in scenarios and row.target in targets
                    for name, scenarios, targets in clusters
                )
    assert "not run" in (tmp_path / "comparison.md").read_text()


def test_dimensions_measures_every_daemon_in_a_small_cluster(capsys, monkeypatch):
    monkeypatch.setattr(dimensions.log, "configure", lambda *_, **__: None)  # This process keeps its logging.
    run(dimensions, "--nodes=4", "--services=2", "--runs=1", "--no-memory")
    printed = capsys.readouterr().out
    assert [setup.name for setup in dimensions.SETUPS if f"| {setup.name} |" not in printed] == []
