"""The simulated memberlist profiles.

`subsecond` and `ring` have their fallback on packet loss disabled here, to measure them in isolation. The `-shipped` variants
include it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from memberlist import profiles
from memberlist.config import Config
from memberlist.probe import REST_AFTER_S

SHIPPED: Final = "-shipped"
PROFILES: Final = tuple(profiles.PROFILES)
FALLING_BACK: Final = tuple(
    f"{name}{SHIPPED}" for name, profile in profiles.PROFILES.items() if profile.extensions.loss_fall_back
)
ALL: Final = (*PROFILES, *FALLING_BACK)


def configure(profile: str) -> Callable[[str, str], Config]:
    """Return a function that builds a member's configuration from its name and address."""
    shipped = profile.removesuffix(SHIPPED)
    extensions = profiles.PROFILES[shipped].extensions
    if not profile.endswith(SHIPPED):
        extensions = replace(extensions, loss_fall_back=False)
    return lambda name, address: profiles.configured(shipped, name, address, extensions=extensions)


def pace_s(profile: str) -> float:
    """Return the shortest time in seconds between two probes by one member."""
    config = configure(profile)("n", "10.0.0.1")
    return config.extensions.watch_interval_s if config.extensions.watchers else config.probe_interval_s


def rest_after_s(profile: str) -> float:
    """Return the idle time after which members probe less often; 0 if they never do."""
    return REST_AFTER_S if configure(profile)("n", "10.0.0.1").extensions.rest_interval_s else 0.0
