"""Predicts the controller's and the speakers' decisions by running their planners on the objects from the API server. Pure.

This gives a reason even if no speaker can be queried, and lets changes.py preview a change. It predicts which node is elected,
or why none is; only that node knows whether the announcement succeeds.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache

from msgspec.structs import replace

import controller.decide.world
import controller.observe
from config.compile import Compiled, compile_config
from config.cross_validation import ValidationContext
from config.eligibility import node_obstacle
from config.kinds import ConfigObject
from config.model import EXCLUDE_LABEL, IPAddress, NodeName, ObjectRef, PoolName, ServiceKey
from config.networks import NETWORKS
from config.values import parse_address
from controller import node_networks
from controller.decide.decision import Change
from controller.decide.decision import Decision as Allocation
from controller.decide.last_ips import Last
from controller.decide.plan import Planner
from controller.decide.retention import NO_ENTRY, PreviousIPs, RetentionEntry
from controller.gateways.gateway import Gateway
from controller.gateways.observe import fingerprint as gateway_fingerprint
from controller.gateways.observe import gateway
from controller.gateways.ownership import SERVICE_NAMESPACES, SERVICE_NAMESPACES_FLAG
from controller.gateways.requested_ips import GatewayRequests
from controller.quotas import in_effect
from lbctl.analysis.nodes import node_health
from lbctl.analysis.services.announcements import live_members
from lbctl.facts.model import Daemon, Facts, assigned_ips, labels_of
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.objects import RawObject
from speaker.decide import plan
from speaker.decide.plan import Decision
from speaker.decide.world import Speakers, World
from speaker.inputs.observe import Observer
from speaker.inputs.stores import (
    Stores,
    config_fingerprint,
    namespace_fingerprint,
    node_fingerprint,
    service_fingerprint,
    slice_fingerprint,
)


class _NullLogger:
    def error(self, event: str, /, **facts: object) -> None:
        """Ignore undecodable objects; the speakers log them."""

    debug = info = warning = error


@dataclass(frozen=True, slots=True)
class Prediction:
    """The speakers' election and the controller's allocation for each Service."""

    elected: Mapping[ServiceKey, Decision]
    allocated: Mapping[ServiceKey, Allocation]


@lru_cache(maxsize=2)
def predict(facts: Facts) -> Prediction:
    """Return the decisions about all Services; none if too little could be read."""
    speakers = ElectionSimulator.of(facts)
    planner = planner_of(facts)
    elected = {} if speakers is None else speakers.decide(facts)
    allocated = {} if planner is None else planner.decisions
    return Prediction(elected, allocated)


@lru_cache(maxsize=2)
def planner_of(facts: Facts) -> Planner | None:
    """Return the controller's planner in the state that it has right after a start; None if too little could be read."""
    if facts.services is None or facts.objects_of("IPAddressPool") is None:
        return None
    planner = Planner(lb_class(facts))
    show_controller(planner, facts, compiled(facts))
    return planner


def show_controller(planner: Planner, facts: Facts, configuration: Compiled) -> None:
    """Have the controller's planner handle whatever differs from the facts that it saw before."""
    quotas = {}
    for namespace in facts.namespaces or ():
        limit = in_effect(namespace)
        if limit is not None:
            quotas[namespace.metadata.name] = limit
    services = {ServiceKey(service.key): controller.observe.service(service) for service in facts.services or ()}
    requests = gateway_requests(facts, services)
    stores = node_networks.NodeStores()
    stores.nodes.replace(map(node_networks.node_view, facts.nodes or ()), node_networks.node_fingerprint)
    stores.states.replace(map(node_networks.state_view, facts.states or ()), node_networks.state_fingerprint)
    services = {key: requests.with_request(service) for key, service in services.items()}
    gone = dict.fromkeys(planner.services.keys() - services.keys())
    changed = {key: service for key, service in services.items() if planner.services.get(key) != service}
    change = Change(
        services={**gone, **changed},
        config=requests.with_reservations(configuration.config, quotas),
        quotas=quotas,
        retention=_retention(facts) if planner.config is None else {},
        nodes=stores.take_facts(announcements_known=True, resync=True) or controller.decide.world.NO_NODES,
    )
    planner.handle(change)


def _retention(facts: Facts) -> Mapping[ServiceKey, RetentionEntry]:
    """Return the controller's retention table, from its /status. Its times are relative: the planner here takes now to be 0."""
    reported = facts.controller_plan
    if reported is None:
        return {}
    entries = {}
    for key, lost in reported.previous_addresses.items():
        addresses = tuple(map(parse_address, lost.addresses))
        awaited = tuple(map(parse_address, lost.awaited))
        previous = PreviousIPs(addresses, lost.for_s, lost.request, awaited)
        entries[ServiceKey(key)] = RetentionEntry((), 0.0, previous=previous)
    for key, kept in reported.kept_for_deleted.items():
        addresses = tuple(map(parse_address, kept.addresses))
        entries[ServiceKey(key)] = RetentionEntry(addresses, kept.for_s, kept.for_s)
    for key, left in reported.last_addresses.items():
        pool = PoolName(left.restricted_pool) if left.restricted_pool else None
        last = Last(tuple(map(parse_address, left.addresses)), -left.age_s, pool)
        entries[ServiceKey(key)] = replace(entries.get(ServiceKey(key), NO_ENTRY), last=last)
    return entries


def gateway_requests(facts: Facts, services: Mapping[ServiceKey, controller.decide.world.Service]) -> GatewayRequests:
    """Return the Gateways with their Services, as the controller matches them."""
    allowed = _first_argument(SERVICE_NAMESPACES_FLAG, facts.daemons_of("controller")) or SERVICE_NAMESPACES
    requests = GatewayRequests(lb_class(facts), allowed)
    requests.store.replace(_gateways(facts.gateways or ()), gateway_fingerprint)
    requests.update(services)
    return requests


def _first_argument(flag: str, daemons: Iterable[Daemon]) -> str:
    """Return the value of a flag in the first Pod that sets it; empty if none does."""
    values = (daemon.argument(flag) for daemon in daemons)
    return next((value for value in values if value), "")


def _gateways(listed: Iterable[RawObject]) -> Iterable[Gateway]:
    for raw in listed:
        # The controller also skips undecodable Gateways.
        with contextlib.suppress(TypeError, ValueError, AttributeError, KeyError):
            yield gateway(raw)


@lru_cache(maxsize=2)
def compiled(facts: Facts) -> Compiled:
    """Return the configuration as the daemons compile it."""
    return compiled_after(facts, {})


def compiled_after(facts: Facts, valid: Mapping[ObjectRef, ConfigObject]) -> Compiled:
    """Return the configuration as daemons compile it that have these last valid versions."""
    context = ValidationContext(nodes=None if facts.nodes is None else labels_of(facts.nodes))
    return compile_config(facts.documents(), labels_of(facts.namespaces), valid, context)


class ElectionSimulator:
    """Runs the speakers' election. Stateful, because speakers keep the last valid version of an object that becomes invalid."""

    def __init__(self, facts: Facts) -> None:
        self.observer = Observer(
            Stores(),
            NodeName(""),
            lb_class=lb_class(facts),
            honour_exclude_label=honours_exclude_label(facts),
            excluded=None,
            failures=Failures(_NullLogger()),
        )

    @classmethod
    def of(cls, facts: Facts) -> ElectionSimulator | None:
        """Return a simulator for these facts; None if too little could be read."""
        needed = (
            facts.services,
            facts.slices,
            facts.nodes,
            facts.objects_of("IPAddressPool"),
            facts.objects_of("L2Advertisement"),
        )
        return None if None in needed else cls(facts)

    def decide(self, facts: Facts) -> Mapping[ServiceKey, Decision]:
        """Return the decision about each Service once the speakers have seen these facts."""
        world = self.observe(facts)
        return {key: plan.decide(service, world) for key, service in world.services.items()}

    def observe(self, facts: Facts) -> World:
        """Show the speakers these facts, and return the input of their elections."""
        stores = self.observer.stores
        stores.services.replace(facts.services or (), service_fingerprint)
        stores.slices.replace(facts.slices or (), slice_fingerprint)
        stores.nodes.replace(facts.nodes or (), node_fingerprint)
        stores.namespaces.replace(facts.namespaces or (), namespace_fingerprint)
        stores.pools.replace(facts.objects_of("IPAddressPool") or (), config_fingerprint)
        stores.advertisements.replace(facts.objects_of("L2Advertisement") or (), config_fingerprint)
        health = {node: report for node, report in node_health.health(facts).items() if node not in facts.lost}
        self.observer.observe(
            Speakers(frozenset(health) or members(facts), all_ours(facts), health=health),
            links=(),
            announcers=announcers(facts),
        )
        return self.world

    @property
    def world(self) -> World:
        """The input of the last election, which all speakers share."""
        return self.observer.world


def announcers(facts: Facts) -> Mapping[IPAddress, NodeName]:
    """Return the node that announces each address now; sticky elections prefer it."""
    nodes: dict[IPAddress, NodeName] = {}
    for announcement in facts.layer2 or ():
        for address in assigned_ips(facts.service(announcement.service)):
            nodes[address] = NodeName(announcement.node)
    return nodes


def lb_class(facts: Facts) -> str:
    """Return the loadBalancerClass that this installation serves; empty for Services without one."""
    if facts.controller is not None and facts.controller.world is not None:
        return facts.controller.world.lb_class
    return _first_argument("lb-class", facts.daemons or ())


def honours_exclude_label(facts: Facts) -> bool:
    """Return whether speakers respect the label that excludes a node from load balancing."""
    return not any(speaker.is_on("ignore-exclude-lb") for speaker in facts.daemons_of("speaker"))


def excluded_nodes(facts: Facts) -> frozenset[str]:
    """Return the nodes that a label excludes from load balancing."""
    honour = honours_exclude_label(facts)
    return frozenset(
        name
        for name, labels in labels_of(facts.nodes).items()
        if node_obstacle(has_exclude_label=EXCLUDE_LABEL in labels, honour_exclude_label=honour)
    )


def members(facts: Facts) -> frozenset[NodeName] | None:
    """Return the nodes that take part in elections: from memberlist, else those with a ready Pod; None if unknown."""
    names = _member_names(facts)
    if names is None:
        return None
    return frozenset(map(NodeName, names)) - facts.lost


def _member_names(facts: Facts) -> Iterable[str] | None:
    for status in facts.speakers.values():
        view = live_members(status)
        if view is not None:
            return view
    if facts.daemons is not None:
        return [speaker.node for speaker in facts.daemons_of("speaker") if speaker.ready]
    if facts.lost:  # With None, the lost nodes would take part too.
        nodes = facts.nodes or ()
        return [node.metadata.name for node in nodes]
    return None


def all_ours(facts: Facts) -> bool:
    """Return whether all speakers are metallb-py's: only those publish their subnets in their ConfigurationStates."""
    if facts.states is None:
        return True
    ours = set()
    for state in facts.states:
        annotations = state.metadata.annotations or {}
        labels = state.metadata.labels or {}
        if NETWORKS in annotations:
            ours.add(labels.get("metallb.io/node-name"))
    return all(speaker.node in ours for speaker in facts.daemons_of("speaker"))
