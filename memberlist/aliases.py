"""Keeps the names of earlier releases working: modules, classes, functions, keyword arguments and attributes.

Importing the package installs them. Type checkers see only the current names, and so new code uses those.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import wraps
from operator import attrgetter
from typing import Any, Final

from memberlist import config, core, extensions, keying, probe, profile_fallback, profiles, rng, suspicion_resolver

_MODULES: Final = {"chance": rng, "judge": suspicion_resolver, "measures": extensions, "pace": profile_fallback}
_NAMES: Final = {
    "Chance": "Rng",
    "Judge": "SuspicionResolver",
    "Measures": "Extensions",
    "hearsay_patience_s": "second_hand_delay_s",
}
_KEYWORDS: Final = (
    (config.Config, "__init__", "measures", "extensions"),
    (profiles.Profile, "__init__", "measures", "extensions"),
    (extensions.Extensions, "__init__", "in_company", "sync_probes"),
    (core.Core, "__init__", "chance", "rng"),
    (probe.Prober, "__init__", "chance", "rng"),
    (probe.Rotation, "__init__", "chance", "rng"),
    (probe, "pick", "chance", "rng"),
    (core, "pick", "chance", "rng"),
    (profiles, "slower", "one", "first"),
    (profiles, "slower", "other", "second"),
)
_METHODS: Final = ((keying.Keying, "deaf", "may_share_no_key"),)
_ATTRIBUTES: Final = (
    (config.Config, "measures", "extensions"),
    (profiles.Profile, "measures", "extensions"),
    (extensions.Extensions, "in_company", "sync_probes"),
)


def install() -> None:
    """Add the old names."""
    for old, module in _MODULES.items():
        sys.modules[f"memberlist.{old}"] = module
        setattr(sys.modules["memberlist"], old, module)
    our_modules = [module for name, module in sys.modules.copy().items() if name.startswith("memberlist.")]
    for module in our_modules:
        for old, new in _NAMES.items():
            if hasattr(module, new):
                setattr(module, old, getattr(module, new))
    for owner, name, old, new in _KEYWORDS:
        setattr(owner, name, _with_keyword(getattr(owner, name), old, new))
    for holder, old, new in _METHODS:
        setattr(holder, old, getattr(holder, new))
    for owner, old, new in _ATTRIBUTES:
        setattr(owner, old, property(attrgetter(new)))


def _with_keyword(function: Callable[..., Any], old: str, new: str) -> Callable[..., Any]:
    """Accept `old` for `new`. It wins if both are given, because dataclasses.replace() adds the current value of `new`."""

    @wraps(function)
    def accepting(*args: Any, **keywords: Any) -> Any:
        if old in keywords:
            keywords[new] = keywords.pop(old)
        return function(*args, **keywords)

    return accepting
