"""A benchmark's text, JSON and SVG output show whether each target is met."""

from __future__ import annotations

import json
from pathlib import Path

from lab.bench.support.table import Report, Row, Samples, none, write

FAST = Row("answer", "1 ms", "<= 2 ms", (0.5,))
SLOW = Row("start <now>", "3 s, 0 lost", "<= 2 s, 0", (1.5, none(0)))
LOSSY = Row("move", "1 s, 1 lost", "<= 2 s, 0", (0.5, none(1)))


def test_target_is_met_only_if_all_parts_are() -> None:
    assert [row.kept for row in (FAST, SLOW, LOSSY)] == [True, False, False]
    assert FAST.verdict == "kept"
    assert LOSSY.verdict == "MISSED"


def test_output_files_match_the_printed_table(tmp_path: Path) -> None:
    data, picture = write(tmp_path / "new", "bench", "load 1", [FAST, SLOW, LOSSY], {"runs": [1, 2]})
    found = json.loads(data.read_text())
    assert [(row["what"], row["kept"]) for row in found["rows"]] == [("answer", True), ("start <now>", False), ("move", False)]
    assert found["figures"] == {"runs": [1, 2]}
    drawn = picture.read_text()
    assert drawn.count("<rect") == 4
    assert "start &lt;now&gt;" in drawn


def test_a_report_prints_each_result_with_its_verdict(capsys):
    Report().show(LOSSY)
    assert capsys.readouterr().out.splitlines()[2].startswith("| move | 1 s, 1 lost | <= 2 s, 0 | MISSED | load ")


def test_samples_show_the_higher_median_and_the_range():
    samples = Samples("seconds")
    for row, column, value in (("cut", "ours", 2.6), ("cut", "ours", 2.2), ("cut", "theirs", 1), ("kill", "ours", 0.5)):
        samples.add(row, column, value)
    assert str(samples).splitlines()[2:] == ["| cut | 2.2 to 2.6 | 1 |", "| kill | 0.5 | not run |"]
