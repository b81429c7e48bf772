"""Lists the prerequisites and behaviour changes of replacing MetalLB with metallb-py.

Speakers of both run during the migration, which has two risks. MetalLB ignores all new configuration while one object is
invalid, whereas metallb-py ignores only that object, so an IP may go unannounced. And speakers that interpret an advertisement
differently may both announce an IP, or draw all traffic to one node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import product
from typing import Any, Final

from cli.documents import NO_OBJECT_REF, Document, placeholders
from cli.documents.trees import at, is_well_formed, objects_at, reference
from cli.gitops import limits, values
from cli.gitops.releases import Release, Tool, namespaces
from cli.gitops.repository import UNREAD, is_configuration
from cli.gitops.units import Unit, compile_units
from cli.migrate import differences, frr, helm, legacy_metallb, manifests
from cli.migrate.affected import Installation
from cli.migrate.installed import Component, Version, components
from cli.migrate.rejections import find_rejections
from cli.migrate.steps import GUIDE, Section, Step, step
from cli.options import DEFAULT_NAMESPACE
from config import node_addresses
from config.compile import Compiled
from config.cross_validation import ReferencePolicy, ValidationContext
from config.kinds.l2_advertisement import L2Advertisement
from config.model import NodeName, ObjectRef
from config.problem import Problem, Severity
from config.rules import HOST_BITS

Object = Mapping[str, Any]
PATTERN: Final = frozenset("*?[")
TOLERATED_TAINTS: Final = frozenset({"node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"})


@dataclass(frozen=True, slots=True)
class Stated:
    """What the user says on the command line. `namespace` is for Helm releases that name none."""

    namespace: str = DEFAULT_NAMESPACE
    version: Version | None = None
    bgp_mode: str = ""
    accepted: frozenset[str] = frozenset()


NOTHING_STATED: Final = Stated()


@dataclass(frozen=True, slots=True)
class Plan:
    """The steps in order, the speakers that were compared, the Helm releases to upgrade, and the values to turn on for that."""

    steps: list[Step]
    speakers: list[Component]
    releases: list[Release]
    switches: list[str]
    with_frr_k8s: list[tuple[Component, Release | None]]
    """The speakers whose BGP sessions frr-k8s holds, each with its release."""

    def frr_k8s_speakers(self, release: Release) -> Component | None:
        """Return the speakers of a release, if frr-k8s holds their BGP sessions."""
        return next((speakers for speakers, theirs in self.with_frr_k8s if theirs is release), None)


def plan(documents: Sequence[Document], *, everything: bool, stated: Stated = NOTHING_STATED) -> Plan | None:
    """Return the plan; None if nothing concerns MetalLB. With `everything`, what is not among the documents does not exist."""
    releases = helm.releases(documents)
    pending = [release for release in releases if not release.migrated and release.tool is not Tool.UNKNOWN]
    documents = [document for document in documents if is_well_formed(document.value)]
    objects = [document.value for document in documents]
    units = list(compile_units(documents, ReferencePolicy.CHECK if everything else ReferencePolicy.WARN))
    compared = list(_speakers(objects, releases, pending, stated))

    found = list(_deployment_steps(objects, releases, stated.namespace, by_helm=bool(pending)))
    for unit in units:
        found += _configuration_steps(objects, unit)
    losses: list[Step] = []
    for speakers, release in compared:
        found += _comparison_steps(objects, units, speakers, release)
        losses += frr.losses(objects, speakers, by_helm=bool(pending))
    found += losses

    is_installed = releases or any(_operator(objects)) or any(components(objects))
    is_configured = any(map(is_configuration, objects))
    concerns_files = found and not everything
    if not (is_installed or is_configured or concerns_files):
        return None
    switches = [helm.CONFIRM] if losses else []
    certain = {entry.name for entry in found if entry.section is Section.PREREQUISITE}
    switches += (row.helm_switch for row in differences.DIFFERENCES if row.helm_switch and row.name in certain)
    steps = list(dict.fromkeys(_accept(found, stated.accepted, pending)))
    steps.sort(key=lambda entry: list(Section).index(entry.section))
    with_frr_k8s = [(speakers, release) for speakers, release in compared if frr.has_frr_k8s_sessions(objects, speakers)]
    return Plan(steps, [speakers for speakers, _ in compared], pending, switches, with_frr_k8s)


def _speakers(
    objects: Sequence[Object], releases: Sequence[Release], pending: Sequence[Release], stated: Stated
) -> Iterator[tuple[Component, Release | None]]:
    """Yield the MetalLB speakers to compare with, each with its Helm release. A repository can describe several clusters."""
    workloads = list(components(objects))
    running = [workload for workload in workloads if workload.name == "speaker" and not workload.ours]
    migrated = any(workload.ours for workload in workloads) or any(release.migrated for release in releases)
    found: list[tuple[Component, Release | None]] = []
    if running and pending:
        found += product(running, pending)
    elif running:
        found += ((speakers, None) for speakers in running)
    elif pending:
        found += ((helm.speakers_of(release, stated.version), release) for release in pending)
    elif not migrated:
        found.append((Component(NO_OBJECT_REF, "speaker"), None))
    for speakers, release in found:
        version = stated.version or speakers.version
        bgp_mode = stated.bgp_mode or speakers.bgp_mode
        yield replace(speakers, version=version, bgp_mode=bgp_mode), release


def _deployment_steps(
    objects: Sequence[Object], releases: Sequence[Release], namespace: str, *, by_helm: bool
) -> Iterator[Step]:
    """Yield the steps that follow from how MetalLB is installed."""
    watched = namespaces(releases) or [namespace]
    installed = [component for component in components(objects) if not component.ours]
    yield from _legacy(objects)
    yield from _namespaces(objects, releases, namespace)
    if installed and not by_helm:
        for component in installed:
            yield from manifests.custom_settings(component)
        yield from manifests.quotas(objects, watched)
    if installed or by_helm:
        yield from manifests.excluded_interfaces(objects)
    yield from _operator(objects)
    for release in releases:
        yield from map(_of_problem, values.problems(release))
    yield from _limit_ranges(objects, watched)


def _configuration_steps(objects: Sequence[Object], unit: Unit) -> Iterator[Step]:
    """Yield the steps that hold for every release of MetalLB."""
    for document, problem in unit.locate(unit.compiled.problems):
        if problem.code != HOST_BITS:  # MetalLB reads such a CIDR in the same way.
            yield _of_problem(placeholders.explain(problem, document.value))
    yield from _interfaces(objects, unit.compiled)
    yield from _nodes(objects, unit.compiled)


def _comparison_steps(
    objects: Sequence[Object], units: Sequence[Unit], speakers: Component, release: Release | None
) -> Iterator[Step]:
    """Yield the steps that depend on MetalLB's release and BGP mode."""
    if release:
        yield from helm.prerequisites(release, speakers)
    helm_values = release.values if release else {}
    for unit in units:
        yield from _rejected(objects, unit.compiled, speakers, unit.context)
        yield from differences.steps(Installation(speakers, helm_values, unit.compiled, objects))
    by_helm = release is not None
    yield from frr.bfd_ports(objects, speakers, by_helm=by_helm)
    yield from frr.changes(objects, speakers, by_helm=by_helm)
    yield from frr.leftovers(objects, speakers, by_helm=by_helm)


def _accept(steps: Iterable[Step], accepted: frozenset[str], pending: Sequence[Release]) -> Iterator[Step]:
    """Move the prerequisites that the user has accepted, by name or in the Helm values, to their own section."""
    if pending and all(at(release.values, helm.CONFIRM, default=False) for release in pending):
        accepted = accepted.union(helm.CONFIRMED_STEPS)
    for entry in steps:
        yield replace(entry, section=Section.ACCEPTED) if entry.acceptable and entry.name in accepted else entry


def _of_problem(problem: Problem) -> Step:
    if problem.code in {placeholders.UNRESOLVED, UNREAD}:
        return Step(Section.UNKNOWN, problem)
    if problem.code == values.DROPPED:
        return Step(Section.PREREQUISITE, problem, "extra-resources")
    blocks = problem.severity is Severity.ERROR or problem.code == limits.TOO_SMALL
    return Step(Section.PREREQUISITE if blocks else Section.AFTER, problem)


def _legacy(documents: Iterable[Object]) -> Iterator[Step]:
    for one in documents:
        if one.get("kind") == "AddressPool" or (one.get("kind") == "ConfigMap" and legacy_metallb.settings(one)):
            text = "metallb-py does not read this legacy format, so Services that depend on it would lose their IPs"
            yield step(Section.PREREQUISITE, reference(one), "", text, "replace it with the output of lbctl migrate convert")


def _operator(documents: Iterable[Object]) -> Iterator[Step]:
    """Yield the signs of MetalLB's operator: its resource and what that owns, its Subscription, and its Deployments."""
    for document in documents:
        ref = reference(document)
        kinds = {ref.kind, *(at(owner, "kind", "") for owner in objects_at(document, "metadata.ownerReferences"))}
        name = {"Subscription": at(document, "spec.name", ""), "Deployment": ref.name}.get(ref.kind, "")
        if "MetalLB" in kinds or name.startswith("metallb-operator"):
            text = "belongs to MetalLB's operator, which would put MetalLB's speaker and controller back"
            remedy = f"remove the operator first, but keep the CRDs and MetalLB's Pods: {GUIDE}#the-metallb-operator"
            yield step(Section.PREREQUISITE, ref, "", text, remedy)


def _namespaces(documents: Iterable[Object], releases: Sequence[Release], default: str) -> Iterator[Step]:
    """Yield the resources that the new daemons would not see."""
    watched = namespaces(releases) or [default if releases else DEFAULT_NAMESPACE]
    for ref in map(reference, filter(is_configuration, documents)):
        if ref.namespace not in {"", *watched}:
            text = f"{'the Helm release' if releases else 'manifests/'} reads only namespace {', '.join(watched)}"
            text += ", so this resource would be ignored"
            section = Section.UNKNOWN if placeholders.describe(ref.namespace) else Section.PREREQUISITE
            remedy = f"install metallb-py in {ref.namespace}, or move the resource"
            if releases and not namespaces(releases):
                remedy = f"pass --namespace {ref.namespace} if the release is installed there"
            yield step(section, ref, "metadata.namespace", text, remedy, name="namespace")


def _rejected(
    documents: Iterable[Object], compiled: Compiled, speakers: Component, context: ValidationContext
) -> Iterator[Step]:
    """Yield the objects that MetalLB rejects, according to its ConfigurationStates or else to its known rules."""
    states = [one for one in documents if one.get("kind") == "ConfigurationState"]
    for state in states:
        if at(state, "status.result", "") == "Invalid":
            text = f"MetalLB rejects the configuration and runs with a stale one: {at(state, 'status.errorSummary', '')}"
            yield step(
                Section.PREREQUISITE, reference(state), "status", text, "fix it first: metallb-py would apply the valid part"
            )
    if speakers.bgp_mode and not states:
        for ref, path, text in find_rejections(compiled, speakers.bgp_mode, context):
            yield step(
                Section.PREREQUISITE,
                ref,
                path,
                f"{text}, and ignores all configuration changes",
                "remove it until all nodes are migrated",
            )


def _limit_ranges(documents: Iterable[Object], watched: Sequence[str]) -> Iterator[Step]:
    """Yield the limits that Kubernetes would give to containers without their own. `default` defaults to `max`."""
    for one in documents:
        ref = reference(one)
        for index, entry in enumerate(objects_at(one, "spec.limits") if ref.kind == "LimitRange" else ()):
            for name in ("default", "max") if ref.namespace in watched and entry.get("type") == "Container" else ():
                found = at(entry, name, dict[str, Any]())
                for finding in limits.too_small(found, limits.REQUESTED["speaker"], f"spec.limits[{index}].{name}"):
                    yield Step(Section.PREREQUISITE, Problem.of(ref, finding), "limit-range")


def _interfaces(documents: Iterable[Object], compiled: Compiled) -> Iterator[Step]:
    failed = [one for one in documents if one.get("kind") == "Event" and one.get("reason") == "announceFailed"]
    for event in failed:
        ref = ObjectRef("Service", *(at(event, f"involvedObject.{name}", "") for name in ("namespace", "name")))
        text = f"MetalLB cannot announce it: {at(event, 'message', '')}"
        yield step(
            Section.PREREQUISITE, ref, "", text, "list existing interfaces in its L2Advertisement", name="announce-failed"
        )
    for ref, one in compiled.valid.items():
        if not isinstance(one, L2Advertisement) or not one.spec.interfaces:
            continue
        named = ", ".join(one.spec.interfaces)
        if any(PATTERN & set(interface) for interface in one.spec.interfaces):
            text = f"{named}: MetalLB does not support patterns, and announces nothing on these interfaces"
            yield step(Section.DURING, ref, "spec.interfaces", text, "use exact names until all nodes are migrated")
        text = f"announces on {named} only; while MetalLB speakers run, an IP can go to a node without such an interface"
        yield step(Section.DURING, ref, "spec.interfaces", text, "check each selected node: ip -brief link")


def _nodes(documents: Iterable[Object], compiled: Compiled) -> Iterator[Step]:
    addresses = {}
    for document in documents:
        if document.get("kind") == "Node":
            ref = reference(document)
            entries = [(at(one, "type", ""), at(one, "address", "")) for one in objects_at(document, "status.addresses")]
            addresses[NodeName(ref.name)] = node_addresses.read(entries)
            taints = {
                at(one, "key", "") for one in objects_at(document, "spec.taints") if one.get("effect") != "PreferNoSchedule"
            }
            if untolerated := sorted(taints - TOLERATED_TAINTS):
                text = f"has the taint {', '.join(untolerated)}; metallb-py's speakers run there too, and may announce"
                remedy = f"lbctl maintenance start {ref.name}, if it must not announce"
                yield step(Section.AFTER, ref, "spec.taints", text, remedy)
    own = node_addresses.owners(addresses.items())
    for pool in compiled.config.pools.values():
        for address, node in own.items():
            if any(address in one for one in pool.ranges):
                text = f"contains {address}, an IP of node {node}, which is no longer assigned to Services"
                yield step(Section.AFTER, ObjectRef("IPAddressPool", "", pool.name), "spec.addresses", text, "remove it")
