"""Defines outages, their causes and their time limits. A test compares the limits with docs/explanation/disruptions.md."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Final


class Length(IntEnum):
    """The kind of an outage's length, from the best to the worst."""

    NONE = auto()
    SECONDS = auto()
    UNKNOWN = auto()
    MINUTES = auto()
    """Until Kubernetes has evicted a Pod, by default after 5 minutes, and has started another."""
    UNTIL_REPAIR = auto()


@dataclass(frozen=True, slots=True, order=True)
class Outage:
    """For how long new requests may fail, even if only some of them do."""

    length: Length
    seconds: float | None = None
    """The upper limit, if there is one."""

    def __str__(self) -> str:
        if self.length is Length.SECONDS:
            return f"up to {self.seconds:g} s"
        return self.length.name.lower().replace("_", " ")

    def exceeds(self, limit_s: float) -> bool:
        """Return whether it is known that it may last longer."""
        if self.seconds is None:
            return self.length is not Length.UNKNOWN
        return self.seconds > limit_s


def up_to(seconds: float) -> Outage:
    """Return an outage with this limit."""
    return Outage(Length.SECONDS, round(seconds, 2))


NO_OUTAGE: Final = Outage(Length.NONE, 0)
UNKNOWN: Final = Outage(Length.UNKNOWN)
MINUTES: Final = Outage(Length.MINUTES)
UNTIL_REPAIR: Final = Outage(Length.UNTIL_REPAIR)

FAST_DETECTION: Final = up_to(1.5)
PATIENT_DETECTION: Final = up_to(4)
OUTBID_PATIENTLY: Final = up_to(4.5)
"""Route failover first waits to see whether a silent node has only paused, as in a VM's live migration."""
FORWARDED: Final = up_to(3)
"""Traffic steering waits out such a pause before it moves UDP flows and the shares of direct server return."""
MARKED: Final = up_to(5)
"""Fast failover sets a Pod to not ready, and that reaches its clients."""
NODE_NOT_READY: Final = up_to(56)
NODE_NOT_READY_WITH_NEW_LEADER: Final = up_to(74)
API_RETURN: Final = up_to(150)
"""From the boot of the only API server's node until kube-proxy and the ingress controllers know its Pods' new IPs."""
METALLB_SUSPICION_S: Final = 4
"""For how long MetalLB's memberlist suspects a node, among up to ten. It grows with the logarithm of their number."""
METALLB_PROBES_S: Final = 6
"""For the probes before that, and the announcement. The benchmarks measured 5.35 to 6.55 s for all of it, on three nodes."""
MARGIN_S: Final = 1
"""What the limits add to a timer that detects the loss, such as the BGP hold time."""


@dataclass(frozen=True, slots=True)
class Weakness:
    """A reason why a failover is slow, and the change that removes it. Remedies name no object, so that they can be grouped."""

    text: str = ""
    remedy: str = ""
    unchecked: str = ""
    service: str = ""
    """The subject of the text, if that is a Service: "web" for "has sessionAffinity"."""

    def __str__(self) -> str:
        return f"{self.service} {self.text}" if self.service else self.text

    def costs(self, outage: Outage) -> Cause:
        """Return it as the cause of an outage."""
        return Cause(outage, self.text, self.remedy, unchecked=self.unchecked, service=self.service)


@dataclass(frozen=True, slots=True)
class Cause:
    """One reason for which requests fail, and for how long. `text` is empty if the failover is as fast as it can be."""

    outage: Outage
    text: str = ""
    remedy: str = ""
    workload: str = ""
    """The owner of the Pods, as in "Deployment default/wiki", if it has no Pod on another node."""
    of_controller: bool = False
    """Whether it lies with a route's ingress controller, and not with a backend."""
    unchecked: str = ""
    """What the outage depends on, but was not checked. It names no Service, so that it is said once."""
    service: str = ""

    @property
    def because(self) -> str:
        """The text, after the Service that is its subject."""
        return str(Weakness(self.text, service=self.service))

    @property
    def rank(self) -> tuple[Outage, bool]:
        """A sort key. Of equally long causes, one in a route's own workload ranks higher: the controller has its own row."""
        return self.outage, bool(self.workload) and not self.of_controller
