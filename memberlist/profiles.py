"""Timing profiles, which trade detection time against tolerance for stalled members.

    compat      hashicorp/memberlist's LAN preset with timely nacks; safe in any cluster
    patient     tolerates 2 s of silence, and detects a death within 3.5 s; safe in any cluster
    balanced    twice as fast as compat; the fastest that is safe with Go members
    fast        this and the following need all members to run this package
    subsecond   falls back to balanced on a lossy network
    ring        three fixed watchers per member

configured() builds a Config for a profile. profile_fallback.py decides when to fall back.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from types import MappingProxyType
from typing import Any, Final

from memberlist.config import PORT, Config, IPAddress, detection_time_max_s, lan
from memberlist.errors import ConfigError
from memberlist.extensions import PROFILE_NAMES, Extensions


@dataclass(frozen=True, slots=True)
class Profile:
    """A named set of timings and extensions, applied on top of a Config."""

    name: str
    probe_interval_s: float
    probe_timeout_s: float
    suspicion_mult: int
    gossip_interval_s: float
    extensions: Extensions
    relay_patience: float = 0.8

    @property
    def settings(self) -> dict[str, Any]:
        """The fields of a Config that this profile sets."""
        return {field.name: getattr(self, field.name) for field in fields(self) if field.name != "name"}

    def applied(self, config: Config) -> Config:
        """Return the config with this profile's timings."""
        return replace(config, **self.settings)

    def detection_time_max_s(self, n: int) -> float:
        """Return the worst-case detection time with n members and no packet loss; see config.py."""
        return detection_time_max_s(self.applied(lan("any", "192.0.2.1")), n)


_COMPAT: Final = Extensions(loop_guard=True)
_BALANCED: Final = replace(_COMPAT, evidence_hold=True, direct_sends=True, proven_nacks=True)
_FAST: Final = replace(_BALANCED, kernel_check=True, probe_on_rumour=True, flat_log=True)
_PATIENT: Final = replace(_FAST, successor_turns=True, rest_interval_s=0.68, sync_probes=True, confirmations=2)
_QUICK: Final = replace(_FAST, retry=True, adaptive_timeout=True, loss_fall_back=True)
_SUBSECOND: Final = replace(_QUICK, successor_turns=True, rest_interval_s=0.2, sync_probes=True)
_RING: Final = replace(_QUICK, watchers=3, watch_interval_s=0.1, refutation_s=0.15, confirmations=1)

PROFILES: Final[Mapping[str, Profile]] = MappingProxyType(
    {
        "compat": Profile("compat", 1.0, 0.45, 4, 0.2, _COMPAT),
        "patient": Profile("patient", 0.68, 0.25, 3, 0.1, _PATIENT),
        "balanced": Profile("balanced", 0.5, 0.2, 4, 0.1, _BALANCED),
        "fast": Profile("fast", 0.2, 0.08, 4, 0.1, _FAST),
        "subsecond": Profile("subsecond", 0.1, 0.04, 4, 0.05, _SUBSECOND),
        # Relays must nack within 60 ms, or a watcher's round ends first.
        "ring": Profile("ring", 1.0, 0.45, 4, 0.05, _RING, relay_patience=0.07),
    }
)
assert tuple(PROFILES) == PROFILE_NAMES


def slower(first: str, second: str) -> str:
    """Return the slower of two profiles by name."""
    return min(first, second, key=PROFILE_NAMES.index)


def configured(profile: str, name: str, bind_address: IPAddress | str, bind_port: int = PORT, **settings: Any) -> Config:
    """Return a Config for a profile. Keyword arguments override the profile's settings.

    Raises:
        ConfigError: there is no profile of that name, or a setting cannot work.
    """
    if profile not in PROFILES:
        raise ConfigError(f"profile is {profile!r}; known are {', '.join(PROFILE_NAMES)}")
    preset = {"profile": profile, **PROFILES[profile].settings}
    return lan(name, bind_address, bind_port, **(preset | settings))
