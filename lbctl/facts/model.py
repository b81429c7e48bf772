"""An immutable snapshot of the cluster: the input of all analysis.

api.py and environment.py read it from the API server, daemons.py and sockets.py from the daemons' /status. Each field has one
source, so that results can name it. A list is either complete or None. None means unknown, not empty; a ReadFailure gives the
reason.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, Literal

from msgspec import UNSET, UnsetType

from config import node_addresses
from config.model import IPAddress
from config.networks import NETWORKS
from config.text import join_limited
from lbctl.facts.statuses import AnyStatus, Decoded, decode, name_of
from lbctl.grouping import grouped
from metallb_py.bootstrap.flags import is_on
from metallb_py.kube import objects
from metallb_py.status.controller import AllocationStatus, ControllerPlan, ControllerStatus
from metallb_py.status.layer2 import ElectionStatus
from metallb_py.status.speaker import SpeakerStatus

Status = Mapping[str, Any]
"""The JSON of a /status, before it is decoded."""
OUR_IMAGE: Final = "metallb-py"
STATUS: Final = "/status"
INSTALLATION: Final = "the installation"
TRANSITION_MAX_S: Final = 120
"""How long a Pod may take to start, with the pull of its image, or to stop. After that it is stuck."""


@dataclass(frozen=True, slots=True, order=True)
class ReadFailure:
    """Something that could not be read, and why."""

    what: str
    why: str
    crd_missing: bool = False
    """Whether the cluster does not know this kind of object."""
    source: str = field(default="", compare=False)
    """The kind whose list has failed, STATUS or INSTALLATION."""

    def as_data(self) -> Mapping[str, object]:
        """Return the failure for JSON and YAML output."""
        return {"what": self.what, "why": self.why, "crd_missing": self.crd_missing}

    def __str__(self) -> str:
        return f"{self.what}: {self.why}"


class UnknownSections(ReadFailure):
    """Sections that are absent or invalid in a /status which was otherwise read."""

    __slots__ = ()


class Transition(StrEnum):
    """What happens to a Pod in a rollout. A Pod that has crashed, or that Kubernetes cannot start, has NONE."""

    NONE = ""
    STARTING = "starting"
    STOPPING = "stopping"


@dataclass(frozen=True, slots=True, order=True)
class Daemon:
    """A controller or speaker Pod. `port` serves /status over TLS (0 if unknown); `arguments` are the container's args."""

    component: str
    node: str
    pod: str
    ready: bool
    port: int = 0
    arguments: tuple[str, ...] = ()
    image: str = ""
    running: bool | None = None
    """Whether its speaker container runs; None if it reports none."""
    problem: str = ""
    """Why it is not scheduled, or why a container does not run."""
    meant_for: str = ""
    """The node for which a DaemonSet created it."""
    owner: str = ""
    """The name of its DaemonSet or ReplicaSet."""
    revision: str = ""
    """The hash of the DaemonSet's template from which it was created."""
    transition: Transition = Transition.NONE
    transition_at: float = 0.0
    """When it was created or deleted, in Unix seconds."""
    bgp_mode: str = ""
    """The value of METALLB_BGP_TYPE."""
    has_memberlist: bool = True
    """False if its environment variables are known, and give memberlist no address."""

    @property
    def home(self) -> str:
        """Its node, even before it is scheduled; empty if it has none."""
        return self.node or self.meant_for

    @property
    def has_metallb_image(self) -> bool:
        """Whether its image is named after its component, as MetalLB's are. We have one image for both."""
        _, _, name_and_tag = self.image.rpartition("/")
        name, _, _ = name_and_tag.partition(":")
        return self.component in name and OUR_IMAGE not in self.image

    def is_on(self, flag: str) -> bool:
        """Return whether a boolean command-line flag is on."""
        return is_on(flag, self.arguments)

    def argument(self, flag: str) -> str:
        """Return the value of a command-line flag: empty if unset, "true" for a boolean flag."""
        return parse_flags(self.arguments).get(flag, "")


def parse_flags(arguments: Sequence[str]) -> dict[str, str]:
    """Return the flags of a command line. One without a value is "true", and the last occurrence wins."""
    flags = {}
    for argument, following in pairwise((*arguments, "-")):  # The "-" makes the end look like a further flag.
        name, equals, value = argument.partition("=")
        if not equals:
            value = "true" if following.startswith("-") else following
        if name.startswith("-"):
            flags[name.lstrip("-")] = value
    return flags


@dataclass(frozen=True, slots=True, order=True)
class Announcement:
    """A node's announcement of a Service. `where` lists interfaces for layer 2, BGPPeers for BGP."""

    service: str
    node: str
    where: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, order=True)
class Event:
    """A Kubernetes Event. `at` is when it was last seen (RFC 3339), `first_at` when first, `by` its source component."""

    at: str
    object: str
    type: str
    reason: str
    note: str
    count: int = 1
    by: str = ""
    first_at: str = ""


@dataclass(frozen=True, slots=True)
class PodInfo:
    """Any Pod, with its host `ports` and the literal environment variables (`settings`) of its containers."""

    key: objects.ObjectKey
    uid: str
    version: str
    node: str
    images: tuple[str, ...]
    ports: frozenset[int]
    settings: Mapping[str, str]
    has_lb_class: bool = False
    """Whether it is told to serve only one loadBalancerClass, as MetalLB and kube-vip can be."""
    mapped_ports: frozenset[str] = frozenset()
    """The host ports, as 80/TCP, that the CNI translates to it on all of its node's IPs."""
    labels: Mapping[str, str] = field(default_factory=dict)
    arguments: tuple[str, ...] = ()
    """The `command` and `args` of its containers."""
    host_network: bool = False

    @property
    def namespace(self) -> str:
        """Its namespace."""
        return self.key.partition("/")[0]


@dataclass(frozen=True, slots=True, order=True)
class PendingPod:
    """A Pod that has not started. `problem` is what the scheduler or the kubelet says about it, if anything."""

    name: str
    problem: str


class Attempt(StrEnum):
    """How an attempt to connect ended."""

    NOT_MADE = "not made"
    FORBIDDEN = "forbidden"
    NO_RESULT = "no result"
    ACCEPTED = "accepted"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class PodPort:
    """A Pod's port `number` behind a Service's `port`, such as 80/TCP, and the results of pod_ports.py's attempts on it."""

    port: str
    pod: str
    number: int
    declared: tuple[str, ...] = ()
    """The Pod's container ports, as 8080/TCP; empty if it has none or could not be read."""
    on_localhost: Attempt = Attempt.NOT_MADE
    on_ip: Attempt = Attempt.NOT_MADE
    may_be_filtered: bool = False
    """Whether a NetworkPolicy may be why the API server was refused."""
    only_https: bool = False
    """Whether it has rejected a plain request, and answered one with TLS. TLS is tried only on the backends of routes."""
    only_http: bool = False
    """Whether it has answered a TLS handshake without TLS. That is tried only where a controller may use TLS."""
    address: str = ""
    labels: Mapping[str, str] = field(default_factory=dict, compare=False)
    policies: tuple[objects.RawObject, ...] = field(default=(), compare=False)
    """The NetworkPolicies of its namespace, where they were read and can apply to it."""

    @property
    def target(self) -> str:
        """The Pod's port, as 8080/TCP."""
        _, _, protocol = self.port.partition("/")
        return f"{self.number}/{protocol}"


@dataclass(frozen=True, slots=True)
class Connection:
    """A node's probe of a port, such as 80/TCP, of an external IP."""

    node: str
    port: str
    attempt: Attempt


@dataclass(frozen=True, slots=True)
class Rollout:
    """The rolling update of a DaemonSet to the template with the hash `revision`. `desired` and `updated` count Pods."""

    name: str
    revision: str
    max_unavailable: int | str
    desired: int
    updated: int


@dataclass(frozen=True, slots=True)
class Workload:
    """The controller's Deployment or a DaemonSet of speakers. The numbers count Pods."""

    component: str
    name: str
    observed: bool
    """Whether the numbers are those of its current spec."""
    desired: int
    outdated: int
    """The Pods that Kubernetes has yet to create, replace or remove."""
    available: int


@dataclass(frozen=True, slots=True)
class Environment:
    """Other Pods, kube-proxy's configuration and the legacy ConfigMap. None is unreadable; a missing ConfigMap is empty."""

    pods: tuple[PodInfo, ...] | None = None
    proxy: Mapping[str, Any] | None = None
    has_legacy_config: bool | None = None
    rollouts: tuple[Rollout, ...] | None = None
    """Read only while a speaker is not ready."""


@dataclass(frozen=True, slots=True)
class NamespacedFacts:
    """Objects that the user may list in only one namespace. Kept separate, so that they are never mistaken for a full list."""

    name: str = ""
    services: tuple[objects.Service, ...] | None = None
    slices: tuple[objects.EndpointSlice, ...] | None = None
    events: tuple[Event, ...] | None = None


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Facts:
    """A snapshot of the cluster. Compared by identity, so that derived values can be cached.

    `configuration` has the raw metallb.io objects by kind. `gateways` are read only if the controller runs with
    --gateway-addresses. `layer2` and `bgp` come from ServiceL2Status and ServiceBGPStatus objects. `statuses` are the /status
    documents of the daemons that responded. `silent` are the nodes of speakers that did not, while others did. `lost` are nodes
    that a prediction treats as down.
    """

    lb_namespace: str = "metallb-system"
    cluster: str = ""
    read_at: float = 0.0
    """When the API server was read, in Unix seconds."""
    not_installed: str = ""
    """If the namespace is known to have no installation, a message that says so."""
    sockets: tuple[Path, ...] = ()
    """The status sockets in use; empty if daemons are reached by port-forward."""
    services: tuple[objects.Service, ...] | None = None
    slices: tuple[objects.EndpointSlice, ...] | None = None
    nodes: tuple[objects.Node, ...] | None = None
    namespaces: tuple[objects.Namespace, ...] | None = None
    daemons: tuple[Daemon, ...] | None = None
    configuration: Mapping[str, tuple[objects.RawObject, ...] | None] = field(default_factory=dict)
    states: tuple[objects.RawObject, ...] | None = None
    gateways: tuple[objects.RawObject, ...] | None = None
    layer2: tuple[Announcement, ...] | None = None
    bgp: tuple[Announcement, ...] | None = None
    events: tuple[Event, ...] | None = None
    partial: NamespacedFacts = field(default_factory=NamespacedFacts)
    statuses: tuple[AnyStatus, ...] = ()
    status_documents: tuple[Status, ...] = ()
    """The JSON of `statuses`, which `lbctl report` stores with whatever this release cannot decode."""
    read_failures: tuple[ReadFailure, ...] = ()
    silent: frozenset[str] = frozenset()
    uncontested: frozenset[str] = frozenset()
    """The IPs for which no foreign host answered a probe just now."""
    connected: frozenset[IPAddress] = frozenset()
    """The IPs that accepted a connection from another node just now."""
    lost: frozenset[str] = frozenset()
    environment: Environment = field(default_factory=Environment)
    pending_pods: Mapping[str, tuple[PendingPod, ...]] = field(default_factory=dict)
    """By Service, for those whose Pods were read."""
    pod_ports: Mapping[str, tuple[PodPort, ...]] = field(default_factory=dict)
    """By Service, for those whose Pods were tried."""
    connections: Mapping[str, tuple[Connection, ...]] = field(default_factory=dict)
    """By Service, the connections that reachability tests have just made."""
    untried: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """By Service, why those connections do not cover all its IPs, TCP ports and endpoints."""

    @property
    def nodes_by_ip(self) -> Mapping[str, str]:
        """The name of the first Node that has each address."""
        nodes = reversed(self.nodes or ())
        return {entry.address: node.metadata.name for node in nodes for entry in node.status.addresses or ()}

    def reported_at(self, address: str) -> set[str]:
        """Return the Services that have an IP according to a daemon."""
        keys: set[str] = set()
        for status in self.statuses:
            if status.plan is not None:
                keys.update(key for key, report in status.plan.services.items() if address in report.addresses)
        return keys

    def has_read(self, member: Literal["services", "slices", "events"], key: str) -> bool:
        """Return whether a list is complete for the Service namespace/name, so that anything missing does not exist."""
        if any(failure.what == f"Service {key}" for failure in self.read_failures):
            return False
        in_partial = key.startswith(f"{self.partial.name}/") and getattr(self.partial, member) is not None
        return in_partial or getattr(self, member) is not None

    @property
    def has_all_services(self) -> bool:
        """Whether all Services are known, from the API server or from a daemon."""
        if self.services is not None:
            return True
        return any(status.plan is not None for status in self.statuses)

    @property
    def is_absent(self) -> bool:
        """Whether nothing is installed, and no daemon has answered either."""
        return bool(self.not_installed) and not self.statuses

    @property
    def runs_metallb(self) -> bool:
        """Whether a speaker is MetalLB's. If the image leaves that open, a /status or published subnets prove it ours."""
        speakers = self.daemons_of("speaker")
        if any(speaker.has_metallb_image for speaker in speakers):
            return True
        annotations = (state.metadata.annotations or {} for state in self.states or ())
        if self.statuses or any(NETWORKS in keys for keys in annotations):
            return False
        return any("metallb" in speaker.image and OUR_IMAGE not in speaker.image for speaker in speakers)

    @property
    def has_all_config(self) -> bool:
        """Whether all configuration kinds and the Namespaces were read."""
        return self.namespaces is not None and bool(self.configuration) and None not in self.configuration.values()

    @property
    def has_gateway_addresses(self) -> bool:
        """Whether a controller is known to run with --gateway-addresses."""
        daemons = self.daemons or ()
        return any(daemon.is_on("gateway-addresses") for daemon in daemons)

    @property
    def only_allocates(self) -> bool:
        """Whether the controller runs without speakers and advertisements on purpose, as when Calico advertises the IPs."""
        unadvertised = self.objects_of("L2Advertisement") == self.objects_of("BGPAdvertisement") == ()
        daemons = self.daemons or ()
        components = {daemon.component for daemon in daemons}
        if not unadvertised or components != {"controller"}:
            return False
        # Speakers whose Pods were refused, as by Pod Security, are not missing on purpose.
        refusals = [event for event in self.visible_events if event.reason == "FailedCreate"]
        return not any("speaker" in event.object for event in refusals)

    @property
    def visible_services(self) -> tuple[objects.Service, ...]:
        """The Services that were read; there may be more."""
        return self.services or self.partial.services or ()

    @property
    def visible_events(self) -> tuple[Event, ...]:
        """The Events that were read; there may be more."""
        return self.events or self.partial.events or ()

    def service(self, key: str) -> objects.Service | None:
        """Return the Service namespace/name, or None."""
        return _index(self).services.get(key)

    def about(self, key: str) -> ServiceFacts:
        """Return the endpoints, announcements and Events of the Service namespace/name."""
        return _index(self).about.get(key, _NO_FACTS)

    def objects_of(self, kind: str) -> tuple[objects.RawObject, ...] | None:
        """Return the configuration objects of a kind."""
        return self.configuration.get(kind)

    def documents(self) -> list[Mapping[str, Any]]:
        """Return all configuration objects as JSON."""
        documents: list[Mapping[str, Any]] = []
        for kind, listed in self.configuration.items():
            if listed is not None:
                documents += [{"kind": kind, **raw.document} for raw in listed]
        return documents

    def daemons_of(self, component: str) -> tuple[Daemon, ...]:
        """Return the Pods of the controller, or of the speakers."""
        daemons = self.daemons or ()
        return tuple(daemon for daemon in daemons if daemon.component == component)

    def is_in_transition(self, pod: Daemon) -> bool:
        """Return whether a Pod starts or stops, and is not overdue. The cluster's clock may be ahead of ours."""
        is_recent = abs(self.read_at - pod.transition_at) < TRANSITION_MAX_S
        return pod.transition is not Transition.NONE and is_recent

    @property
    def controller(self) -> ControllerStatus | None:
        """The /status of the controller; the leader's if there are several."""
        controllers = [status for status in self.statuses if isinstance(status, ControllerStatus)]
        for status in controllers:
            if status.world is None or status.world.leads:
                return status
        return controllers[0] if controllers else None

    @property
    def speakers(self) -> Mapping[str, SpeakerStatus]:
        """The /status of each speaker that responded, by node."""
        return {status.node: status for status in self.statuses if isinstance(status, SpeakerStatus)}

    @property
    def controller_plan(self) -> ControllerPlan | None:
        """The controller's decisions; None if they are unknown."""
        controller = self.controller
        return None if controller is None else controller.plan

    def speaker(self, node: str) -> SpeakerStatus:
        """Return the /status of a node's speaker. If that has not responded, all sections are unknown."""
        return self.speakers.get(node) or SpeakerStatus(node=node)

    def sections[Section](self, select: Callable[[SpeakerStatus], Section | UnsetType | None]) -> dict[str, Section]:
        """Return one section of /status for each node where it is known and turned on, sorted by node."""
        selected = {node: select(status) for node, status in sorted(self.speakers.items())}
        return {node: section for node, section in selected.items() if section is not None and section is not UNSET}

    def unreported(self, what: str, select: Callable[[SpeakerStatus], object]) -> list[str]:
        """Return a message if some speakers have responded without the section that `select` picks and `what` describes."""
        nodes = sorted(node for node, status in self.speakers.items() if select(status) is None)
        return [f"{what}: no report from {join_limited(nodes, 5)}"] if nodes else []

    def elections(self, key: str) -> dict[str, ElectionStatus]:
        """Return the speakers' decisions about the Service namespace/name, by node."""
        plans = self.sections(lambda status: status.plan)
        return {node: plan.services[key] for node, plan in plans.items() if key in plan.services}

    def allocation(self, key: str) -> AllocationStatus | None:
        """Return the controller's decision about the Service namespace/name, if it reports one."""
        plan = self.controller_plan
        return None if plan is None else plan.services.get(key)

    def with_statuses(self, statuses: Iterable[Status], read_failures: Iterable[ReadFailure]) -> Facts:
        """Return a copy with these read failures, and with these /status documents, which it decodes."""
        documents = tuple(statuses)
        decoded = [decode(document) for document in documents]
        return replace(
            self,
            statuses=(*self.statuses, *(status for status, _ in decoded)),
            status_documents=(*self.status_documents, *documents),
            read_failures=(*self.read_failures, *read_failures, *_unknown_sections(decoded)),
        )


def _unknown_sections(decoded: Iterable[Decoded]) -> Iterator[ReadFailure]:
    """Yield one failure for each reason why sections are unknown."""
    keys = defaultdict(set)
    daemons = defaultdict(set)
    for status, unknown in decoded:
        for key, why in unknown.items():
            keys[why].add(key)
            daemons[why].add(name_of(status))
    for why, names in daemons.items():
        what = f"{join_limited(sorted(keys[why]), 5)} in /status of {join_limited(sorted(names), 3)}"
        yield UnknownSections(what, why, source=STATUS)


def parse_ips(texts: Iterable[str]) -> tuple[IPAddress, ...]:
    """Return the distinct IPs among some texts, which may also be host names or empty."""
    return node_addresses.read(("ExternalIP", text) for text in texts)


def assigned_ips(service: objects.Service | None) -> tuple[IPAddress, ...]:
    """Return the IPs in a Service's status, which may also have host names; none for an unknown Service."""
    entries = () if service is None else service.status.load_balancer.ingress
    return parse_ips(entry.ip for entry in entries or ())


def shown_addresses(service: objects.Service) -> tuple[str, ...]:
    """Return the IPs and host names in a Service's status."""
    return tuple(entry.ip or entry.hostname for entry in service.status.load_balancer.ingress or ())


def labels_of(views: Iterable[objects.View] | None) -> dict[str, dict[str, str]]:
    """Return the labels of Nodes or Namespaces, by name."""
    labels = {}
    for view in views or ():
        labels[view.metadata.name] = view.metadata.labels or {}
    return labels


@dataclass(frozen=True, slots=True)
class ServiceFacts:
    """The facts about one Service."""

    slices: Sequence[objects.EndpointSlice] = ()
    layer2: Sequence[Announcement] = ()
    bgp: Sequence[Announcement] = ()
    events: Sequence[Event] = ()


_NO_FACTS = ServiceFacts()


@dataclass(frozen=True, slots=True)
class _Index:
    services: Mapping[str, objects.Service]
    about: Mapping[str, ServiceFacts]


@lru_cache(maxsize=2)
def _index(facts: Facts) -> _Index:
    """Index all facts by Service: there may be thousands."""
    all_slices = facts.slices or facts.partial.slices or ()
    slices = grouped((str(endpoint_slice.service_key), endpoint_slice) for endpoint_slice in all_slices)
    layer2 = grouped((announcement.service, announcement) for announcement in facts.layer2 or ())
    bgp = grouped((announcement.service, announcement) for announcement in facts.bgp or ())
    of_services = [event for event in facts.visible_events if event.object.startswith("Service ")]
    events = grouped((event.object.removeprefix("Service "), event) for event in of_services)

    about = {}
    for key in {*slices, *layer2, *bgp, *events}:
        about[key] = ServiceFacts(slices.get(key, ()), layer2.get(key, ()), bgp.get(key, ()), events.get(key, ()))
    services: dict[str, objects.Service] = {service.key: service for service in facts.visible_services}
    return _Index(services, about)
