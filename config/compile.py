"""Compiles the custom resources into one Config and reports all problems. Pure; no input makes it raise.

Both daemons call it when a configuration object or a Namespace changes; so do the webhooks and lbctl.

If an object is invalid, its last valid revision stays in effect. After a restart none may be known: an invalid pool is then
listed in Config.broken_pools, and its Services keep their IPs but no new ones are allocated. Deletions apply at once. One
invalid object never affects another, but Services that an invalid pool is meant for wait for it (Config.intended_pools).

When two objects conflict (overlapping pools, a duplicate community alias), exactly one loses. An unchanged active object wins;
among new and changed ones the older wins (by creationTimestamp, then name). The loser falls back to its last valid revision if
that fits. An object invalidated only by a change to another (a deleted profile, a shrunk pool) is reported but stays in effect.

An internal error marks only that revision invalid; the caller logs the exception from Compiled.failures.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from types import MappingProxyType
from typing import Any, Final

import msgspec

from config import convert, to_model
from config.check import as_stored, findings
from config.crd import structural
from config.cross_validation import (
    DEPENDENCY_CODES,
    AdvertisementValidator,
    CommunityValidator,
    L2Validator,
    PeerValidator,
    PoolValidator,
    ProfileValidator,
    ValidationContext,
    Validator,
)
from config.kinds import GROUP, ConfigObject
from config.kinds.bfd_profile import BFDProfile
from config.kinds.bgp_advertisement import BGPAdvertisement
from config.kinds.bgp_peer import BGPPeer, BGPPeerV1Beta1
from config.kinds.community import Community as CommunityKind
from config.kinds.ip_address_pool import IPAddressPool
from config.kinds.l2_advertisement import L2Advertisement as L2AdvertisementKind
from config.kinds.meta import Labels, ObjectMeta
from config.model import (
    Community,
    Config,
    ObjectRef,
    PoolName,
)
from config.problem import Finding, Problem, Severity
from config.rules import (
    bgp_advertisement_rules,
    community_rules,
    duplicate_name,
    l2_advertisement_rules,
    peer_rules,
    pool_rules,
)

STRUCTS: Final[Mapping[str, type[ConfigObject]]] = {
    "IPAddressPool": IPAddressPool,
    "L2Advertisement": L2AdvertisementKind,
    "BGPAdvertisement": BGPAdvertisement,
    "BGPPeer": BGPPeer,
    "BFDProfile": BFDProfile,
    "Community": CommunityKind,
}


class Compiled(msgspec.Struct, frozen=True):
    """A Config, its problems, and the revisions it was built from.

    Pass `valid` as `last_valid` next time. `failures` holds internal errors by object.
    """

    config: Config
    problems: tuple[Problem, ...]
    valid: Mapping[ObjectRef, ConfigObject]
    failures: Mapping[ObjectRef, Exception] = msgspec.field(default_factory=lambda: MappingProxyType({}))

    @property
    def stale(self) -> bool:
        """Whether any object has an error."""
        return any(problem.severity is Severity.ERROR for problem in self.problems)


class _Candidate(msgspec.Struct, frozen=True):
    """One object: its current revision if that is valid by itself, and its last valid revision if known."""

    ref: ObjectRef
    metadata: ObjectMeta
    current: ConfigObject | None
    last: ConfigObject | None
    document: Mapping[str, Any]

    @property
    def revisions(self) -> tuple[ConfigObject, ...]:
        """The revisions that may be put in effect, best first."""
        if self.current is not None and self.last is not None and self.current.spec != self.last.spec:
            return (self.current, self.last)
        best = self.current or self.last
        return () if best is None else (best,)

    @property
    def precedence(self) -> tuple[bool, str, str, str]:
        """The sort key: unchanged revisions first, then by age and name."""
        spec_changed = self.current is not None and self.last is not None and self.current.spec != self.last.spec
        changed = self.last is None or spec_changed
        return (changed, self.metadata.creation_timestamp, self.ref.name, self.ref.namespace)


LISTED_MAX: Final = 100


class _Collector(msgspec.Struct, frozen=True):
    """Collects the problems of all objects."""

    problems: list[Problem] = msgspec.field(default_factory=list)
    failures: dict[ObjectRef, Exception] = msgspec.field(default_factory=dict)

    def add(self, ref: ObjectRef, findings: Iterable[Finding]) -> None:
        """Add findings about an object; keep only the first hundred."""
        all_findings = list(findings)
        self.problems.extend(Problem.of(ref, finding) for finding in all_findings[:LISTED_MAX])
        if len(all_findings) > LISTED_MAX:
            more = f"{len(all_findings) - LISTED_MAX} more findings are not listed"
            self.problems.append(Problem(ref, "", "and-more", more, "fix the listed ones first"))

    @contextmanager
    def isolate(self, ref: ObjectRef) -> Iterator[None]:
        """If the body raises, count only this object as broken."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the caller logs it
            self.failures[ref] = error
            message = f"internal error during validation: {type(error).__name__}: {error}"
            self.problems.append(Problem(ref, "", "failure", message, "report a metallb-py bug and attach the object"))


DEFAULT_CONTEXT: Final = ValidationContext()


def compile_config(
    objects: Iterable[Mapping[str, object]],
    namespaces: Mapping[str, Labels],
    last_valid: Mapping[ObjectRef, ConfigObject],
    context: ValidationContext = DEFAULT_CONTEXT,
) -> Compiled:
    """Compile the objects into a Config.

    Args:
        objects: parsed JSON documents of the kinds that users write; other kinds are ignored.
        namespaces: labels of every Namespace, for pools that are pinned by namespaceSelectors.
        last_valid: `valid` of the previous result; empty at start.
        context: cluster state outside the configuration, such as the nodes.
    """
    collector = _Collector()
    problems = collector.problems
    candidates: dict[str, list[_Candidate]] = {kind: [] for kind in STRUCTS}
    for_other_nodes: dict[ObjectRef, ConfigObject] = {}
    names: set[tuple[str, str]] = set()
    for ref, metadata, document in sorted(_identify(objects, problems), key=_order):
        if (ref.kind, ref.name) in names:
            problems.append(Problem.of(ref, duplicate_name(ref.kind, ref.name)))
            continue
        names.add((ref.kind, ref.name))
        current = None
        applies = True
        with collector.isolate(ref):
            current, own_findings = _parse(ref, metadata, document)
            applies = _applies_to_node(current, context)
            if applies:
                collector.add(ref, own_findings)
        if applies:
            last = _last_valid(last_valid.get(ref), metadata)
            candidates[ref.kind].append(_Candidate(ref, metadata, current, last, document))
        elif current is not None:
            for_other_nodes[ref] = current

    pool_labels = _labels_of_pools(candidates)
    config, active = _config(candidates, pool_labels, namespaces, context, collector)
    config = _with_other_nodes(config, for_other_nodes, pool_labels, collector)
    intended_pools = []
    for kind in STRUCTS:
        for candidate in candidates[kind]:
            current_in_effect = candidate.current is not None and active.get(candidate.ref) is candidate.current
            if not current_in_effect:
                problems.append(_fallback_warning(candidate, active))
                if kind == "IPAddressPool" and not context.node:  # A speaker allocates nothing.
                    with collector.isolate(candidate.ref):
                        intended_pools.append(to_model.intended_pool(candidate.ref.name, candidate.document, namespaces))
    config = msgspec.structs.replace(config, intended_pools=tuple(intended_pools))
    valid = {ref: _resolved(revision, config.communities) for ref, revision in active.items()}
    ordered = tuple(sorted(problems, key=_problem_order))
    return Compiled(config, ordered, MappingProxyType(valid), MappingProxyType(collector.failures))


def _applies_to_node(revision: ConfigObject | None, context: ValidationContext) -> bool:
    """Return whether a revision applies to this node; an invalid one always does."""
    if isinstance(revision, BGPPeer | BGPAdvertisement):
        return context.selects_this_node(revision.spec.node_selectors)
    return True


def _with_other_nodes(
    config: Config,
    revisions: Mapping[ObjectRef, ConfigObject],
    pool_labels: Mapping[str, Labels],
    collector: _Collector,
) -> Config:
    """Add the BGP configuration of other nodes, whose speakers validate it. A node must know where its traffic can go."""
    advertisements = list(config.bgp_advertisements)
    peers = []
    for ref, revision in revisions.items():
        with collector.isolate(ref):
            if isinstance(revision, BGPAdvertisement):
                advertisements.append(to_model.bgp_advertisement(revision, pool_labels, config.communities))
            elif isinstance(revision, BGPPeer):
                peers.append(to_model.peer(revision, config.bfd_profiles))
    advertisements.sort(key=lambda advertisement: advertisement.name)
    return msgspec.structs.replace(config, bgp_advertisements=tuple(advertisements), other_nodes_peers=tuple(peers))


def _order(item: tuple[ObjectRef, ObjectMeta, object]) -> tuple[str, str, str, str]:
    ref, metadata, _ = item
    return (ref.kind, ref.name, metadata.creation_timestamp, ref.namespace)


def _problem_order(problem: Problem) -> tuple[ObjectRef, Severity, str, str]:
    return (problem.object, problem.severity, problem.path, problem.message)


def _identify(objects: Iterable[object], problems: list[Problem]) -> Iterator[tuple[ObjectRef, ObjectMeta, Mapping[str, Any]]]:
    """Yield the documents of our kinds that have a name; report those without one."""
    for document in objects:
        if not isinstance(document, Mapping):
            ref = ObjectRef("unknown", "", "")
            problems.append(Problem(ref, "", "type", "is not an object", "provide a Kubernetes object"))
            continue
        kind = document.get("kind")
        group, _, _ = str(document.get("apiVersion", "")).partition("/")
        is_our_kind = kind in list(STRUCTS)  # A list, because a malformed kind may be unhashable.
        if not is_our_kind or group not in {GROUP, ""}:
            continue
        metadata = _metadata(document.get("metadata"))
        ref = ObjectRef(str(kind), metadata.namespace, metadata.name)
        if not metadata.name:
            problems.append(Problem(ref, "metadata.name", "required", "is required", "give the object a name"))
            continue
        yield ref, metadata, document


def _metadata(value: object) -> ObjectMeta:
    """Return the readable parts of metadata; from the API server that is always all of it."""
    try:
        return msgspec.convert(value, ObjectMeta)
    except msgspec.ValidationError:
        members = value if isinstance(value, Mapping) else {}
        texts = {name: members.get(name) for name in ("name", "namespace", "uid", "creationTimestamp")}
        return msgspec.convert({name: text for name, text in texts.items() if isinstance(text, str)}, ObjectMeta)


def _parse(ref: ObjectRef, metadata: ObjectMeta, document: Mapping[str, Any]) -> tuple[ConfigObject | None, list[Finding]]:
    """Decode and validate a document; return the revision (None if invalid) and its findings."""
    struct = STRUCTS[ref.kind]
    is_old_peer = ref.kind == "BGPPeer" and document.get("apiVersion") == convert.OLD
    written_as = BGPPeerV1Beta1 if is_old_peer else struct
    schema = structural(written_as)["properties"]["spec"]
    spec = document.get("spec")
    if spec is None and "required" not in schema:
        spec = {}
    if spec is None:
        return None, [Finding("spec", "required", "is required", "add spec")]
    spec = as_stored(spec, schema)
    all_findings = list(findings(spec, schema, "spec"))
    valid_fields = _valid_fields(spec, schema, all_findings)
    if is_old_peer:
        valid_fields = convert.convert({**document, "spec": valid_fields}, convert.NEW)["spec"]
        all_findings.append(OLD_PEER)
    revision = _decode(struct, valid_fields)
    if revision is None:
        assert all_findings, ref
        return None, all_findings
    revision = msgspec.structs.replace(revision, metadata=metadata)
    all_findings += _rules(revision)
    if any(finding.severity is Severity.ERROR for finding in all_findings):
        return None, all_findings
    return revision, all_findings


OLD_PEER: Final = Finding(
    "apiVersion",
    "deprecated",
    "metallb.io/v1beta1 BGPPeer is deprecated",
    "use metallb.io/v1beta2",
    severity=Severity.WARNING,
)


def _rules(revision: ConfigObject) -> Iterator[Finding]:
    """Yield the findings of the single-object rules that the schema cannot express."""
    match revision:
        case IPAddressPool():
            return pool_rules(revision)
        case L2AdvertisementKind():
            return l2_advertisement_rules(revision)
        case BGPAdvertisement():
            return bgp_advertisement_rules(revision)
        case BGPPeer():
            return peer_rules(revision)
        case CommunityKind():
            return community_rules(revision)
        case BFDProfile():
            return iter(())


def _valid_fields(spec: object, schema: Mapping[str, Any], violations: list[Finding]) -> Mapping[str, Any]:
    """Return the spec fields that passed the schema, so that the rules can check them despite errors elsewhere."""
    if not isinstance(spec, Mapping):
        return {}
    invalid = {_top_field(finding.path) for finding in violations}
    valid = schema["properties"].keys() - invalid
    return {name: value for name, value in spec.items() if name in valid}


def _top_field(path: str) -> str:
    """Return the field of the spec in which a path lies: `nodeSelectors` for `spec.nodeSelectors[0].matchLabels`."""
    first_step, _, _ = path.removeprefix("spec.").partition(".")
    name, _, _ = first_step.partition("[")
    return name


def _decode(struct: type[ConfigObject], spec: Mapping[str, Any]) -> ConfigObject | None:
    """Return the struct; None if a required field was broken."""
    try:
        return msgspec.convert({"spec": spec}, struct)
    except msgspec.ValidationError:
        return None


def _last_valid(revision: ConfigObject | None, metadata: ObjectMeta) -> ConfigObject | None:
    """Return the last valid revision of the same object (not of a deleted one with that name), with its current labels.

    It keeps its own annotations, since the current ones may be the broken part.
    """
    if revision is None:
        return None
    was_recreated = revision.metadata.uid and metadata.uid and revision.metadata.uid != metadata.uid
    if was_recreated:
        return None
    with_old_annotations = msgspec.structs.replace(metadata, annotations=revision.metadata.annotations)
    return msgspec.structs.replace(revision, metadata=with_old_annotations)


def _config(
    candidates: Mapping[str, list[_Candidate]],
    pool_labels: Mapping[str, Labels],
    namespaces: Mapping[str, Labels],
    context: ValidationContext,
    collector: _Collector,
) -> tuple[Config, Mapping[ObjectRef, ConfigObject]]:
    """Combine the best revisions into a Config; also return which revision of each object is in effect."""
    active: dict[ObjectRef, ConfigObject] = {}

    def admit[M](kind: str, validator: Validator[Any], as_model: Callable[[Any], M]) -> tuple[M, ...]:
        return tuple(_admit(candidates[kind], validator, as_model, active, collector))

    # Each kind comes after those that it refers to.
    profile_validator = ProfileValidator()
    profiles = {profile.name: profile for profile in admit("BFDProfile", profile_validator, to_model.bfd_profile)}

    community_validator = CommunityValidator()
    admit("Community", community_validator, lambda _: None)
    aliases = community_validator.aliases

    pool_validator = PoolValidator()
    pools = admit("IPAddressPool", pool_validator, lambda revision: to_model.pool(revision, namespaces))
    broken_pools = [candidate.ref.name for candidate in candidates["IPAddressPool"] if candidate.ref not in active]

    l2_validator = L2Validator(context, pools)
    l2 = admit("L2Advertisement", l2_validator, lambda revision: to_model.l2_advertisement(revision, pool_labels))

    peer_validator = PeerValidator(context, profile_validator.profiles)
    peers = admit("BGPPeer", peer_validator, lambda revision: to_model.peer(revision, profiles))

    bgp_validator = AdvertisementValidator(context, pool_labels, pool_validator.pools, aliases)
    bgp = admit("BGPAdvertisement", bgp_validator, lambda revision: to_model.bgp_advertisement(revision, pool_labels, aliases))

    config = Config(
        pools=MappingProxyType({pool.name: pool for pool in pools}),
        l2_advertisements=l2,
        broken_pools=frozenset(PoolName(name) for name in broken_pools),
        peers=peers,
        bgp_advertisements=bgp,
        bfd_profiles=MappingProxyType(profiles),
        communities=MappingProxyType(dict(aliases)),
    )
    return config, active


def _admit[M](
    candidates: list[_Candidate],
    validator: Validator[Any],
    as_model: Callable[[Any], M],
    active: dict[ObjectRef, ConfigObject],
    collector: _Collector,
) -> list[M]:
    """Activate the best revision of each object that the validator accepts; return their models, sorted by name."""
    models: dict[ObjectRef, M] = {}
    for candidate in sorted(candidates, key=lambda candidate: candidate.precedence):
        for revision in candidate.revisions:
            with collector.isolate(candidate.ref):
                conflicts = list(validator.findings(candidate.ref, revision))
                if revision is candidate.current:
                    collector.add(candidate.ref, conflicts)
                unchanged = candidate.last is not None and revision.spec == candidate.last.spec
                if not any(_invalidates(finding, unchanged=unchanged) for finding in conflicts):
                    models[candidate.ref] = as_model(revision)
                    active[candidate.ref] = revision
                    validator.accept(candidate.ref, revision)
            if candidate.ref in active:
                break
    by_name = sorted(models, key=lambda ref: ref.name)
    return [models[ref] for ref in by_name]


def _invalidates(finding: Finding, *, unchanged: bool) -> bool:
    """Return whether a finding keeps a revision out of effect. A change to another object never does that."""
    caused_by_other_object = unchanged and finding.code in DEPENDENCY_CODES
    return finding.severity is Severity.ERROR and not caused_by_other_object


def _labels_of_pools(candidates: Mapping[str, list[_Candidate]]) -> dict[str, Labels]:
    """Return the labels of every pool by name, broken ones included."""
    return {candidate.ref.name: candidate.metadata.labels or {} for candidate in candidates["IPAddressPool"]}


def _fallback_warning(candidate: _Candidate, active: Mapping[ObjectRef, ConfigObject]) -> Problem:
    """Return the warning that says what is used instead of an invalid revision."""
    if candidate.ref in active:
        message = "this version is not in effect; the last valid version is used instead"
    elif candidate.ref.kind == "IPAddressPool":
        message = "no valid version is known; Services keep their IPs from this pool, but no new ones are allocated"
    else:
        message = "no valid version is known; the object is ignored"
    return Problem(candidate.ref, "", "not-in-force", message, "correct the object", severity=Severity.WARNING)


def _resolved(revision: ConfigObject, aliases: Mapping[str, Community]) -> ConfigObject:
    """Return the revision to remember, with community aliases resolved, because they may be deleted later."""
    if not isinstance(revision, BGPAdvertisement) or aliases.keys().isdisjoint(revision.spec.communities):
        return revision
    numbers = [str(aliases.get(text, text)) for text in revision.spec.communities]
    distinct_numbers = tuple(dict.fromkeys(numbers))
    spec = msgspec.structs.replace(revision.spec, communities=distinct_numbers)
    return msgspec.structs.replace(revision, spec=spec)
