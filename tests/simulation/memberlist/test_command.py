"""`python -m tests.simulation`."""

import pytest

from tests.simulation.memberlist import command


def test_the_chaos_command_runs_one_seed_or_many(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["chaos", "--profile", "compat", "--n", "3", "--seed", "5"]) == 0
    assert "1 passed, 0 failed" in capsys.readouterr().out
    assert command.main(["chaos", "--profile", "compat", "--n", "2", "--runs", "2"]) == 0
    assert "2 passed, 0 failed" in capsys.readouterr().out
