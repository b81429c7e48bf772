"""Short ways to state the result of a hop."""

from __future__ import annotations

from collections.abc import Iterable

from config.text import join_limited
from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.findings import Finding


def failed(name: str, code: str, text: str, advice: str = "") -> Hop:
    """Return a hop that fails."""
    return Hop(name, State.FAIL, findings=(Finding(code, text, advice),))


def doubtful(name: str, code: str, text: str, advice: str = "") -> Hop:
    """Return a hop with a mistake that need not fail requests."""
    return Hop(name, State.WARN, findings=(Finding(code, text, advice, advisory=True),))


def undecided(name: str, code: str, text: str, advice: str = "") -> Hop:
    """Return a hop that fails unless something that lbctl cannot see takes the requests."""
    return Hop(name, State.NOT_TESTED, findings=(Finding(code, text, advice, advisory=True),))


def unread(name: str, kinds: str, verb: str = "list") -> Hop:
    """Return a hop whose objects could not be read."""
    return Hop(name, State.NOT_TESTED, f"{kinds} could not be read", f"use a kubeconfig that may {verb} {kinds}")


def too_new(name: str, text: str) -> Hop:
    """Return a hop for a status that the controller of a new object may yet write."""
    return Hop(name, State.NOT_TESTED, f"{text} yet", hint="The object is new, and that can take a minute. Try again then.")


def some(things: Iterable[object]) -> str:
    """Return the first few distinct things as text."""
    return join_limited(list(dict.fromkeys(map(str, things))), 5) or "none"
