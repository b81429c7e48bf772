"""The result of an election, as a terminal shows it."""

import pytest

from lbctl.analysis.explain.ranking import reworded


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (
            "web has 192.0.2.1, announced by b: b is first of b, a, c for 192.0.2.1.",
            "web has 192.0.2.1, announced by b (next: a, c).",
        ),
        ("announced by b.lan: b.lan keeps it and is first of b.lan for 2001:db8::1.", "announced by b.lan, which keeps it."),
        ("n2 is first of n2, n3", "n2 is elected (next: n3)"),
        ("no node is eligible", "no node is eligible"),
    ],
)
def test_the_successors_replace_the_ranking(text, shown):
    assert reworded(text) == shown
