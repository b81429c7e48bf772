from __future__ import annotations

import pytest

from config.compile import compile_config
from config.model import PoolName, RetentionPolicy
from config.problem import Severity
from config.retention import KEEP_AT_MOST, KEPT_FOR
from tests.support.builders import a_pool_document


def compiled(annotations: dict[str, str]) -> tuple[RetentionPolicy | None, list[str]]:
    """Return the retention policy and the errors of a pool with these annotations."""
    document = a_pool_document()
    document["metadata"]["annotations"] = annotations
    found = compile_config([document], {}, {})
    pool = found.config.pools.get(PoolName("default"))
    errors = [f"{one.path}: {one.message} ({one.remedy})" for one in found.problems if one.severity is Severity.ERROR]
    return None if pool is None else pool.retention, errors


@pytest.mark.parametrize(
    ("annotations", "means"),
    [
        ({}, RetentionPolicy()),
        ({KEEP_AT_MOST: "1h"}, RetentionPolicy(3600.0)),
        ({KEEP_AT_MOST: "0s", KEPT_FOR: "anybody"}, RetentionPolicy(0.0)),
        ({KEPT_FOR: "namespace"}, RetentionPolicy(own_namespace=True)),
    ],
)
def test_pool_retention_annotations_are_parsed(annotations: dict[str, str], means: RetentionPolicy) -> None:
    assert compiled(annotations) == (means, [])


@pytest.mark.parametrize(
    ("annotation", "value", "says"),
    [
        (
            KEEP_AT_MOST,
            "soon",
            "invalid duration 'soon' (use a duration such as 1h, 0s to disable retention, or remove the annotation)",
        ),
        (
            KEEP_AT_MOST,
            "-1h",
            "'-1h' is negative (use a duration such as 1h, 0s to disable retention, or remove the annotation)",
        ),
        (KEPT_FOR, "me", "unknown value 'me' (use namespace or anybody)"),
    ],
)
def test_invalid_retention_is_reported_with_a_remedy(annotation: str, value: str, says: str) -> None:
    assert compiled({annotation: value}) == (None, [f'metadata.annotations["{annotation}"]: {says}'])
