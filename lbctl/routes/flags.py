"""Parses the command line of a controller's Pods. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import pairwise

from lbctl.facts.model import PodInfo


def common_flags(pods: Iterable[PodInfo]) -> Mapping[str, str]:
    """Return the flags by their names in lower case; none if the Pods differ, or if a file overrides them."""
    first, *others = [_parsed(pod.arguments, pod.namespace) for pod in pods] or [{}]
    if "configfile" in first or any(flags != first for flags in others):
        return {}
    return first


@lru_cache(maxsize=32)
def _parsed(arguments: tuple[str, ...], namespace: str) -> Mapping[str, str]:
    flags = {}
    for argument, following in pairwise((*arguments, "-")):
        name, equals, value = argument.partition("=")
        if not equals:
            value = "true" if following.startswith("-") else following
        if name.startswith("-"):
            flags[name.lstrip("-").lower()] = value.replace("$(POD_NAMESPACE)", namespace)
    return flags


def values_of(text: str) -> list[str]:
    """Split a list. With a variable in it, nothing is known."""
    return [] if "$" in text else text.replace(",", " ").split()
