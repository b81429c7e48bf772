"""Decides from kube-proxy's /healthz and metrics whether this node's Service rules can be trusted. Pure.

A failed health check alone is no fault, for three reasons:

1. The node may have no kube-proxy, as with Cilium.
2. The rules stay in the kernel while kube-proxy restarts or hangs. They go out of date only when endpoints change.
3. If kube-proxy fails on every node, moving IPs helps nobody.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Any, Final

import msgspec

from speaker.health.reports.report import KubeProxyState

STARTUP_S: Final = 30.0
"""How long after the speaker's start a closed port may mean that the node is booting."""
LATE_STARTUP_S: Final = 300.0
"""How long kube-proxy may take to start if it answers on other nodes. A new node may still be pulling its image."""
DOWN_S: Final = 60.0
"""How long kube-proxy may be unhealthy, as in a restart, before that is a fault."""
STUCK_POLLS: Final = 3
"""How many results in a row must be TIMEOUT or STALE before kube-proxy counts as hung."""
SYNC_METRICS: Final = b"kubeproxy_sync_proxy_rules_"
_LAST_SYNC: Final = re.compile(rb"^%blast_timestamp_seconds(\S*) [1-9]" % SYNC_METRICS, re.MULTILINE)
"""Captures the labels of a time that is set. Before a sync it is 0, or missing."""
_MASQUERADE_ALL: Final = re.compile(rb'"[Mm]asqueradeAll": *(true|false)')
_CLUSTER_CIDR: Final = re.compile(rb'"[Cc]lusterCIDRs?": *\[?"[^"]')


class Result(Enum):
    """The result of one request for /healthz."""

    SYNCED = auto()
    """No update is overdue. That is also so before the first sync: see FirstSync."""
    BOTH_SYNCED = auto()
    """The response lists both IP families, as it can since Kubernetes 1.33."""
    NOT_SYNCED = auto()
    """kube-proxy has not even started its sync loop."""
    STALE = auto()
    """kube-proxy itself says that its rules are out of date."""
    REFUSED = auto()
    TIMEOUT = auto()
    """The connection was accepted, and then nothing came."""
    FILTERED = auto()
    """The attempt to connect got no answer."""


class FirstSync(Enum):
    """Whether the proxy has written its rules since it started."""

    NOT_STARTED = auto()
    PENDING = auto()
    ONLY_IPV4 = auto()
    """It runs both IP families, and the other one is pending. That can last, as on a node without IPv6 support."""
    ONLY_IPV6 = auto()
    DONE = auto()
    UNKNOWN = auto()
    """It runs, but its metrics are missing or do not show whether it has synced."""


class Masquerading(Enum):
    """The clients of a cluster IP whose source IP kube-proxy replaces, apart from a Pod that reaches itself."""

    ALL = auto()
    OUTSIDE_CLUSTER_CIDR = auto()
    NO_CLUSTER_CIDR = auto()
    """No client, unless kube-proxy recognizes Pods by something other than a clusterCIDR."""
    UNKNOWN = auto()


class _Body(msgspec.Struct, rename="camel"):
    last_updated: str = ""
    node_eligible: bool = True
    healthy: bool | None = None
    status: Any = None


def parse(status: int, content: bytes) -> Result:
    """Classify an HTTP response. kube-proxy returns 200 before its first sync, and 503 for a Node that is being removed."""
    try:
        body = msgspec.json.decode(content, type=_Body)
    except msgspec.DecodeError, ValueError:
        return Result.REFUSED  # Some other program has the port.
    if status == 503 and body.node_eligible:
        return Result.STALE
    has_zero_time = body.last_updated.startswith("0001-")  # How Go writes a time that was never set.
    lists_no_family = body.healthy is not None and not body.status
    if has_zero_time or lists_no_family:
        return Result.NOT_SYNCED
    has_both_families = isinstance(body.status, dict) and len(body.status) > 1
    return Result.BOTH_SYNCED if has_both_families else Result.SYNCED


def parse_metrics(content: bytes, health: Result) -> FirstSync:
    """Classify kube-proxy's metrics. `health` tells how many IP families it runs."""
    if SYNC_METRICS not in content:
        return FirstSync.UNKNOWN
    synced_families = _LAST_SYNC.findall(content)
    if synced_families == [b""]:  # kube-proxy 1.29 has one time for both IP families, which the first of them sets.
        return FirstSync.UNKNOWN
    if not synced_families:
        return FirstSync.PENDING
    if health is Result.BOTH_SYNCED and len(synced_families) == 1:
        return FirstSync.ONLY_IPV6 if b"IPv6" in synced_families[0] else FirstSync.ONLY_IPV4
    return FirstSync.DONE


def parse_config(content: bytes) -> Masquerading:
    """Classify kube-proxy's /configz. It is searched as text, because the settings' places depend on the version and mode."""
    masquerade_all = _MASQUERADE_ALL.findall(content)
    if not masquerade_all:
        return Masquerading.UNKNOWN
    if b"true" in masquerade_all:
        return Masquerading.ALL
    return Masquerading.OUTSIDE_CLUSTER_CIDR if _CLUSTER_CIDR.search(content) else Masquerading.NO_CLUSTER_CIDR


class _Phase(Enum):
    """What the health checks show of kube-proxy. ProxyCheck._next_phase() has the transitions."""

    STARTING = auto()
    """It has not been seen yet, and may still be coming up."""
    ABSENT = auto()
    """It has not been seen in time, or its port is filtered. This is no fault."""
    SYNCED = auto()
    """Its last answer was healthy."""
    DOUBTFUL = auto()
    """It has been seen, but its last answer was unhealthy or missing."""


_PUBLISHED: Final = {_Phase.STARTING: KubeProxyState.STARTING, _Phase.SYNCED: KubeProxyState.SYNCED}


class ProxyCheck:
    """Watches one kube-proxy. Only `failing` is a fault.

    The fault begins when kube-proxy has been DOUBTFUL for DOWN_S, or hangs with rules that may be outdated, provided that it
    works on other nodes. Only a sync ends the fault.
    """

    def __init__(self, now: float) -> None:
        self.failing = False
        self._phase = _Phase.STARTING
        self._has_synced = False
        self._good_at = now
        """When kube-proxy was last synced, or no worse than on the other nodes; at first, when the speaker started."""
        self._endpoints = 0
        """The count of endpoint changes at `_good_at`."""
        self._stuck_polls = 0

    @property
    def state(self) -> KubeProxyState:
        """What the health report says of kube-proxy, undamped."""
        return _PUBLISHED.get(self._phase, KubeProxyState.UNKNOWN)

    @property
    def seen(self) -> bool:
        """Whether this node is known to have a kube-proxy that is past its start."""
        return self._phase in {_Phase.SYNCED, _Phase.DOUBTFUL}

    def polled(self, result: Result, now: float, *, endpoints: int, works_elsewhere: bool) -> None:
        """Update kube-proxy's state from a /healthz result.

        `endpoints` counts endpoint changes: a hung kube-proxy does harm only after one.
        """
        if result in {Result.TIMEOUT, Result.STALE}:
            self._stuck_polls += 1
        else:
            self._stuck_polls = 0
        self._phase = self._next_phase(result, now, works_elsewhere=works_elsewhere)
        if self.seen:
            self._update_failing(result, now, endpoints=endpoints, works_elsewhere=works_elsewhere)

    def _next_phase(self, result: Result, now: float, *, works_elsewhere: bool) -> _Phase:
        if result in {Result.SYNCED, Result.BOTH_SYNCED}:
            return _Phase.SYNCED
        if result in {Result.TIMEOUT, Result.STALE}:
            return _Phase.DOUBTFUL
        was_only_slow_to_start = result is Result.NOT_SYNCED and not self._has_synced
        if self.seen and not was_only_slow_to_start:
            return _Phase.DOUBTFUL
        startup_s = LATE_STARTUP_S if works_elsewhere else STARTUP_S
        if result is Result.FILTERED or now - self._good_at >= startup_s:
            return _Phase.ABSENT
        return _Phase.STARTING

    def _update_failing(self, result: Result, now: float, *, endpoints: int, works_elsewhere: bool) -> None:
        """Decide whether a kube-proxy that is past its start has a fault."""
        synced = self._phase is _Phase.SYNCED
        if synced:
            self._has_synced = True
            self.failing = False
        # A failure everywhere is no fault, or the last node to notice it would get all IPs.
        if synced or not works_elsewhere:
            self._good_at = now
            self._endpoints = endpoints
            if self._has_synced:  # If not, this speaker has just started, and has not heard from the others yet.
                self._stuck_polls = 0
            return
        endpoints_changed = endpoints != self._endpoints
        rules_may_be_outdated = result is Result.STALE or endpoints_changed or not self._has_synced
        hangs = rules_may_be_outdated and self._stuck_polls >= STUCK_POLLS
        down_for_long = now - self._good_at >= DOWN_S
        if hangs or down_for_long:
            self.failing = True

    def is_current(self, endpoints: int) -> bool:
        """Return whether kube-proxy has been found healthy since endpoints last changed."""
        return self._phase is _Phase.SYNCED and endpoints == self._endpoints

    @property
    def interval_s(self) -> float:
        """The time from the start of one request to the next."""
        if self._phase is _Phase.STARTING:
            return 1.0
        return 2.5 if self.seen else 30.0
