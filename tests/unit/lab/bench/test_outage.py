"""The outage benchmark's tables, from stored results."""

from __future__ import annotations

from types import SimpleNamespace as Request

import msgspec

from lab.bench.support.outage import report
from lab.bench.support.outage.measurement import ACCEPTED, IN_PROGRESS, OTHER, Result, causes
from lab.cluster.stacked import Placement

STORED = msgspec.json.decode(
    b'{"product":"default","scenario":"power","target":"l2-elsewhere","load":1.0,"recovered":true,"moved_s":null,'
    b'"broken":4,"failed_at":[0.1,0.2],"proxy_mode":"iptables","longest_wait_s":3.4}',
    type=Result,
)


def first_row(results: list[Result]) -> dict[str, str]:
    head, _, row, *_ = (line.strip("| ").split(" | ") for line in report.tables(results).splitlines())
    return dict(zip(head, row, strict=True))


def test_a_result_without_a_udp_twin_claims_no_udp_flows() -> None:
    assert first_row([STORED]) == {
        "lasting fault": "a node loses power; IP on other nodes",
        "load balancer": "metallb-py",
        "seconds lost": "0.1",
        "connections broken": "4",
        "longest wait (s)": "3.4",
        "error pages": "0",
    }


def test_a_cell_has_the_median_over_the_runs_of_the_worst_target() -> None:
    measured = {"l2-elsewhere": ((1.0, 0), (0.2, 9), (3.0, 0)), "l2-third": ((0.5, 2), (2.0, 1), (0.1, 0))}
    results = [
        msgspec.structs.replace(STORED, target=target, longest_wait_s=wait_s, udp_moved=moved)
        for target, runs in measured.items()
        for wait_s, moved in runs
    ]
    row = first_row(results)
    assert (row["longest wait (s)"], row["UDP flows moved"]) == ("2 (1 to 3)", "2 (0 to 9)")


def test_udp_flows_that_stay_unanswered_are_shown_although_they_did_not_move() -> None:
    result = msgspec.structs.replace(STORED, udp_moved=0, udp_silent=7)
    row = first_row([result])
    assert (row["UDP flows moved"], row["UDP flows unanswered"]) == ("0", "7")


def test_a_row_shows_each_different_answer_of_what_if() -> None:
    results = [msgspec.structs.replace(STORED, predicted=answer) for answer in (1.5, "until_repair", 1.5)]
    assert first_row(results)["`what-if` said"] == "1.5 s or until repair"


def test_the_chart_shows_the_two_tier_site_if_that_was_measured() -> None:
    power_cut = msgspec.structs.replace(STORED, target="l2-cluster")
    two_tiers = msgspec.structs.replace(STORED, scenario="ingress-leader", target="two-tiers", failed_at=[0.1] * 10)
    assert "metallb-py: 0.1 s lost" in report.chart([power_cut])
    assert "metallb-py: 0.5 s lost" in report.chart([power_cut, two_tiers])


def test_a_break_is_the_dead_nodes_only_if_it_had_accepted_the_connection_or_could_have_had_the_request() -> None:
    requests = [Request(sent_at=9.9, opened_at=1), Request(sent_at=10.1, opened_at=1), Request(sent_at=15, opened_at=14)]
    assert causes(requests, Placement("n1", announcer="n1"), power_cut_at=10) == {ACCEPTED: 2, IN_PROGRESS: 0, OTHER: 1}
    assert causes(requests, Placement("n1", announcer="n2"), power_cut_at=10) == {ACCEPTED: 0, IN_PROGRESS: 1, OTHER: 2}
