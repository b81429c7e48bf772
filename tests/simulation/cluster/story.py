"""A story is data: a cluster, and what happens to it. The simulation and the lab play the same stories.

Events may overlap in any way. One that makes no sense when its time has come, such as pausing a node that is off, is skipped.
"""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar, Literal

import msgspec
import yaml

ModeName = Literal["layer2", "layer2-second", "bgp", "bgp-graceful", "bgp-bfd", "bgp-graceful-bfd"]
"""The modes of the everyday table, and a layer 2 pool whose L2Advertisement names the interface of the second network."""

WorkloadName = Literal["mail", "dns", "web"]
"""mail is a Deployment with one Pod. dns is a DaemonSet on all nodes, and web one on the nodes with a label."""


class _Data(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    pass


class Ip(_Data, frozen=True, kw_only=True):
    """A pair of external IPs, one of each family, with a Service for each workload. `host` is the last byte of both."""

    host: int
    mode: ModeName
    policy: Literal["Local", "Cluster"]
    workloads: tuple[WorkloadName, ...]
    direct: bool = False
    """Whether the Services ask for direct server return."""


class Layout(_Data, frozen=True, kw_only=True):
    """The cluster at the start, with the nodes n1 to nN."""

    nodes: int
    recommended: bool
    ips: tuple[Ip, ...]
    mail_on: str = "n1"
    web_on: tuple[str, ...] = ("n1", "n2")
    second_network: tuple[str, ...] = ()
    """The nodes that have a second network. If there are any, the router r2 is there."""
    proxy_health_port: bool = True
    """Whether kube-proxy answers on port 10256."""

    @property
    def node_names(self) -> list[str]:
        return [f"n{number}" for number in range(1, self.nodes + 1)]


class Event(_Data, frozen=True, kw_only=True, tag_field="event", tag=True):
    """`at` counts seconds from the start of the story."""

    at: float

    aftermath_s: ClassVar[float] = 4
    """How long after the event's end IPs may still move. A node that has been unhealthy is held down for 15 s."""

    def __str__(self) -> str:
        fields = msgspec.structs.asdict(self)
        details = [f"{name}={value}" for name, value in fields.items() if name != "at"]
        return " ".join([type(self).__name__, *details])


# Workloads.


class Update(Event, frozen=True, kw_only=True):
    """A rolling update. The new Pod of mail prefers `node`. A deleted Pod serves for ten more seconds."""

    workload: WorkloadName
    node: str


class CrashPod(Event, frozen=True, kw_only=True):
    """The container of a workload's Pod on a node is killed, and restarts."""

    workload: WorkloadName
    node: str


class ToggleWebPod(Event, frozen=True, kw_only=True):
    """A node gets a Pod of web, or loses its Pod unless that is the last."""

    node: str


# Speakers.


class ReplaceSpeaker(Event, frozen=True, kw_only=True):
    """A speaker's Pod is deleted, and the next one takes `seconds` longer to start, as for an image pull."""

    node: str
    seconds: float


class RollOutSpeakers(Event, frozen=True, kw_only=True):
    """All speakers are replaced, one at a time."""


class KillSpeaker(Event, frozen=True, kw_only=True):
    """A speaker gets SIGKILL, and restarts after `seconds`."""

    node: str
    seconds: float


class StopSpeaker(Event, frozen=True, kw_only=True):
    """A speaker gets SIGTERM although its Pod stays, as after a failed liveness probe. It restarts `seconds` after its exit."""

    node: str
    seconds: float


class StallSpeaker(Event, frozen=True, kw_only=True):
    """A speaker's process does not run, as after SIGSTOP. The kernel, ExaBGP and BFD do."""

    node: str
    seconds: float


# Nodes.


class Maintain(Event, frozen=True, kw_only=True):
    """A node has the label and annotation of `lbctl maintenance start`. With `drain`, it is drained two seconds later."""

    node: str
    seconds: float
    drain: bool = False


class Pause(Event, frozen=True, kw_only=True):
    """A node runs nothing and answers nothing, like a virtual machine in a live migration."""

    node: str
    seconds: float


class Reboot(Event, frozen=True, kw_only=True):
    """A node loses power, or shuts down `gracefully`. It is off for `seconds`, and its kube-proxy may start late."""

    node: str
    seconds: float
    gracefully: bool = False
    kube_proxy_late_s: float = 0

    aftermath_s: ClassVar[float] = 8


# The network.


class Isolate(Event, frozen=True, kw_only=True):
    """Some nodes reach only each other. They keep running, and keep their carrier."""

    nodes: tuple[str, ...]
    seconds: float

    aftermath_s: ClassVar[float] = 20


class Partition(Event, frozen=True, kw_only=True):
    """Some nodes do not reach the other nodes. Clients, routers and the API server still reach all."""

    nodes: tuple[str, ...]
    seconds: float

    aftermath_s: ClassVar[float] = 20


class CutSecondLink(Event, frozen=True, kw_only=True):
    """A node's link to the second network passes nothing."""

    node: str
    seconds: float
    keeps_carrier: bool = False

    aftermath_s: ClassVar[float] = 20


# Kubernetes.


class StopApi(Event, frozen=True, kw_only=True):
    """The API server is killed, and restarts after `seconds`."""

    seconds: float


class StallWatches(Event, frozen=True, kw_only=True):
    """The watches of a node's speaker deliver nothing, and then catch up."""

    node: str
    seconds: float


class StallKubeProxy(Event, frozen=True, kw_only=True):
    """A node's kube-proxy does not run, as after SIGSTOP. Its rules stay."""

    node: str
    seconds: float


class KillController(Event, frozen=True, kw_only=True):
    """The controller gets SIGKILL, and restarts after `seconds`."""

    seconds: float


# Edits.


class TogglePolicy(Event, frozen=True, kw_only=True):
    """The Service on an unshared IP changes its externalTrafficPolicy."""

    host: int


class ToggleDirect(Event, frozen=True, kw_only=True):
    """The Services on an IP get or lose the annotation for direct server return."""

    host: int


class ChangePrefix(Event, frozen=True, kw_only=True):
    """A pool gets its other IPv6 prefix. Its Services keep their host parts."""

    mode: ModeName

    aftermath_s: ClassVar[float] = 10


class Deselect(Event, frozen=True, kw_only=True):
    """The nodeSelectors of a pool's advertisement leave a node out."""

    mode: ModeName
    node: str
    seconds: float


AnyEvent = (
    Update
    | CrashPod
    | ToggleWebPod
    | ReplaceSpeaker
    | RollOutSpeakers
    | KillSpeaker
    | StopSpeaker
    | StallSpeaker
    | Maintain
    | Pause
    | Reboot
    | Isolate
    | Partition
    | CutSecondLink
    | StopApi
    | StallWatches
    | StallKubeProxy
    | KillController
    | TogglePolicy
    | ToggleDirect
    | ChangePrefix
    | Deselect
)


class Story(_Data, frozen=True, kw_only=True):
    """`seed` decides all delays and random choices in the simulation. `about` is for the reader of a stored story."""

    about: str = ""
    fails_with: str = ""
    """The symptom of a stored story whose fault has not been fixed yet."""
    seed: int
    layout: Layout
    events: tuple[AnyEvent, ...]


def dump(story: Story) -> str:
    """Return a story as YAML."""
    plain = msgspec.json.decode(msgspec.json.encode(story))
    return yaml.safe_dump(plain, sort_keys=False, default_flow_style=None, width=128)


def load(path: Path) -> Story:
    """Read a story. Raises msgspec.ValidationError, which names the field."""
    return msgspec.convert(yaml.safe_load(path.read_bytes()), Story)
