"""The benchmarks that run in a real cluster get through their set-up. No test here judges a figure."""

import argparse
from contextlib import ExitStack
from pathlib import Path

import pytest

from lab.bench.cost import direct_server_return, idle_cost
from lab.bench.support.installs import Install
from lab.bench.support.outage import runs
from lab.cluster import images
from lab.paths import REPO_ROOT
from tests.support.programs import skip_if_missing

pytestmark = pytest.mark.bridge_network("these benchmarks start their own clusters, by default with the bridge network")


def test_outage_and_comparison_record_a_run(tmp_path: Path) -> None:
    saved = tmp_path / "results.jsonl"
    with skip_if_missing():
        assert runs.make("default", ["killed"], {"l2-cluster"}, proxy_mode="iptables", saved=saved)
    assert [result.target for result in runs.read(saved, "iptables")] == ["l2-cluster"]


def test_idle_cost_reads_its_figures() -> None:
    with ExitStack() as stack, skip_if_missing():
        cluster = idle_cost.set_up(stack, Install("default", REPO_ROOT), {REPO_ROOT: images.current()})
        assert idle_cost.controller_requests(cluster) > 0
        assert idle_cost.anonymous_mib(cluster, "speaker") > 0


@pytest.mark.needs("bird")
def test_direct_server_return_measures_downloads(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    parser = argparse.ArgumentParser()
    direct_server_return.add_arguments(parser)
    with skip_if_missing():
        direct_server_return.run(parser.parse_args(["--bgp", "--parts=downloads", "--runs=1", f"--output={tmp_path}"]))
    assert "| with the annotation |" in capsys.readouterr().out
