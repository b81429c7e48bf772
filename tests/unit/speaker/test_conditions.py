"""What a Service's conditions say about whether its IP was ever announced."""

from datetime import UTC, datetime

import pytest

from config.kinds.meta import Condition
from controller.observe import ADDRESS_ASSIGNED, ANNOUNCED
from speaker.inputs.conditions import Conditions, never_announced


def condition(kind: str, status: str, at: int) -> Condition:
    return Condition(type=kind, status=status, last_transition_time=f"{datetime.fromtimestamp(at, UTC):%FT%TZ}")


ASSIGNED = condition(ADDRESS_ASSIGNED, "True", 100)


@pytest.mark.parametrize(
    ("conditions", "now", "expected"),
    [
        pytest.param(None, 101, False, id="another controller"),
        pytest.param((ASSIGNED,), 101, True, id="just assigned"),
        pytest.param((ASSIGNED,), 999, False, id="the controller may not set Announced"),
        pytest.param((ASSIGNED, condition(ANNOUNCED, "True", 107)), 108, False, id="announced"),
        pytest.param((ASSIGNED, condition(ANNOUNCED, "False", 112)), 999, True, id="still waiting"),
        pytest.param((ASSIGNED, condition(ANNOUNCED, "False", 900)), 999, False, id="announced earlier"),
        pytest.param((Condition(type=ADDRESS_ASSIGNED),), 101, False, id="no timestamp"),
    ],
)
def test_only_evidence_counts_as_never_announced(conditions: Conditions, now: float, *, expected: bool) -> None:
    assert never_announced(conditions, now) is expected
