"""Validation across objects: one Validator per kind checks each revision against those already accepted. Pure.

config.compile passes objects in order of precedence, so the later of two conflicting objects loses. A finding with a code in
DEPENDENCY_CODES concerns a referenced object, and invalidates only new or changed objects.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Final, Protocol

import msgspec

from config import gateway
from config.check import show
from config.kinds.bfd_profile import BFDProfile
from config.kinds.bgp_advertisement import BGPAdvertisement
from config.kinds.bgp_peer import BGPPeer
from config.kinds.community import Community as CommunityKind
from config.kinds.ip_address_pool import IPAddressPool
from config.kinds.l2_advertisement import L2Advertisement
from config.kinds.meta import Labels, LabelSelector
from config.model import Community, ObjectRef, Pool
from config.problem import Finding, Severity
from config.rules import ALLOWED_COMMUNITIES, RangeIndex, overlap
from config.selectors import compile_selector, matches_any
from config.text import TextError, quoted, sanitize
from config.values import (
    COMMUNITY_REMEDY,
    CommunityFormatError,
    overflow_message,
    parse_community,
    parse_community_pattern,
    parse_range,
    split_list,
    widest_cidr,
)

BASIC_AUTH: Final = "kubernetes.io/basic-auth"
ALLOWED_REMEDY: Final = f"{COMMUNITY_REMEDY}, with * for any number, or * alone"

DEPENDENCY_CODES: Final = frozenset({"unresolved", "aggregation-length"})
"""Codes that a change to another object can cause. They do not deactivate a revision that is already in effect."""


class ReferencePolicy(StrEnum):
    """How to treat a reference to a missing BFDProfile, Secret or community alias."""

    CHECK = "check"
    """An error, for the daemons: they know every object."""
    WARN = "warn"
    """A warning, for lbctl check: the object may be in another file."""
    IGNORE = "ignore"
    """Not a problem, for the webhooks: the object may be created later."""


class PasswordSecret(msgspec.Struct, frozen=True):
    """The parts of a Secret that matter to a peer."""

    type: str
    has_password: bool


class ValidationContext(msgspec.Struct, frozen=True, kw_only=True):
    """Cluster state that validation depends on.

    Attributes:
        references: how to treat references to missing objects.
        nodes: labels of every Node; None where nodes are not known.
        node: this node's name, to set apart other nodes' peers and BGP advertisements, and skip their problems;
            empty to keep all.
        secrets: the Secrets of our namespace by name; None where they are not looked up.
    """

    references: ReferencePolicy = ReferencePolicy.CHECK
    nodes: Mapping[str, Labels] | None = None
    node: str = ""
    secrets: Mapping[str, PasswordSecret] | None = None

    def matching_nodes(self, selectors: tuple[LabelSelector, ...]) -> frozenset[str] | None:
        """Return the nodes that the selectors match; None where nodes are not known."""
        if self.nodes is None:
            return None
        if not selectors:
            return frozenset(self.nodes)
        compiled = tuple(compile_selector(selector) for selector in selectors)
        return frozenset(name for name, labels in self.nodes.items() if matches_any(compiled, labels))

    def selects_this_node(self, selectors: tuple[LabelSelector, ...]) -> bool:
        """Return whether selectors include this node."""
        if not self.node or not selectors or self.nodes is None:
            return True
        compiled = (compile_selector(selector) for selector in selectors)
        return matches_any(compiled, self.nodes.get(self.node, {}))


class Validator[T](Protocol):
    """Checks the revisions of one kind."""

    def findings(self, ref: ObjectRef, revision: T) -> Iterator[Finding]:
        """Yield the conflicts of a revision with those accepted so far."""

    def accept(self, ref: ObjectRef, revision: T) -> None:
        """Remember a revision that is in effect."""


class L2Validator:
    """Checks the gateways of L2Advertisements against the pools in effect."""

    def __init__(self, context: ValidationContext, pools: Sequence[Pool]) -> None:
        self._pools = pools
        # In a daemon (CHECK) an overlap is only a warning, because refusing the advertisement would withdraw all of its IPs.
        self._severity = Severity.WARNING if context.references is ReferencePolicy.CHECK else Severity.ERROR

    def findings(self, ref: ObjectRef, revision: L2Advertisement) -> Iterator[Finding]:
        """Report a gateway that a Service could get as its IP, or that is no host's address."""
        for router in gateway.gateways(revision.metadata.annotations):
            value = show(str(router.ip))
            has_broadcast = router.version == 4 and router.network.num_addresses > 2  # A /31 has none (RFC 3021).
            if has_broadcast and router.ip == router.network.broadcast_address:
                message = f"the gateway {router.ip} is the broadcast address of {router.network}"
                yield Finding(gateway.FIELD, "format", message, gateway.REMEDY, value, severity=Severity.WARNING)
            for pool in self._pools:
                if router.ip in pool:
                    message = f"the gateway {router.ip} is inside IPAddressPool {pool.name}"
                    remedy = "take it out of the pool's spec.addresses, or correct the annotation"
                    yield Finding(gateway.FIELD, "overlap", message, remedy, value, severity=self._severity)

    def accept(self, ref: ObjectRef, revision: L2Advertisement) -> None:
        """Remember nothing: L2Advertisements never conflict with each other."""


class ProfileValidator:
    """BFDProfiles never conflict with each other; this validator remembers those in effect."""

    def __init__(self) -> None:
        self.profiles: dict[str, BFDProfile] = {}

    def findings(self, ref: ObjectRef, revision: BFDProfile) -> Iterator[Finding]:
        """Report nothing."""
        return iter(())

    def accept(self, ref: ObjectRef, revision: BFDProfile) -> None:
        """Remember a profile."""
        self.profiles[ref.name] = revision


class CommunityValidator:
    """Checks Community objects; remembers all names in effect."""

    def __init__(self) -> None:
        self.aliases: dict[str, Community] = {}

    def findings(self, ref: ObjectRef, revision: CommunityKind) -> Iterator[Finding]:
        """Report names that are defined twice in the cluster."""
        own_names: set[str] = set()
        for index, alias in enumerate(revision.spec.communities):
            path = f"spec.communities[{index}]"
            if alias.name in self.aliases or alias.name in own_names:
                message = f'duplicate definition of community "{sanitize(alias.name)}"'
                yield Finding(f"{path}.name", "duplicate", message, "define each name once, in one object", show(alias.name))
            own_names.add(alias.name)

    def accept(self, ref: ObjectRef, revision: CommunityKind) -> None:
        """Remember the names that an object defines."""
        self.aliases |= {alias.name: parse_community(alias.value) for alias in revision.spec.communities}


class PoolValidator:
    """Checks IPAddressPools; remembers the ranges of those in effect."""

    def __init__(self) -> None:
        self.pools: dict[str, IPAddressPool] = {}
        self._occupied = RangeIndex()

    def findings(self, ref: ObjectRef, revision: IPAddressPool) -> Iterator[Finding]:
        """Report ranges that overlap."""
        for index, entry in enumerate(revision.spec.addresses):
            span = parse_range(entry)
            overlapped = self._occupied.overlapping(span)
            if overlapped is not None:
                yield overlap(f"spec.addresses[{index}]", span, *overlapped)

    def accept(self, ref: ObjectRef, revision: IPAddressPool) -> None:
        """Remember the ranges of a pool."""
        self.pools[ref.name] = revision
        for entry in revision.spec.addresses:
            self._occupied.add(parse_range(entry), str(ref))


class PeerValidator:
    """Checks BGPPeers; remembers those in effect."""

    def __init__(self, context: ValidationContext, profiles: Mapping[str, BFDProfile]) -> None:
        self.peers: dict[str, BGPPeer] = {}
        self._context = context
        self._profiles = profiles

    def findings(self, ref: ObjectRef, revision: BGPPeer) -> Iterator[Finding]:
        """Report missing references, and peers that would open the same session from one node."""
        yield from self._references(ref, revision)
        for accepted in self.peers.values():
            if _session_key(revision) == _session_key(accepted) and self._may_share_node(revision, accepted):
                yield _duplicate_peer(revision, accepted)

    def accept(self, ref: ObjectRef, revision: BGPPeer) -> None:
        """Remember a peer."""
        self.peers[ref.name] = revision

    def _references(self, ref: ObjectRef, revision: BGPPeer) -> Iterator[Finding]:
        if self._context.references is ReferencePolicy.IGNORE:
            return
        severity = Severity.ERROR if self._context.references is ReferencePolicy.CHECK else Severity.WARNING
        spec = revision.spec
        profile = spec.bfd_profile
        if profile and profile not in self._profiles:
            text = f"peer {ref.name} referencing non existing bfd profile {sanitize(profile)}"
            yield Finding("spec.bfdProfile", "unresolved", text, "create the BFDProfile", show(profile), severity, text)
        if spec.password_secret is not None:
            yield from self._secret_reference(ref, spec.password_secret.name, severity)

    def _secret_reference(self, ref: ObjectRef, name: str, severity: Severity) -> Iterator[Finding]:
        if not name or self._context.secrets is None:
            return
        secret = self._context.secrets.get(name)
        tail = f"\nfailed to parse peer {ref.name} password secret"
        path = "spec.passwordSecret"
        value = show(name)
        if secret is None:
            # Other tools match these messages exactly, including trailing spaces and the peer name.
            text = f'parsing peer {ref.name} secret ref not found for peer config "{ref.namespace}"/"{ref.name}"{tail}'
            yield Finding(path, "unresolved", f"Secret {quoted(name)} not found", "create the Secret", value, severity, text)
        elif secret.type != BASIC_AUTH:
            what = f'secret type mismatch on "{ref.namespace}"/"{sanitize(name)}", type "{BASIC_AUTH}" is expected '
            text = f"parsing peer {ref.name} {what}{tail}"
            message = f"Secret {quoted(name)} has type {quoted(secret.type)}"
            yield Finding(path, "unresolved", message, f"use a Secret of type {BASIC_AUTH}", value, severity, text)
        elif not secret.has_password:
            text = f'parsing peer {ref.name} no password specified in "{ref.namespace}"/"{sanitize(name)}"{tail}'
            message = f"Secret {quoted(name)} has no key 'password'"
            yield Finding(path, "unresolved", message, "add the key password", value, severity, text)

    def _may_share_node(self, peer: BGPPeer, accepted: BGPPeer) -> bool:
        """Return whether one node may run both peers. If the nodes are unknown, assume that selectors separate them."""
        if self._context.nodes is None:
            return not (peer.spec.node_selectors and accepted.spec.node_selectors)
        if not self._context.nodes:
            return True
        own_nodes = self._context.matching_nodes(peer.spec.node_selectors) or frozenset()
        their_nodes = self._context.matching_nodes(accepted.spec.node_selectors) or frozenset()
        return not own_nodes.isdisjoint(their_nodes)


def _session_key(peer: BGPPeer) -> tuple[object, ...]:
    """Return the values that identify a session; no two sessions of a node may agree in all of them."""
    spec = peer.spec
    router = (spec.peer_address or spec.interface, spec.vrf, spec.peer_port)
    return (*router, spec.source_address, spec.router_id, spec.local_asn or spec.my_asn)


def _duplicate_peer(peer: BGPPeer, accepted: BGPPeer) -> Finding:
    spec = peer.spec
    router = spec.peer_address or spec.interface
    identifier = "-".join(part for part in (router, spec.vrf) if part)
    # Other tools match this message exactly.
    text = f"peer {identifier} already exists, FRR mode doesn't support duplicate BGPPeers selecting the same node"
    remedy = f"select different nodes than BGPPeer {accepted.metadata.name}, remove one peer, or use different routerIDs"
    path = "spec.peerAddress" if spec.peer_address else "spec.interface"
    return Finding(path, "duplicate", text, remedy, show(identifier), summary=text)


class _Accepted(msgspec.Struct, frozen=True):
    revision: BGPAdvertisement
    pools: frozenset[str]
    nodes: frozenset[str] | None


class AdvertisementValidator(msgspec.Struct):
    """Checks BGPAdvertisements; remembers those in effect.

    `labels` has every existing pool, broken ones included; `pools` only the revisions in effect.
    """

    context: ValidationContext
    labels: Mapping[str, Labels]
    pools: Mapping[str, IPAddressPool]
    aliases: Mapping[str, Community]
    accepted: dict[str, _Accepted] = msgspec.field(default_factory=dict)

    def findings(self, ref: ObjectRef, revision: BGPAdvertisement) -> Iterator[Finding]:
        """Check communities, the pools of the advertisement, and other advertisements of the same pools."""
        yield from self._communities(revision)
        yield from self._allowed(revision)
        selected = [name for name in sorted(self.selected(revision)) if name in self.pools]
        for name in selected:
            yield from self._pool(revision, name)
        yield from self._attribute_conflicts(revision, selected)

    def accept(self, ref: ObjectRef, revision: BGPAdvertisement) -> None:
        """Remember an advertisement."""
        nodes = self.context.matching_nodes(revision.spec.node_selectors)
        self.accepted[ref.name] = _Accepted(revision, self.selected(revision), nodes)

    def selected(self, revision: BGPAdvertisement) -> frozenset[str]:
        """Return the pools that the advertisement selects."""
        return selected_pools(revision, self.labels)

    def _communities(self, revision: BGPAdvertisement) -> Iterator[Finding]:
        for index, text in enumerate(revision.spec.communities):
            path = f"spec.communities[{index}]"
            if text in self.aliases:
                continue  # The object that defines the name is checked by itself.
            try:
                parse_community(text)
            except CommunityFormatError as problem:
                yield from self._unknown(path, text, problem)
            except TextError as problem:
                yield Finding(path, "community", problem.message, problem.remedy, show(text))

    def _unknown(self, path: str, text: str, problem: TextError) -> Iterator[Finding]:
        """Report a value that is neither a community nor a known alias. Aliases contain no colon."""
        summary = f'{problem.message}\ninvalid community "{sanitize(text)}" in BGP advertisement'
        if ":" in text:
            yield Finding(path, "community", problem.message, COMMUNITY_REMEDY, show(text), summary=summary)
        elif self.context.references is not ReferencePolicy.IGNORE:
            severity = Severity.ERROR if self.context.references is ReferencePolicy.CHECK else Severity.WARNING
            message = f"no Community object defines {quoted(text)}"
            remedy = f"define it, or {COMMUNITY_REMEDY}"
            yield Finding(path, "unresolved", message, remedy, show(text), severity, summary)

    def _allowed(self, revision: BGPAdvertisement) -> Iterator[Finding]:
        """Validate the allowed-communities annotation. An undefined alias allows nothing."""
        path = f'metadata.annotations["{ALLOWED_COMMUNITIES}"]'
        annotations = revision.metadata.annotations or {}
        entries = annotations.get(ALLOWED_COMMUNITIES, "")
        overflow = overflow_message(entries)
        if overflow:
            remedy = "use * instead of listing numbers"
            yield Finding(path, "too-many", f"it {overflow}", remedy, show(entries), Severity.WARNING)
        for text in split_list(entries):
            try:
                if text not in self.aliases:
                    parse_community_pattern(text)
            except CommunityFormatError as problem:
                if ":" in text:
                    yield Finding(path, "community", problem.message, ALLOWED_REMEDY, show(text))
                elif self.context.references is not ReferencePolicy.IGNORE:
                    message = f"no Community object defines {quoted(text)}, so no Service can add it"
                    yield Finding(path, "unresolved", message, f"define it, or {ALLOWED_REMEDY}", show(text), Severity.WARNING)
            except TextError as problem:
                yield Finding(path, "community", problem.message, ALLOWED_REMEDY, show(text))

    def _pool(self, revision: BGPAdvertisement, name: str) -> Iterator[Finding]:
        spec = revision.spec
        for entry in self.pools[name].spec.addresses:
            span = parse_range(entry)
            if span.first.version == 4:
                path = "spec.aggregationLength"
                length = spec.aggregation_length
            else:
                path = "spec.aggregationLengthV6"
                length = spec.aggregation_length_v6
            prefix = widest_cidr(span).prefixlen
            if prefix > length:
                message = (
                    f"invalid aggregation length {length}: prefix {prefix} in this pool is more specific than the aggregation "
                    f"length for addresses {entry}"
                )
                remedy = f"use {prefix} or more, or enlarge pool {name}"
                yield Finding(path, "aggregation-length", message, remedy, show(length))

    def _attribute_conflicts(self, revision: BGPAdvertisement, selected: list[str]) -> Iterator[Finding]:
        """Report different attributes for one pool, peer and node. Service selectors are checked later."""
        if revision.spec.service_selectors:
            return
        nodes = self.context.matching_nodes(revision.spec.node_selectors)
        for accepted_name, accepted in sorted(self.accepted.items()):
            if accepted.revision.spec.service_selectors or _disjoint(revision, nodes, accepted):
                continue
            common_pools = [pool for pool in selected if pool in accepted.pools]
            for field_name, code, label, mine, theirs in _differing(revision, accepted.revision):
                for pool in common_pools:
                    if not self._lengths_differ(revision, accepted.revision, pool):
                        message = (
                            f"{label} {mine} for pool {quoted(pool)} conflicts with {theirs} "
                            f"of BGPAdvertisement {quoted(accepted_name)}"
                        )
                        remedy = f"give both the same {field_name}, or different peers, nodes or aggregation lengths"
                        yield Finding(f"spec.{field_name}", code, message, remedy, show(mine))

    def _lengths_differ(self, revision: BGPAdvertisement, accepted: BGPAdvertisement, pool: str) -> bool:
        """Return whether the two announce different prefixes in every address family of the pool."""
        versions = {parse_range(entry).first.version for entry in self.pools[pool].spec.addresses}
        same_ipv4_prefixes = 4 in versions and revision.spec.aggregation_length == accepted.spec.aggregation_length
        same_ipv6_prefixes = 6 in versions and revision.spec.aggregation_length_v6 == accepted.spec.aggregation_length_v6
        return not same_ipv4_prefixes and not same_ipv6_prefixes


def _differing(revision: BGPAdvertisement, accepted: BGPAdvertisement) -> Iterator[tuple[str, str, str, int, int]]:
    """Yield the single-valued route attributes that differ: field, code, label and both values."""
    mine = revision.spec
    theirs = accepted.spec
    if mine.local_pref != theirs.local_pref:
        yield "localPref", "local-pref", "local preference", mine.local_pref, theirs.local_pref
    if mine.as_path_prepend != theirs.as_path_prepend:
        yield "asPathPrepend", "as-path-prepend", "AS path prepending", mine.as_path_prepend, theirs.as_path_prepend


def _disjoint(revision: BGPAdvertisement, nodes: frozenset[str] | None, accepted: _Accepted) -> bool:
    """Return whether no node announces both to one peer. Where nodes are not known, assume that selectors separate them."""
    own_peers = set(revision.spec.peers)
    their_peers = set(accepted.revision.spec.peers)
    both_list_peers = own_peers and their_peers  # An empty list means all peers.
    if both_list_peers and own_peers.isdisjoint(their_peers):
        return True
    if nodes is None or accepted.nodes is None:
        return bool(revision.spec.node_selectors or accepted.revision.spec.node_selectors)
    return not nodes & accepted.nodes


def selected_pools(revision: BGPAdvertisement | L2Advertisement, labels: Mapping[str, Labels]) -> frozenset[str]:
    """Return the pools that an advertisement selects, by name or by label; all pools if it has neither."""
    spec = revision.spec
    selectors = tuple(compile_selector(selector) for selector in spec.ip_address_pool_selectors)
    if not spec.ip_address_pools and not selectors:
        return frozenset(labels)
    by_name = frozenset(name for name in labels if name in spec.ip_address_pools)
    by_label = frozenset(name for name, pool_labels in labels.items() if matches_any(selectors, pool_labels))
    return by_name | by_label
