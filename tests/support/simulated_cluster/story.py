"""A story is data: a cluster, and what happens to it. The simulation and the lab play the same stories.

In a *sequential* story, the cluster settles between the events. In an *overlapping* one, they may overlap in any way.
An event that makes no sense when its time has come, such as pausing a node that is off, is skipped.
"""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar, Literal

import msgspec
import yaml

from tests.support.losses.allowed_losses import Backends, Disruption, kind_of_loss

ModeName = Literal["layer2", "layer2-second", "bgp", "bgp-graceful", "bgp-bfd", "bgp-graceful-bfd"]
"""The modes of the everyday table, and a layer 2 pool whose L2Advertisement names the interface of the second network."""

WorkloadName = Literal["mail", "dns", "web", "ingress"]
"""mail is a Deployment with one Pod. dns is a DaemonSet on all nodes, and web one on the nodes with a label.

ingress is a DaemonSet on all nodes too. It passes TCP requests to the Pods of a ClusterIP Service, of which each node has one.
"""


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
    gateway: bool = True
    """Whether the nodes have default routes, through r1."""
    default_hold_time: bool = False
    """Whether the BGPPeers omit holdTime."""
    absent: tuple[str, ...] = ()
    """The nodes that have not joined the cluster yet."""
    inside_clients: tuple[str, ...] = ()
    """The nodes on which the host and a Pod are clients of the external IPs."""
    pod_cidr_unused: bool = False
    """Whether the CNI ignores spec.podCIDR, as Calico does. That field then has the clients' subnets, and no Pod."""
    backends: Backends = Backends.DEPLOYMENT
    """What is behind the workload ingress, if an IP has that."""
    control_plane: tuple[str, ...] = ()
    """The nodes of a stacked control plane. The first leads kube-controller-manager. Without any, it runs on a host that never
    fails.
    """
    watched: str = ""
    """One of those nodes. Until the first of them fails, all connections go to its API server, and otherwise to a random
    one."""
    drops_addresses: bool = False
    """Whether an interface loses its addresses with its carrier, as with systemd-networkd."""
    delayed: tuple[str, ...] = ()
    """The nodes whose link delays memberlist, pings, ARP and NDP."""
    in_use: tuple[str, ...] = ()
    """The nodes with bursts of other traffic."""
    gateway_behind_uplink: bool = False
    """Whether r1 is with the nodes behind an uplink that fails, like a router VM. The clients are always on the other side."""
    route_failover: bool = False
    """Whether the BGPAdvertisements have that annotation."""

    def __post_init__(self) -> None:
        present = [name for name in self.node_names if name not in self.absent]
        if not set(self.control_plane).issubset(present):
            raise ValueError(f"control_plane: choose from {', '.join(present)}")
        if self.watched and self.watched not in self.control_plane:
            raise ValueError(f"watched: {self.watched} has no API server; add it to control_plane")

    @property
    def has_ingress(self) -> bool:
        return any("ingress" in ip.workloads for ip in self.ips)

    @property
    def node_names(self) -> list[str]:
        return [f"n{number}" for number in range(1, self.nodes + 1)]


class Event(_Data, frozen=True, kw_only=True, tag_field="event", tag=True):
    """`at` counts seconds from the start of the story. In a sequential story, it counts from when the cluster has settled."""

    at: float = 0

    disruption: ClassVar[Disruption | None] = Disruption.PLANNED
    """It selects the limits. An event without one is promised only recovery."""
    aftermath_s: ClassVar[float] = 4
    """How long after the event's end IPs may still move. A node that has been unhealthy is held down for 15 s."""

    @property
    def node_names(self) -> tuple[str, ...]:
        """The nodes that it names."""
        if hasattr(self, "node"):
            return (self.node,)
        return getattr(self, "nodes", ())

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

    disruption = Disruption.POD_CRASH


class ToggleWebPod(Event, frozen=True, kw_only=True):
    """A node gets a Pod of web, or loses its Pod unless that is the last."""

    node: str


# Speakers.


class ReplaceSpeaker(Event, frozen=True, kw_only=True):
    """A speaker's Pod is deleted, and the next one takes `seconds` longer to start, as for an image pull."""

    node: str
    seconds: float

    disruption = Disruption.SPEAKER_REPLACED


class RollOutSpeakers(Event, frozen=True, kw_only=True):
    """All speakers are replaced, one at a time."""

    disruption = Disruption.SPEAKER_REPLACED


class KillSpeaker(Event, frozen=True, kw_only=True):
    """A speaker gets SIGKILL, and restarts after `seconds`."""

    node: str
    seconds: float

    disruption = Disruption.SPEAKER_CRASH


class StopSpeaker(Event, frozen=True, kw_only=True):
    """A speaker gets SIGTERM although its Pod stays, as after a failed liveness probe. It restarts `seconds` after its exit."""

    node: str
    seconds: float

    disruption = Disruption.SPEAKER_STOP


class StallSpeaker(Event, frozen=True, kw_only=True):
    """A speaker's process does not run, as after SIGSTOP. The kernel, ExaBGP and BFD do."""

    node: str
    seconds: float

    disruption = Disruption.SPEAKER_HANG


class StarveSpeaker(Event, frozen=True, kw_only=True):
    """A speaker gets a tenth of a CPU, and waits up to `stall_s` for each turn."""

    node: str
    seconds: float
    stall_s: float

    disruption = Disruption.SLOWNESS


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

    disruption = Disruption.PAUSE


class Downtime(Event, frozen=True, kw_only=True):
    """A node is off for `seconds`, and boots. Its kube-proxy may start late, and then take long for its first sync."""

    node: str
    seconds: float
    kube_proxy_late_s: float = 0
    first_sync_s: float = 0
    routes_late_s: float = 0
    """For how long its ingress controller is ready without routes, like Traefik if it starts before kube-proxy."""
    reuses_ips: bool = False
    """Whether its Pods get each other's old IPs, as if the CNI had lost its state. Otherwise they get unused ones."""

    aftermath_s: ClassVar[float] = 8


class Reboot(Downtime, frozen=True, kw_only=True):
    """A node loses power, or its kubelet shuts it down `gracefully`."""

    gracefully: bool = False

    @property
    def disruption(self) -> Disruption:
        return Disruption.SHUTDOWN if self.gracefully else Disruption.POWER_CUT


class PowerOff(Downtime, frozen=True, kw_only=True):
    """An ordinary `poweroff`: the host stops the kubelet and the containers, and nobody tells Kubernetes."""

    halt_s: float | None = None
    """How long the host still answers: from 2 s, to 90 s if a unit ignores SIGTERM. The default is that of the player."""
    embedded_s: float = 0
    """How long an embedded kube-proxy still answers, as on a k3s server: 3 to 9 s."""
    killed: bool = False
    """Whether all processes get SIGKILL instead, as from k3s-killall.sh. Only the kernel is left until the host halts."""

    disruption = Disruption.POWEROFF


class StarvedReboot(Downtime, frozen=True, kw_only=True):
    """A node loses power while the other speakers are short of CPU, as in StarveSpeaker."""

    stall_s: float

    disruption = Disruption.STARVED_POWER_CUT


class RemoveNode(Event, frozen=True, kw_only=True):
    """A node is put into maintenance, drained, shut down gracefully and deleted.

    At least two nodes remain, and the control plane.
    """

    node: str


class AddNode(Event, frozen=True, kw_only=True):
    """An absent or removed node boots, and joins the cluster."""

    node: str
    first_sync_s: float = 0

    aftermath_s: ClassVar[float] = 8
    disruption = Disruption.BOOT


# The network.


class Isolate(Event, frozen=True, kw_only=True):
    """Some nodes reach only each other. They keep running, and keep their carrier."""

    nodes: tuple[str, ...]
    seconds: float

    aftermath_s: ClassVar[float] = 20
    disruption = Disruption.DEAD_LINK


class Partition(Event, frozen=True, kw_only=True):
    """Some nodes do not reach the other nodes. Clients, routers and the API server still reach all."""

    nodes: tuple[str, ...]
    seconds: float

    aftermath_s: ClassVar[float] = 20
    disruption = None


class CutSecondLink(Event, frozen=True, kw_only=True):
    """A node's link to the second network passes nothing."""

    node: str
    seconds: float
    keeps_carrier: bool = False

    aftermath_s: ClassVar[float] = 20
    disruption = Disruption.DEAD_SECOND_LINK


class LosePackets(Event, frozen=True, kw_only=True):
    """A node loses a share of the packets that it sends, and of those that it receives."""

    node: str
    seconds: float
    share: float

    aftermath_s: ClassVar[float] = 20

    @property
    def disruption(self) -> Disruption:
        return kind_of_loss(self.share)


class LoseOnUplink(Event, frozen=True, kw_only=True):
    """Some nodes share an uplink, like virtual machines on one host. It loses a share of the packets in each direction."""

    nodes: tuple[str, ...]
    seconds: float
    share: float

    aftermath_s: ClassVar[float] = 20

    @property
    def disruption(self) -> Disruption:
        return kind_of_loss(self.share)


class FlapUplink(Event, frozen=True, kw_only=True):
    """Such an uplink fails several times. The nodes keep their carrier and reach each other, so each outage is a partition."""

    nodes: tuple[str, ...]
    times: int
    down_s: float
    up_s: float

    aftermath_s: ClassVar[float] = 20
    disruption = None


class DropDatagrams(Event, frozen=True, kw_only=True):
    """A firewall drops a share of memberlist's UDP to and from a node. Everything else passes."""

    node: str
    seconds: float
    share: float = 1

    disruption = Disruption.SLOWNESS


class Flood(Event, frozen=True, kw_only=True):
    """Traffic for a layer 2 IP fills the link of whichever node announces it, which loses 30 % of what it receives."""

    host: int
    seconds: float

    disruption = Disruption.FLOOD


class CutOneWay(Event, frozen=True, kw_only=True):
    """A node's links fail in one direction."""

    node: str
    seconds: float
    direction: Literal["sending", "receiving"]

    aftermath_s: ClassVar[float] = 20
    disruption = Disruption.ONE_WAY_LINK


class FlapLink(Event, frozen=True, kw_only=True):
    """A node's links lose their carrier several times."""

    node: str
    times: int
    down_s: float
    up_s: float

    aftermath_s: ClassVar[float] = 20
    disruption = Disruption.FLAPPING_LINK


class RefuseSession(Event, frozen=True, kw_only=True):
    """A pool's router ends its session with a node, and accepts no new one.

    Halfway, an operator may delete the speaker's Pod.
    """

    mode: ModeName
    node: str
    seconds: float
    replaces_speaker: bool = False

    aftermath_s: ClassVar[float] = 20
    disruption = Disruption.SESSION_REFUSED


# Kubernetes.


class StopApi(Event, frozen=True, kw_only=True):
    """The API server is killed, and restarts after `seconds`."""

    seconds: float

    disruption = Disruption.SLOWNESS


class StallWatches(Event, frozen=True, kw_only=True):
    """The watches of a node's speaker deliver nothing, and then catch up."""

    node: str
    seconds: float

    disruption = Disruption.SLOWNESS


class StallKubeProxy(Event, frozen=True, kw_only=True):
    """A node's kube-proxy does not run, as after SIGSTOP. Its rules stay."""

    node: str
    seconds: float

    disruption = Disruption.SLOWNESS


class KillController(Event, frozen=True, kw_only=True):
    """The controller gets SIGKILL, and restarts after `seconds`."""

    seconds: float

    disruption = Disruption.SLOWNESS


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


class AddPeer(Event, frozen=True, kw_only=True):
    """A BGPPeer is created for another router, which may not be set up yet. No client is behind it."""

    refuses: bool = False


# Clients.


class Idle(Event, frozen=True, kw_only=True):
    """Nothing happens, so the idle connections of a sequential story stay idle for long."""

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
    | StarveSpeaker
    | PowerOff
    | StarvedReboot
    | RemoveNode
    | AddNode
    | LosePackets
    | LoseOnUplink
    | FlapUplink
    | DropDatagrams
    | Flood
    | CutOneWay
    | FlapLink
    | RefuseSession
    | AddPeer
    | Idle
)


class Story(_Data, frozen=True, kw_only=True):
    """`seed` decides all delays and random choices in the simulation. `about` is for the reader of a stored story."""

    about: str = ""
    fails_with: str = ""
    """The symptoms of a stored story whose fault has not been fixed yet, with semicolons between them."""
    sequential: bool = False
    seed: int
    layout: Layout
    events: tuple[AnyEvent, ...]

    def __post_init__(self) -> None:
        for event in self.events:
            if self.sequential and event.disruption is None:
                raise ValueError(f"events: no limit is promised for {event}; remove it, or remove `sequential`")


def dump(story: Story) -> str:
    """Return a story as YAML."""
    plain = msgspec.json.decode(msgspec.json.encode(story))
    return yaml.safe_dump(plain, sort_keys=False, default_flow_style=None, width=128)


def load(path: Path) -> Story:
    """Read a story. Raises msgspec.ValidationError, which names the field."""
    return msgspec.convert(yaml.safe_load(path.read_bytes()), Story)
