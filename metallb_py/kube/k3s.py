"""Reads from a Node's annotation how k3s was started, and what that means for its load balancer, ServiceLB. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final

ARGUMENTS: Final = "k3s.io/node-args"
"""The annotation in which k3s lists a node's arguments, with those from its configuration files."""
CLEANUP_FINALIZER: Final = "service.kubernetes.io/load-balancer-cleanup"
"""The finalizer of ServiceLB, and of every other cloud controller manager. k3s leaves it behind when ServiceLB is disabled."""


def arguments(annotations: Mapping[str, str] | None) -> list[str]:
    """Return the arguments of k3s on the Node with these annotations, with each flag apart from its value."""
    try:
        listed = json.loads((annotations or {}).get(ARGUMENTS, "[]"))
    except ValueError, RecursionError:
        return []
    if not isinstance(listed, list):
        return []
    return [part for argument in listed for part in str(argument).split("=", 1)]


def starts_servicelb(words: Sequence[str]) -> bool:
    """Return whether these arguments start a server with ServiceLB. That runs even with --disable-cloud-controller."""
    disabled = ",".join(value for flag, value in pairwise(words) if flag in {"--disable", "-disable"})
    return "server" in words[:1] and "servicelb" not in map(str.strip, disabled.split(","))


def may_own_finalizer(words: Sequence[str]) -> bool | None:
    """Return whether a node's arguments allow for an owner of CLEANUP_FINALIZER; None for an agent, whose say nothing."""
    if "agent" in words[:1]:
        return None
    expects_other_manager = any(word.lstrip("-") == "disable-cloud-controller" for word in words)
    return "server" not in words[:1] or starts_servicelb(words) or expects_other_manager
