"""A member's configuration, and the failure detection times that follow from it.

`lan`, `wan` and `local` are hashicorp/memberlist's presets; `from_json` reads MetalLB's override file. Invalid settings raise a
ConfigError that names the field.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Any, Final

from memberlist.errors import ConfigError
from memberlist.extensions import NOTHING, PROFILE_NAMES, Extensions
from memberlist.marker import MARK_MAX

type IPAddress = IPv4Address | IPv6Address
type IPNetwork = IPv4Network | IPv6Network

META_MAX: Final = 512  # bytes; Go refuses to start with more
PORT: Final = 7946
_PACKET_MIN: Final = 512
_PACKET_MAX: Final = 65_000  # bytes, of the 65,507 that UDP over IPv4 allows; the checksum is not counted in the budget
_PROTOCOL: Final = (1, 5)  # the supported range of protocol versions
FLAT_UP_TO: Final = 100  # members; up to this size, the extension flat_log keeps the suspicion timeout of a 10-member cluster
CHECK_S: Final = 0.05  # timeout of the kernel check (suspicion_resolver.py)
WATCH_VERDICT_S: Final = 0.14  # from a watcher's first unanswered ping to its suspicion


@dataclass(frozen=True, slots=True)
class Config:
    """One member's settings. Durations are in seconds; an interval of 0 disables that activity.

    delegate_versions: the application's (min, max, current) version. MetalLB uses (0, 0, 0), serf (2, 5, 4).
    relay_patience: the fraction of probe_timeout_s after which a relay sends a nack. Lifeguard proposes 0.8; Go waits for all
    of it, so its nacks arrive too late.
    protocol_version: version 1 uses padded encryption and assumes that all members use the same port.
    allowed_networks: the networks that members' addresses must be in; None allows all.
    profile: the profile (profiles.py) that these timings come from, advertised to peers; "" for fixed timings without fallback.
    extensions: the enabled extensions to hashicorp/memberlist's algorithm.
    safeguards: wait for slow and restarting members, and verify deaths (safeguards.py). The detection times below then hold
    for hosts that are silent.
    grants_patience: use no profile faster than `patient` while a living member asks for that (Agent.be_patient).
    report_impairments: report a lack of CPU (lag.py), and each lost ping. It is left to the application to locate the loss.
    """

    name: str
    bind_address: IPAddress
    bind_port: int = PORT
    advertise_address: IPAddress | None = None
    advertise_port: int | None = None
    meta: bytes = b""
    label: bytes = b""
    protocol_version: int = 2
    delegate_versions: tuple[int, int, int] = (0, 0, 0)
    allowed_networks: tuple[IPNetwork, ...] | None = None
    profile: str = ""
    extensions: Extensions = NOTHING
    stream_timeout_s: float = 10.0
    indirect_checks: int = 3
    retransmit_mult: int = 4
    suspicion_mult: int = 4
    suspicion_max_mult: int = 6
    push_pull_interval_s: float = 30.0
    probe_interval_s: float = 1.0
    probe_timeout_s: float = 0.5
    relay_patience: float = 0.8
    stream_pings: bool = True
    awareness_max: int = 8
    gossip_interval_s: float = 0.2
    gossip_nodes: int = 3
    gossip_to_the_dead_s: float = 30.0
    dead_reclaim_s: float = 0.0
    verify_incoming: bool = True
    encrypt_outgoing: bool = True
    compress_outgoing: bool = False
    packet_bytes_max: int = 1400
    stream_bytes_max: int = 4 * 1024 * 1024
    members_max: int = 10_000
    inbound_streams_max: int = 127
    inbound_streams_per_source_max: int = 16
    report_pings: bool = False
    safeguards: bool = False
    grants_patience: bool = False
    report_impairments: bool = False

    def __post_init__(self) -> None:
        _check_names_and_addresses(self)
        _check_numbers(self)

    @property
    def versions(self) -> bytes:
        """The six version bytes every alive message carries."""
        return bytes((*_PROTOCOL, self.protocol_version, *self.delegate_versions))

    @property
    def advertised(self) -> IPAddress:
        """The address other members send to."""
        return self.advertise_address or self.bind_address

    @property
    def meta_max(self) -> int:
        """The maximum size of the application's metadata: 512 bytes, minus the profile marker."""
        return META_MAX - (MARK_MAX if self.profile else 0)

    def port_of(self, port: int) -> int:
        """Resolve a port from a message: 0 means this member's own port, as does any port in protocol 1."""
        is_usable = port != 0 and self.protocol_version > 1
        return port if is_usable else self.bind_port

    def allows(self, address: IPAddress) -> bool:
        """Return whether the address is in the allowed networks."""
        networks = self.allowed_networks
        if networks is None:
            return True
        return any(address in network for network in networks)


def _check_names_and_addresses(config: Config) -> None:
    if not config.name:
        raise ConfigError("name is empty; a member is named after its Kubernetes node")
    if config.advertised.is_unspecified:
        raise ConfigError(f"bind_address {config.bind_address} cannot be advertised; set advertise_address")
    for field in ("bind_port", "advertise_port"):
        port = getattr(config, field)
        if port is not None and not 0 <= port <= 65535:
            raise ConfigError(f"{field} is {port}; a port is 0 to 65535")
    if len(config.meta) > config.meta_max:
        raise ConfigError(f"meta has {len(config.meta)} bytes; at most {config.meta_max} may be gossiped")
    if config.profile not in {"", *PROFILE_NAMES}:
        raise ConfigError(f"profile is {config.profile!r}; known are {', '.join(PROFILE_NAMES)}")
    if not _PROTOCOL[0] <= config.protocol_version <= _PROTOCOL[1]:
        raise ConfigError(
            f"protocol_version is {config.protocol_version}; supported versions are {_PROTOCOL[0]} to {_PROTOCOL[1]}"
        )
    if any(not 0 <= version <= 255 for version in config.delegate_versions):
        raise ConfigError(f"delegate_versions is {config.delegate_versions}; each is one byte")
    low, high, spoken = config.delegate_versions
    if not low <= spoken <= high:
        raise ConfigError(f"delegate_versions is {config.delegate_versions}; the spoken version must lie in the range")


def _check_numbers(config: Config) -> None:
    least = {
        "stream_timeout_s": 0.001,
        "indirect_checks": 0,
        "retransmit_mult": 1,
        "suspicion_mult": 1,
        "suspicion_max_mult": 1,
        "push_pull_interval_s": 0.0,
        "probe_interval_s": 0.0,
        "probe_timeout_s": 0.001,
        "awareness_max": 1,
        "gossip_interval_s": 0.0,
        "gossip_nodes": 0,
        "gossip_to_the_dead_s": 0.0,
        "dead_reclaim_s": 0.0,
        "packet_bytes_max": _PACKET_MIN,
    }
    for field, low in least.items():
        value = getattr(config, field)
        if not value >= low:  # Unlike `value < low`, this rejects NaN.
            raise ConfigError(f"{field} is {value}; it must be at least {low}")
    if config.packet_bytes_max > _PACKET_MAX:
        raise ConfigError(f"packet_bytes_max is {config.packet_bytes_max}; a datagram holds at most {_PACKET_MAX}")
    if 0 < config.probe_interval_s <= config.probe_timeout_s:
        raise ConfigError(
            f"probe_timeout_s is {config.probe_timeout_s}; it must be below probe_interval_s ({config.probe_interval_s}), "
            "to leave time for indirect probes"
        )


def lan(
    name: str,
    bind_address: IPAddress | str,
    bind_port: int = PORT,
    *,
    advertise_address: IPAddress | str | None = None,
    **settings: Any,
) -> Config:
    """Return the LAN preset, which is MetalLB's default. Keyword arguments override Config fields."""
    advertise = None if advertise_address is None else ip_address(advertise_address)
    return Config(name, ip_address(bind_address), bind_port, advertise, **settings)


def wan(name: str, bind_address: IPAddress | str, bind_port: int = PORT, **settings: Any) -> Config:
    """Return the WAN preset (MetalLB's --ml-wan-config)."""
    preset: dict[str, Any] = {
        "stream_timeout_s": 30.0,
        "suspicion_mult": 6,
        "push_pull_interval_s": 60.0,
        "probe_interval_s": 5.0,
        "probe_timeout_s": 3.0,
        "gossip_interval_s": 0.5,
        "gossip_nodes": 4,
        "gossip_to_the_dead_s": 60.0,
    }
    return lan(name, bind_address, bind_port, **(preset | settings))


def local(name: str, bind_address: IPAddress | str, bind_port: int = PORT, **settings: Any) -> Config:
    """Return the preset for members on one host."""
    preset: dict[str, Any] = {
        "stream_timeout_s": 1.0,
        "indirect_checks": 1,
        "retransmit_mult": 2,
        "suspicion_mult": 3,
        "push_pull_interval_s": 15.0,
        "probe_timeout_s": 0.2,
        "gossip_interval_s": 0.1,
        "gossip_to_the_dead_s": 15.0,
    }
    return lan(name, bind_address, bind_port, **(preset | settings))


def suspicion_min_s(config: Config, n: int) -> float:
    """Return the minimum suspicion timeout for n known members, including dead ones that are not yet reaped.

    suspicion_mult x max(1, log10 n) x probe interval, with the middle factor truncated to thousandths as in
    hashicorp/memberlist. With flat_log, n is scaled down by 10, because direct sends reach all members at once. The ring
    profile uses the watch interval.
    """
    size = n / FLAT_UP_TO * 10 if config.extensions.flat_log else n
    factor = max(1.0, math.log10(max(1, size)))
    scale = math.floor(1000 * factor) / 1000
    interval_s = config.extensions.watch_interval_s if config.extensions.watchers else config.probe_interval_s
    return config.suspicion_mult * scale * interval_s


def confirmations_needed(config: Config, living: int) -> int:
    """Return how many confirmations reduce a suspicion timeout to its minimum; 0 if too few members could confirm.

    `living` counts alive and suspect members. Go also counts dead ones until they are reaped, and so waits for confirmations
    that cannot come: with four members, a crash soon after another takes 11 s to detect instead of 5 s.
    """
    wanted = config.extensions.confirmations
    if wanted is None:
        wanted = config.suspicion_mult - 2
    needed = max(0, wanted)
    could_confirm = living - 2  # All but the suspect and its first accuser.
    return 0 if could_confirm < needed else needed


def lone_detection_time_max_s(config: Config, n: int) -> float:
    """Return the worst-case time for a single observer to declare a crashed member dead, with n members and no packet loss.

    D = W + P + S + C, where T is the probe interval:
        W = (2n - 3) T   until the round-robin reaches the target, last in two rounds in a row; plus the idle interval
        P = A T          the failed probe, at the worst health score (awareness_max A)
        S                the unconfirmed suspicion timeout: the maximum, or the minimum if too few members could confirm
        C                the delay that direct sends and the kernel check add
    """
    minimum = suspicion_min_s(config, n)
    suspicion = minimum * config.suspicion_max_mult if confirmations_needed(config, n) else minimum
    wait = max(1, 2 * n - 3) * config.probe_interval_s + config.extensions.rest_interval_s
    return wait + config.awareness_max * config.probe_interval_s + suspicion + _last_checks_s(config)


def _last_checks_s(config: Config) -> float:
    kernel_check_s = CHECK_S if config.extensions.kernel_check else 0.0
    return second_hand_delay_s(config) + kernel_check_s


def second_hand_delay_s(config: Config) -> float:
    """Return the extra wait of a member that did not probe the suspect itself; the accusers will notify it directly."""
    return 2 * config.gossip_interval_s if config.extensions.direct_sends else 0.0


def detection_time_max_s(config: Config, n: int) -> float:
    """Return the worst-case time until the first member declares a crashed one dead, with n members and no packet loss.

    Without watchers, all the work may fall to one observer (lone_detection_time_max_s). With healthy watchers it is one watch
    interval, 140 ms until they suspect, the refutation window, and CHECK_S. Other members learn of it a few gossip intervals
    later, or at once with direct sends.
    """
    extensions = config.extensions
    if extensions.watchers:
        refutation_s = extensions.refutation_s if n > 2 else suspicion_min_s(config, n)
        return extensions.watch_interval_s + WATCH_VERDICT_S + refutation_s + CHECK_S
    return lone_detection_time_max_s(config, n)


# Parsers for MetalLB's override file. Each raises a ValueError whose text is what it expected.
_GO_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_GO_TERM: Final = re.compile(r"(\d+\.?\d*|\.\d+)(ns|us|µs|μs|ms|s|m|h)")
_GO_DURATION: Final = re.compile(rf"[+]?(0|({_GO_TERM.pattern})+)")


def _duration(value: object) -> float:
    if not isinstance(value, str) or not _GO_DURATION.fullmatch(value):
        raise ValueError('a duration such as "500ms" or "1m30s"')
    return sum(float(number) * _GO_UNITS_S[unit] for number, unit in _GO_TERM.findall(value))


def _count(value: object) -> int:
    if type(value) is not int or value < 0:
        raise ValueError("a whole number, 0 or more")
    return value


def _flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError("true or false")  # noqa: TRY004  (one exception type for the caller to name the key)
    return value


def _negated_flag(value: object) -> bool:
    return not _flag(value)


type _Reader = Callable[[object], object]
_OVERRIDES: Final[Mapping[str, tuple[str | None, _Reader]]] = {  # For each key of the file, the Config field and its parser.
    "TCPTimeout": ("stream_timeout_s", _duration),
    "IndirectChecks": ("indirect_checks", _count),
    "RetransmitMult": ("retransmit_mult", _count),
    "SuspicionMult": ("suspicion_mult", _count),
    "SuspicionMaxTimeoutMult": ("suspicion_max_mult", _count),
    "PushPullInterval": ("push_pull_interval_s", _duration),
    "ProbeTimeout": ("probe_timeout_s", _duration),
    "ProbeInterval": ("probe_interval_s", _duration),
    "DisableTcpPings": ("stream_pings", _negated_flag),
    "AwarenessMaxMultiplier": ("awareness_max", _count),
    "GossipNodes": ("gossip_nodes", _count),
    "GossipInterval": ("gossip_interval_s", _duration),
    "GossipToTheDeadTime": ("gossip_to_the_dead_s", _duration),
    "GossipVerifyIncoming": ("verify_incoming", _flag),
    "GossipVerifyOutgoing": ("encrypt_outgoing", _flag),
    "EnableCompression": ("compress_outgoing", _flag),
    "HandoffQueueDepth": (None, _count),  # Ignored: there is no handoff queue here.
    "UDPBufferSize": ("packet_bytes_max", _count),
    "QueueCheckInterval": (None, _duration),  # Ignored: Go's interval for a metric.
}


def from_json(text: str | bytes, base: Config) -> Config:
    """Return `base` overridden by MetalLB's memberlist config.json, whose durations are in Go syntax.

    As in MetalLB, every duration is required. A missing number or boolean keeps its value from `base`, where MetalLB would set
    it to 0 or false. Raises ConfigError with the key, the value and what was expected.
    """
    try:
        overrides = json.loads(text)
    except ValueError as broken:
        raise ConfigError(f"memberlist config.json is not JSON: {broken}") from broken
    if not isinstance(overrides, dict):
        raise ConfigError("memberlist config.json must hold an object with the keys of MetalLB's memberlist configuration")
    unknown = sorted(set(overrides) - set(_OVERRIDES))
    if unknown:
        raise ConfigError(f"memberlist config.json: unknown key {unknown[0]!r}; known are {', '.join(_OVERRIDES)}")
    changes: dict[str, Any] = {}
    for key, (field, read) in _OVERRIDES.items():
        if key not in overrides:
            if read is _duration:
                raise ConfigError(f'memberlist config.json: {key} is missing; every duration must be given, such as "1s"')
            continue
        try:
            value = read(overrides[key])
        except ValueError as wanted:
            raise ConfigError(f"memberlist config.json: {key} is {overrides[key]!r}, expected {wanted}") from None
        if field is not None:
            changes[field] = value
    return replace(base, **changes)
