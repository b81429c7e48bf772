from __future__ import annotations

import pytest

from config.compile import compile_config
from config.known_annotations import unknown
from config.model import PoolName
from config.problem import Severity
from config.retention import KEEP_AT_MOST
from tests.support.builders import a_pool_document


def compiled(annotations: dict[str, str]) -> tuple[float | None, list[str]]:
    """Return the retention limit and the errors of a pool with these annotations."""
    document = a_pool_document()
    document["metadata"]["annotations"] = annotations
    found = compile_config([document], {}, {})
    pool = found.config.pools.get(PoolName("default"))
    errors = [f"{one.path}: {one.message} ({one.remedy})" for one in found.problems if one.severity is Severity.ERROR]
    return None if pool is None else pool.max_retention_s, errors


@pytest.mark.parametrize(
    ("annotations", "means"),
    [
        ({}, None),
        ({KEEP_AT_MOST: "1h"}, 3600.0),
        ({KEEP_AT_MOST: "0s"}, 0.0),
    ],
)
def test_pool_retention_annotations_are_parsed(annotations: dict[str, str], means: float | None) -> None:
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
    ],
)
def test_invalid_retention_is_reported_with_a_remedy(annotation: str, value: str, says: str) -> None:
    assert compiled({annotation: value}) == (None, [f'metadata.annotations["{annotation}"]: {says}'])


def test_a_pool_with_an_unknown_annotation_stays_valid() -> None:
    annotations = {KEEP_AT_MOST: "1h", "lb.metallb-py.io/kept-addresses-for": "anybody"}
    assert compiled(annotations) == (3600.0, [])
    (finding,) = unknown("IPAddressPool", annotations)
    assert finding.severity is Severity.WARNING
