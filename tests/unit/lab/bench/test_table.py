"""A benchmark's tables show whether each target is met."""

from __future__ import annotations

from lab.bench.support.table import Report, Row, Samples

FAST = Row("answer", "1 ms", "<= 2 ms", (0.5,))
SLOW = Row("start <now>", "3 s, 0 lost", "<= 2 s, 0", (1.5, 0.0))
LOSSY = Row("move", "1 s, 1 lost", "<= 2 s, 0", (0.5, 2.0))


def test_target_is_met_only_if_all_parts_are() -> None:
    assert [row.kept for row in (FAST, SLOW, LOSSY)] == [True, False, False]
    assert FAST.verdict == "kept"
    assert LOSSY.verdict == "MISSED"


def test_a_report_prints_each_result_with_its_verdict(capsys):
    Report().add("move", "1 s, 1 lost", "<= 2 s, 0", 0.5, 2.0)
    assert capsys.readouterr().out.splitlines()[2].startswith("| move | 1 s, 1 lost | <= 2 s, 0 | MISSED | load ")


def test_samples_show_the_higher_median_and_the_range():
    samples = Samples("seconds")
    for row, column, value in (("cut", "ours", 2.6), ("cut", "ours", 2.2), ("cut", "theirs", 1), ("kill", "ours", 0.5)):
        samples.add(row, column, value)
    assert str(samples).splitlines()[2:] == ["| cut | 2.2 to 2.6 | 1 |", "| kill | 0.5 | not run |"]
