"""Label selectors: compiled once, matched often.

Matching follows the API (labels.Requirement): NotIn and DoesNotExist also hold when the key is absent. config.to_model compiles
selectors, config.rules and others check them, and the deciders of both daemons match them. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from config.kinds.meta import LabelSelector, LabelSelectorRequirement
from config.model import Requirement, Selector
from config.problem import Finding
from config.text import quoted

NAME: Final = re.compile(r"[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?", re.ASCII)
PREFIX: Final = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*", re.ASCII)
NAME_LENGTH_MAX: Final = 63
PREFIX_LENGTH_MAX: Final = 253


def matches(selector: Selector, labels: Mapping[str, str]) -> bool:
    """Return whether all requirements hold for these labels."""
    return all(_holds(requirement, labels) for requirement in selector.requirements)


def matches_any(selectors: Iterable[Selector], labels: Mapping[str, str]) -> bool:
    """Return whether at least one selector matches. An empty list matches nothing; callers decide what an absent list means."""
    return any(matches(selector, labels) for selector in selectors)


def selects(selectors: Collection[Selector], labels: Mapping[str, str]) -> bool:
    """Like matches_any, but an empty list matches everything."""
    return not selectors or matches_any(selectors, labels)


def _holds(requirement: Requirement, labels: Mapping[str, str]) -> bool:
    match requirement.operator:
        case "In":
            return labels.get(requirement.key) in requirement.values
        case "NotIn":
            return labels.get(requirement.key) not in requirement.values
        case "Exists":
            return requirement.key in labels
        case "DoesNotExist":
            return requirement.key not in labels


def compile_selector(selector: LabelSelector) -> Selector:
    """Compile a valid selector, with its requirements in a fixed order."""
    requirements = [Requirement(key, "In", frozenset((value,))) for key, value in selector.match_labels.items()]
    requirements += [
        Requirement(expression.key, expression.operator, frozenset(expression.values))
        for expression in selector.match_expressions
    ]
    requirements.sort(key=_requirement_order)
    return Selector(tuple(requirements))


def _requirement_order(requirement: Requirement) -> tuple[str, str, list[str]]:
    return (requirement.key, requirement.operator, sorted(requirement.values))


def _normalized(expression: LabelSelectorRequirement) -> tuple[str, str, tuple[str, ...]]:
    """Return a value that is equal for expressions that differ only in the order of their values."""
    return (expression.key, expression.operator, tuple(sorted(expression.values)))


def check_labels(labels: Mapping[str, str], path: str) -> Iterator[Finding]:
    """Validate the labels at this JSON path."""
    for key, value in labels.items():
        yield from _check_key(key, path)
        yield from _check_value(value, f"{path}[{key}]")


def check_selector(selector: LabelSelector, path: str) -> Iterator[Finding]:
    """Validate the selector at this JSON path (apimachinery: LabelSelectorAsSelector)."""
    yield from check_labels(selector.match_labels, f"{path}.matchLabels")
    seen = set()
    for index, expression in enumerate(selector.match_expressions):
        here = f"{path}.matchExpressions[{index}]"
        yield from _check_key(expression.key, f"{here}.key")
        for position, value in enumerate(expression.values):
            yield from _check_value(value, f"{here}.values[{position}]")
        if expression.operator in {"In", "NotIn"} and not expression.values:
            yield Finding(
                f"{here}.values", "selector-values", f"operator {expression.operator} needs values", "list at least one value"
            )
        if expression.operator in {"Exists", "DoesNotExist"} and expression.values:
            yield Finding(
                f"{here}.values",
                "selector-values",
                f"operator {expression.operator} takes no values",
                "remove the values, or use In or NotIn",
            )
        if len(set(expression.values)) < len(expression.values):
            yield Finding(f"{here}.values", "duplicate", "duplicate value in a match expression", "list each value once")
        normalized = _normalized(expression)
        if normalized in seen:
            yield Finding(here, "duplicate", "duplicate match expression in a selector", "list each expression once")
        seen.add(normalized)


def check_selectors(selectors: Sequence[LabelSelector], path: str) -> Iterator[Finding]:
    """Validate each selector of a list, and report duplicates."""
    seen = set()
    for index, selector in enumerate(selectors):
        yield from check_selector(selector, f"{path}[{index}]")
        labels = sorted(selector.match_labels.items())
        expressions = sorted(_normalized(expression) for expression in selector.match_expressions)
        normalized = (tuple(labels), tuple(expressions))
        if normalized in seen:
            yield Finding(f"{path}[{index}]", "duplicate", "duplicate selector", "list each selector once")
        seen.add(normalized)


def _check_key(key: str, path: str) -> Iterator[Finding]:
    prefix, slash, name = key.rpartition("/")
    short = len(name) <= NAME_LENGTH_MAX and len(prefix) <= PREFIX_LENGTH_MAX
    # The length comes first, which spares the regular expressions a long input.
    is_valid = short and NAME.fullmatch(name)
    if is_valid and slash:
        is_valid = PREFIX.fullmatch(prefix)
    if not is_valid:
        yield Finding(
            path,
            "label-key",
            f"invalid label key {quoted(key)}",
            "a key is [prefix/]name; the name has at most 63 letters, digits, '-', '_' or '.'",
        )


def _check_value(value: str, path: str) -> Iterator[Finding]:
    is_name = len(value) <= NAME_LENGTH_MAX and NAME.fullmatch(value)
    if value and not is_name:
        yield Finding(
            path,
            "label-value",
            f"invalid label value {quoted(value)}",
            "a value has at most 63 letters, digits, '-', '_' or '.'",
        )
