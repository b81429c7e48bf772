"""Parses the command line of an ingress controller's Pods. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache

from lbctl.facts.model import PodInfo, parse_flags


def common_flags(pods: Iterable[PodInfo]) -> Mapping[str, str]:
    """Return the flags by their names in lower case; none if the Pods differ, or if a file overrides them."""
    first, *others = [_parsed(pod.arguments, pod.namespace) for pod in pods] or [{}]
    if "configfile" in first or any(flags != first for flags in others):
        return {}
    return first


@lru_cache(maxsize=32)
def _parsed(arguments: tuple[str, ...], namespace: str) -> Mapping[str, str]:
    return {name.lower(): value.replace("$(POD_NAMESPACE)", namespace) for name, value in parse_flags(arguments).items()}


def values_of(text: str) -> list[str]:
    """Split a flag's list of values; empty if it has a $variable, whose value is unknown."""
    return [] if "$" in text else text.replace(",", " ").split()


def unwatched(flags: Mapping[str, str], flag: str, kind: str, namespace: str) -> tuple[str, str] | None:
    """Return a message and the remedy if a flag limits the controller to other namespaces."""
    watched = values_of(flags.get(flag, ""))
    if watched and namespace not in watched:
        return f"the controller watches only namespace {', '.join(watched)}", f"Change its --{flag}, or move the {kind}."
    return None
