"""Finds the objects that a row of lbctl.migrate.differences concerns: one function for each row. Pure."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from config import eligibility
from config.compile import Compiled
from config.cross_validation import BASIC_AUTH
from config.kinds.bgp_advertisement import BGPAdvertisement
from config.kinds.bgp_peer import BGPPeer
from config.kinds.l2_advertisement import L2Advertisement
from config.model import EXCLUDE_LABEL, Config, IPAddress, ObjectRef, Peer, PoolName
from config.rules import LEGACY_PREFIX, METALLB_PREFIX
from lbctl.documents.trees import Object, at, metadata_map, objects_at, reference
from lbctl.facts.model import parse_ips
from lbctl.migrate.installed import Component

IGNORE_EXCLUDE_LABEL: Final = "speaker.ignoreExcludeLB"
ACCEPT_INCOMING: Final = "frr-k8s.frrk8s.frr.acceptIncomingBGPConnections"


@dataclass(frozen=True, slots=True)
class Installation:
    """What is known of one MetalLB: its speakers, Helm values and configuration, and all objects that were read."""

    speakers: Component
    values: Mapping[str, Any]
    compiled: Compiled
    objects: Sequence[Object]

    @property
    def config(self) -> Config:
        """The configuration as metallb-py reads it."""
        return self.compiled.config

    def resources[T](self, kind: type[T]) -> dict[ObjectRef, T]:
        """Return the valid metallb.io resources of a kind."""
        return {ref: resource for ref, resource in self.compiled.valid.items() if isinstance(resource, kind)}

    def of_kind(self, kind: str) -> list[Object]:
        """Return the objects of a kind, as they were read."""
        return [document for document in self.objects if document.get("kind") == kind]


class Affected(NamedTuple):
    """An object, its field, and what the plan says about it in particular."""

    ref: ObjectRef
    path: str = ""
    detail: str = ""


def speakers(installation: Installation) -> Iterator[Affected]:
    """Yield the speakers, for a difference that concerns every user."""
    yield Affected(installation.speakers.ref)


def layer2_speakers(installation: Installation) -> Iterator[Affected]:
    """Yield the speakers if they announce in layer 2 mode."""
    if installation.config.l2_advertisements:
        yield Affected(installation.speakers.ref)


def bgp_speakers(installation: Installation) -> Iterator[Affected]:
    """Yield the speakers if they have BGP peers."""
    if installation.config.peers:
        yield Affected(installation.speakers.ref)


def memberlist_speakers(installation: Installation) -> Iterator[Affected]:
    """Yield the speakers if their elections depend on memberlist."""
    alone = len(installation.of_kind("Node")) == 1
    if not alone and at(installation.values, "speaker.memberlist.enabled", default=True):
        yield from layer2_speakers(installation)


def excluded_nodes(installation: Installation) -> Iterator[Affected]:
    """Yield the nodes whose label will keep them from announcing."""
    if at(installation.values, IGNORE_EXCLUDE_LABEL, default=False):
        return
    for node in installation.of_kind("Node"):
        if EXCLUDE_LABEL in metadata_map(node, "labels"):
            yield Affected(reference(node), "metadata.labels")


def nodes_without_network(installation: Installation) -> Iterator[Affected]:
    """Yield the nodes with the condition NetworkUnavailable."""
    for node in installation.of_kind("Node"):
        for condition in objects_at(node, "status.conditions"):
            if condition.get("type") == "NetworkUnavailable" and condition.get("status") == "True":
                yield Affected(reference(node), "status.conditions")


def service_selectors(installation: Installation) -> Iterator[Affected]:
    """Yield the advertisements that select Services."""
    for ref, resource in installation.compiled.valid.items():
        if isinstance(resource, L2Advertisement | BGPAdvertisement) and resource.spec.service_selectors:
            yield Affected(ref, "spec.serviceSelectors")


def preferred_nodes(installation: Installation) -> Iterator[Affected]:
    """Yield the advertisements that prefer nodes."""
    for ref, advertisement in installation.resources(L2Advertisement).items():
        if advertisement.spec.preferred_node_selectors:
            yield Affected(ref, "spec.preferredNodeSelectors")


def selected_shared_ips(installation: Installation) -> Iterator[Affected]:
    """Yield the Services that may share their IP, and that an L2Advertisement's serviceSelectors select."""
    config = installation.config
    restricted = [advertisement for advertisement in config.l2_advertisements if advertisement.service_selectors]
    for service in _load_balancers(installation):
        if _annotation(service, "allow-shared-ip") is None:
            continue
        for pool in _possible_pools(service, config):
            for advertisement in eligibility.selecting(restricted, pool, metadata_map(service, "labels")):
                yield Affected(reference(service), "metadata.annotations", f"selected by L2Advertisement {advertisement.name}")


def ignored_requests(installation: Installation) -> Iterator[Affected]:
    """Yield the Services whose annotations request another IP or pool than the one that they have."""
    for service in _load_balancers(installation):
        assigned = _assigned_ips(service)
        pool = installation.config.pool_of(assigned)
        if pool is None:
            continue  # It is pending, was read from a file, or belongs to another load balancer.
        other_ip = not set(assigned).issuperset(_requested_ips(service))
        other_pool = _annotation(service, "address-pool") not in {None, "", pool.name}
        if other_ip or other_pool:
            detail = f"has {assigned[0]} from pool {pool.name}, but requests something else"
            yield Affected(reference(service), "metadata.annotations", detail)
        elif _annotation(service, "loadBalancerIPs") and at(service, "spec.loadBalancerIP", ""):
            yield Affected(reference(service), "spec.loadBalancerIP", "must not be set together with the annotation")


def _load_balancers(installation: Installation) -> list[Object]:
    return [service for service in installation.of_kind("Service") if at(service, "spec.type", "") == "LoadBalancer"]


def _annotation(service: Object, name: str) -> str | None:
    annotations = metadata_map(service, "annotations")
    return annotations.get(METALLB_PREFIX + name, annotations.get(LEGACY_PREFIX + name))


def _assigned_ips(service: Object) -> tuple[IPAddress, ...]:
    return parse_ips(at(ingress, "ip", "") for ingress in objects_at(service, "status.loadBalancer.ingress"))


def _requested_ips(service: Object) -> tuple[IPAddress, ...]:
    request = _annotation(service, "loadBalancerIPs") or at(service, "spec.loadBalancerIP", "")
    return parse_ips(entry.strip() for entry in request.split(","))


def _possible_pools(service: Object, config: Config) -> list[PoolName]:
    """Return the pool of a Service, or those that it may get its IP from: a file has no status."""
    addresses = _assigned_ips(service) or _requested_ips(service)
    if addresses:
        return [pool.name for pool in config.pools.values() if addresses[0] in pool]
    if requested := _annotation(service, "address-pool"):
        return [PoolName(requested)]
    return [pool.name for pool in config.pools.values() if pool.auto_assign]


def default_local_pref(installation: Installation) -> Iterator[Affected]:
    """Yield the advertisements without localPref that go to an iBGP peer."""
    internal = {peer.name for peer in installation.config.peers if peer.my_asn == peer.peer_asn}
    for ref, advertisement in installation.resources(BGPAdvertisement).items():
        receivers = advertisement.spec.peers or internal
        if not advertisement.spec.local_pref and internal.intersection(receivers):
            yield Affected(ref, "spec.localPref")


def default_hold_times(installation: Installation) -> Iterator[Affected]:
    """Yield the peers that set neither timer."""
    for ref, peer in _peers(installation):
        if peer.hold_time_s is None:
            yield Affected(ref, "spec.holdTime")


def default_router_ids(installation: Installation) -> Iterator[Affected]:
    """Yield the peers that set no router ID."""
    for ref, peer in _peers(installation):
        if peer.router_id is None:
            yield Affected(ref, "spec.routerID")


def _peers(installation: Installation) -> Iterator[tuple[ObjectRef, Peer]]:
    refs = {ref.name: ref for ref in installation.resources(BGPPeer)}
    for peer in installation.config.peers:
        yield refs[peer.name], peer


def lost_families(installation: Installation) -> Iterator[Affected]:
    """Yield the peers whose router gets the routes of a family only over a session of the other family."""
    config = installation.config
    multiprotocol = {ref.name: ref for ref, peer in installation.resources(BGPPeer).items() if not peer.spec.disable_mp}
    for pool in config.pools.values():
        receivers = [peer for peer in config.peers if _receives(peer, pool.name, config)]
        for family in sorted({addresses.first.version for addresses in pool.ranges}):
            carriers = [peer for peer in receivers if _carries(peer, family)]
            for peer in receivers:
                still_sent = any(_may_replace(carrier, peer) for carrier in carriers)
                if peer.name in multiprotocol and not still_sent:
                    detail = f"loses the IPv{family} routes of pool {pool.name}"
                    yield Affected(multiprotocol[peer.name], "spec.peerAddress", detail)


def _receives(peer: Peer, pool: PoolName, config: Config) -> bool:
    audiences = [advertisement.peers for advertisement in config.bgp_advertisements if pool in advertisement.pools]
    if None in audiences:
        return True  # An advertisement that names no peers goes to all.
    return any(peer.name in audience for audience in audiences if audience)


def _carries(peer: Peer, family: int) -> bool:
    return peer.dual_stack or peer.address is None or peer.address.version == family


def _may_replace(carrier: Peer, peer: Peer) -> bool:
    """Return whether `carrier` seems to reach the same router as `peer`, from its nodes. The AS and VRF identify a router."""
    same_network = carrier.peer_asn == peer.peer_asn and carrier.vrf == peer.vrf
    return same_network and carrier.node_selectors in {(), peer.node_selectors}


def passed_through_secrets(installation: Installation) -> Iterator[Affected]:
    """Yield the peers whose password only frr-k8s can read."""
    by_value = at(installation.values, "frrk8s.secretPassthrough", default=False)
    by_flag = any(flag.removesuffix("=true").endswith("-frrk8s-secret-passthrough") for flag in installation.speakers.flags)
    if not (by_value or by_flag):
        return
    secrets = {reference(secret): secret for secret in installation.of_kind("Secret") if secret.get("type") == BASIC_AUTH}
    for ref, peer in installation.resources(BGPPeer).items():
        named = peer.spec.password_secret
        if named and named.name:
            secret = secrets.get(ObjectRef("Secret", ref.namespace, named.name), {})
            if not _password(secret):
                yield Affected(ref, "spec.passwordSecret", f"found no usable Secret {named.name} in its namespace")


def _password(secret: Object) -> bytes:
    if plain := at(secret, "stringData.password", ""):
        return plain.encode(errors="replace")
    encoded = at(secret, "data.password", "").replace("\n", "")
    try:
        return base64.b64decode(encoded, validate=True)
    except ValueError:  # It is encrypted, or a placeholder.
        return b""


def listening_speakers(installation: Installation) -> Iterator[Affected]:
    """Yield the speakers if routers may open their sessions."""
    listens = at(installation.values, ACCEPT_INCOMING, default=False)
    if listens and installation.config.peers:
        yield Affected(installation.speakers.ref, ACCEPT_INCOMING)
