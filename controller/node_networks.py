"""Watches node IPs and subnets, so that no Service is assigned an IP that cannot work.

Nodes report their IPs, and speakers report their subnets in ConfigurationStates. Both are optional: if RBAC does not allow
watching them, allocation continues and the permission is rechecked later. Only the fields used here are cached, because there
may be thousands of nodes.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from config import bgp_sessions, ip_conflicts, networks, node_addresses
from config.kinds.configuration_state import LABEL_NODE_NAME
from config.model import EXCLUDE_LABEL, InterfaceName, IPAddress, NodeName
from config.networks import Network, Networks
from controller.decide.world import Nodes
from metallb_py.kube import k3s, objects
from metallb_py.kube.client import KubeClient
from metallb_py.kube.configuration_state import STATES
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.errors import Forbidden, KubeError, NotFound
from metallb_py.kube.informer import Reflector
from metallb_py.kube.objects import KeyedObject, ObjectKey
from metallb_py.kube.rbac import MATCH_NOTHING
from metallb_py.kube.resources import NODES, Resource
from metallb_py.kube.retry import Outcome
from metallb_py.kube.store import Store
from metallb_py.telemetry.log_protocol import Logger

RECHECK_SOON_S: Final = 0.5
"""The interval between permission checks while allocation is waiting for the result."""
RECHECK_S: Final = 60.0
OPTIONAL: Final = frozenset({"Node", "ConfigurationState", "Gateway"})
"""The kinds that an OptionalWatch fills, and that the first decisions wait for."""


class NodeView(msgspec.Struct, frozen=True):
    """The cached part of a Node."""

    key: ObjectKey
    uid: str
    version: str
    addresses: tuple[IPAddress, ...]
    excluded: bool = False
    """Whether a label excludes it from load balancing."""
    unreachable: bool = False
    """Whether its kubelet has stopped reporting (Ready=Unknown)."""
    network_unavailable: bool = False
    may_own_finalizer: bool | None = True
    """See k3s.may_own_finalizer()."""


class StateView(msgspec.Struct, frozen=True):
    """The cached part of a ConfigurationState. `node` is empty for the controller's own; `networks` is None if unreported.

    `conflicts` are the IPs that its speaker found in use outside the cluster.
    """

    key: ObjectKey
    uid: str
    version: str
    node: NodeName
    networks: Networks | None
    conflicts: frozenset[IPAddress] = frozenset()
    sessions: Mapping[str, bool] | None = None
    """BGPPeer name → established; None if the speaker does not publish it."""
    gateways: frozenset[IPAddress] = frozenset()
    api_ips: frozenset[IPAddress] = frozenset()


def node_view(node: objects.Node) -> NodeView:
    """Reduce a Node to the fields that are cached."""
    entries = node.status.addresses or ()
    addresses = node_addresses.read((entry.type, entry.address) for entry in entries)
    conditions = node.status.conditions or ()
    unreachable = any(condition.type == "Ready" and condition.status == "Unknown" for condition in conditions)
    excluded = EXCLUDE_LABEL in (node.metadata.labels or {})
    may_own_finalizer = k3s.may_own_finalizer(k3s.arguments(node.metadata.annotations))
    return NodeView(
        node.key, node.uid, node.version, addresses, excluded, unreachable, node.network_unavailable, may_own_finalizer
    )


def state_view(state: objects.RawObject) -> StateView:
    """Reduce a ConfigurationState to the fields that are cached."""
    labels = state.metadata.labels or {}
    annotations = state.metadata.annotations or {}
    return StateView(
        key=state.key,
        uid=state.uid,
        version=state.version,
        node=NodeName(labels.get(LABEL_NODE_NAME, "")),
        networks=networks.read(annotations.get(networks.NETWORKS, "")),
        conflicts=ip_conflicts.read(annotations.get(ip_conflicts.TAKEN_ADDRESSES, "")),
        sessions=bgp_sessions.read(annotations),
        gateways=networks.read_ips(annotations.get(networks.GATEWAYS, "")),
        api_ips=networks.read_ips(annotations.get(networks.API_IPS, "")),
    )


REDUCED_NODES: Final = NODES.reduced(node_view)
REDUCED_STATES: Final = STATES.reduced(state_view)


def node_fingerprint(view: NodeView) -> object:
    """Return the part of a Node that allocation reads, so that heartbeats do not wake the loop."""
    return view.addresses


def state_fingerprint(view: StateView) -> object:
    """Return the part of a ConfigurationState that decisions read."""
    return view.node, view.networks, view.conflicts, view.gateways, view.api_ips


class NodeStores(msgspec.Struct):
    """The stores of Nodes and ConfigurationStates, and the subnets that speakers have reported.

    A node's subnets outlive its ConfigurationState, which is deleted with the Pod, so that a speaker restart changes nothing.
    They are dropped with the Node. So are its gateways, which stay until it reports others. The API server's IPs are never
    dropped, because no node reports them during a failover.
    """

    nodes: Store[NodeView] = msgspec.field(default_factory=Store)
    states: Store[StateView] = msgspec.field(default_factory=Store)
    _networks: dict[NodeName, Networks | None] = msgspec.field(default_factory=dict)
    _gateways: dict[NodeName, frozenset[IPAddress]] = msgspec.field(default_factory=dict)
    _api_ips: frozenset[IPAddress] = frozenset()
    _announcements_known: bool = False

    def take_facts(self, *, announcements_known: bool, resync: bool) -> Nodes | None:
        """Return the facts about the nodes if they changed, or if `resync`; otherwise None.

        `announcements_known` says that all advertisements have been listed.
        """
        changed_nodes = self.nodes.take_changed()
        changed_states = self.states.take_changed()
        changed = changed_nodes or changed_states or announcements_known != self._announcements_known
        if not changed and not resync:
            return None
        self._announcements_known = announcements_known
        self._remember_reports()
        self._forget_deleted_nodes()

        owners = node_addresses.owners((NodeName(view.key), view.addresses) for view in self.nodes.snapshot().values())
        reports = self._networks.values()
        all_reported = bool(reports) and None not in reports
        subnets: set[tuple[InterfaceName, Network]] = set()
        for reported in reports:
            subnets.update(reported or ())
        conflicts: set[IPAddress] = set()
        for state in self.states.snapshot().values():
            conflicts |= state.conflicts
        return Nodes(
            addresses=frozenset(owners),
            networks=frozenset(subnets),
            networks_complete=announcements_known and all_reported,
            conflicts=frozenset(conflicts),
            gateways=frozenset[IPAddress]().union(*self._gateways.values()),
            confirmed_gateways=self._confirmed_gateways(),
            api_ips=self._api_ips,
        )

    def _confirmed_gateways(self) -> frozenset[IPAddress]:
        """Return the gateways that all reporting nodes of their subnet have, so that no node would announce them.

        A Service loses such an IP. One node's report may be wrong, so it suffices only if the cluster has no other node.
        """
        reporters = Counter[IPAddress]()
        common: dict[Network, frozenset[IPAddress]] = {}  # The gateways that all nodes of each subnet have.
        for node, gateways in self._gateways.items():
            reporters.update(gateways)
            for _, subnet in self._networks[node] or ():
                common[subnet] = common.get(subnet, gateways) & gateways
        needed = 1 if len(self.nodes) == 1 else 2
        confirmed: set[IPAddress] = set()
        for subnet, gateways in common.items():
            confirmed.update(gateway for gateway in gateways if gateway in subnet and reporters[gateway] >= needed)
        return frozenset(confirmed)

    def _remember_reports(self) -> None:
        for state in self.states.snapshot().values():
            if state.node:
                self._networks[state.node] = state.networks
                self._gateways[state.node] = state.gateways or self._gateways.get(state.node, frozenset())
                self._api_ips |= state.api_ips

    def _forget_deleted_nodes(self) -> None:
        nodes = self.nodes.snapshot()
        if not nodes:  # RBAC may forbid watching them.
            return
        deleted = [name for name in self._networks if ObjectKey(name) not in nodes]
        for name in deleted:
            del self._networks[name]
            del self._gateways[name]


class OptionalWatch[T: KeyedObject]:
    """An informer for a kind that RBAC may forbid; the store then stays empty and counts as synced.

    `others_synced` says whether all required kinds have been listed. `consequence` is logged if the watch is not allowed.
    """

    def __init__(
        self,
        client: KubeClient,
        resource: Resource[T],
        store: Store[T],
        *,
        namespace: str | None = None,
        dirty: asyncio.Event,
        fingerprint: Callable[[T], object],
        others_synced: Callable[[], bool],
        consequence: str,
        log: Logger,
        failures: Failures | None = None,
        consistent: bool = False,
    ) -> None:
        self._client = client
        self._resource = resource
        self._store = store
        self._namespace = namespace
        self._dirty = dirty
        self._fingerprint = fingerprint
        self._reflector = Reflector(
            client,
            resource,
            store,
            dirty=dirty,
            fingerprint=fingerprint,
            namespace=namespace,
            log=log,
            failures=failures,
            consistent=consistent,
            long_watches=True,
        )
        self._others_synced = others_synced
        self.granted = False
        """Whether the API server has allowed the watch."""
        self._consequence = consequence
        self._log = log

    async def run(self) -> None:
        """Watch until cancelled, as soon as that is allowed."""
        while not await self._allowed():  # noqa: ASYNC110 - it polls the API server
            await asyncio.sleep(RECHECK_S if self._store.synced else RECHECK_SOON_S)
        self.granted = True
        await self._reflector.run()

    async def listed_since(self, moment: float) -> None:
        """Wait for a consistent list, as Reflector.listed_since does, unless the permission or the CRD is missing."""
        while self.granted:
            with suppress(TimeoutError):
                async with asyncio.timeout(RECHECK_SOON_S):
                    await self._reflector.listed_since(moment)
                    return
            if self._reflector.stats.last_outcome in {Outcome.FORBIDDEN, Outcome.NO_SUCH_KIND}:
                return

    async def _allowed(self) -> bool:
        """Return whether both list and watch are allowed, without reading any object.

        With list permission only, the informer would relist forever. A starting API server briefly denies every request, so a
        denial counts only once the other kinds have synced.
        """
        denial_counts = self._others_synced()
        try:
            await self._client.list(self._resource, namespace=self._namespace, field_selector=MATCH_NOTHING)
            async with self._client.open_watch(
                self._resource, resource_version="0", namespace=self._namespace, field_selector=MATCH_NOTHING, timeout_s=1
            ):
                return True
        except (Forbidden, NotFound) as error:
            if denial_counts and not self._store.synced:
                grant = f"grant the controller list and watch on {self._resource.plural}"
                self._log.warning(
                    "not_allowed_to_watch",
                    kind=self._resource.kind,
                    error=error.message,
                    consequence=self._consequence,
                    remedy=grant if isinstance(error, Forbidden) else f"install the {self._resource.kind} CRD",
                )
                self._store.kind_removed = True
                self._store.replace((), self._fingerprint)
                self._dirty.set()
        except KubeError:
            pass  # Inconclusive; the next check decides.
        return False


def watches(
    client: KubeClient,
    node_stores: NodeStores,
    *,
    namespace: str,
    dirty: asyncio.Event,
    unsynced: Callable[[], Sequence[str]],
    log: Logger,
    failures: Failures | None = None,
) -> Iterator[tuple[str, Callable[[], Awaitable[None]]]]:
    """Yield name and coroutine function of the tasks that fill the stores; `unsynced` are the kinds that decisions wait for."""

    def others_synced() -> bool:
        return OPTIONAL.issuperset(unsynced())

    nodes = OptionalWatch(
        client,
        REDUCED_NODES,
        node_stores.nodes,
        dirty=dirty,
        fingerprint=node_fingerprint,
        others_synced=others_synced,
        consequence="a Service may be assigned a node's IP if a pool contains it",
        log=log,
        failures=failures,
    )
    states = OptionalWatch(
        client,
        REDUCED_STATES,
        node_stores.states,
        namespace=namespace,
        dirty=dirty,
        fingerprint=state_fingerprint,
        others_synced=others_synced,
        consequence="a Service may be assigned an IP that is unreachable in the nodes' subnets, or in use by another host",
        consistent=True,  # A stale IP conflict would take the IP from its Service.
        log=log,
        failures=failures,
    )
    yield "nodes", nodes.run
    yield "speakers-networks", states.run
