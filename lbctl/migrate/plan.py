"""Lists the prerequisites and behaviour changes of replacing MetalLB with metallb-py.

Speakers of both run during the migration, which has two risks. MetalLB ignores all new configuration while one object is
invalid, whereas metallb-py ignores only that object, so an IP may go unannounced. And speakers that interpret an advertisement
differently may both announce an IP, or draw all traffic to one node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import product
from typing import Any, Final

from config import node_addresses
from config.compile import Compiled
from config.cross_validation import ReferencePolicy, ValidationContext
from config.kinds.l2_advertisement import L2Advertisement
from config.model import NodeName, ObjectRef
from config.problem import Problem, Severity
from config.rules import HOST_BITS
from lbctl import platforms
from lbctl.documents import NO_OBJECT_REF, Document, placeholders
from lbctl.documents.trees import Object, at, is_well_formed, objects_at, reference
from lbctl.gitops import limits, values
from lbctl.gitops.releases import Release, Tool, namespaces
from lbctl.gitops.repository import UNREAD, is_configuration
from lbctl.gitops.units import Unit, compile_units
from lbctl.migrate import differences, frr, helm, legacy_metallb, manager, manifests, progress
from lbctl.migrate.affected import Installation
from lbctl.migrate.installed import SPEAKERS_TAINTS, Component, Version, components
from lbctl.migrate.progress import Progress
from lbctl.migrate.rejections import find_rejections
from lbctl.migrate.steps import GUIDE, Section, Step, step
from lbctl.options import DEFAULT_NAMESPACE
from lbctl.output.shell import pasteable
from lbctl.platforms import Platform

REGISTRY_STEP: Final = "registry"
PATTERN: Final = frozenset("*?[")


@dataclass(frozen=True, slots=True)
class Stated:
    """What the user says on the command line. `namespace` is for Helm releases that name none."""

    namespace: str = DEFAULT_NAMESPACE
    version: Version | None = None
    bgp_mode: str = ""
    accepted: frozenset[str] = frozenset()
    repository: str = ""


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
    nodes: Sequence[Object] = ()
    platform: Platform = field(default_factory=Platform)
    applied: Object | None = None
    """MetalLB's DaemonSet, if it runs in the cluster without a Helm release, where manifests/ would replace it."""
    progress: Progress | None = None

    def frr_k8s_speakers(self, release: Release) -> Component | None:
        """Return the speakers of a release, if frr-k8s holds their BGP sessions."""
        return next((speakers for speakers, theirs in self.with_frr_k8s if theirs is release), None)


def plan(documents: Sequence[Document], *, everything: bool, stated: Stated = NOTHING_STATED) -> Plan | None:
    """Return the plan; None if nothing concerns MetalLB. `everything` says that the documents are all that a cluster has."""
    releases = helm.releases(documents)
    of_known_tools = [release for release in releases if release.tool is not Tool.UNKNOWN]
    pending = [release for release in of_known_tools if not release.migrated]
    documents = [document for document in documents if is_well_formed(document.value)]
    objects = [document.value for document in documents]
    references = ReferencePolicy.CHECK if everything else ReferencePolicy.WARN
    units = list(compile_units(documents, references))
    compared = list(_speakers(objects, releases, pending, stated))

    steps = list(_deployment_steps(objects, releases, stated.namespace, by_helm=bool(pending)))
    for unit in units:
        steps += _configuration_steps(objects, unit)
    losses: list[Step] = []
    for speakers, release in compared:
        steps += _comparison_steps(objects, units, speakers, release)
        losses += frr.losses(objects, speakers, by_helm=bool(pending))
    steps += losses
    nodes = [document for document in objects if document.get("kind") == "Node"]
    platform = platforms.judge(nodes, _pod_names(objects))
    begun = None
    running = None
    if everything:  # In files, no object has Helm's annotations, or shows who has applied it.
        begun = progress.find(objects, has_metallbs_revision=bool(helm.last_of_metallb(documents)))
        running = next(filter(_is_metallbs_speaker, objects), None)
        for release in pending:
            steps += helm.leftover_secret(objects, release)
            for component in components(objects):
                steps += helm.lost_tolerations(component, release)
        steps += manager.outdated_helm_charts(releases)
    if running:
        steps += _delivery_steps(running, objects, pending, platform, stated)
    if begun:
        steps += begun.steps()

    is_installed = releases or any(_operator(objects)) or any(components(objects))
    is_configured = any(map(is_configuration, objects))
    concerns_files = steps and not everything
    if not (is_installed or is_configured or concerns_files):
        return None
    chart_asks = any(release and helm.needs_confirmation(release, speakers) for speakers, release in compared)
    switches = [helm.CONFIRM] if losses or chart_asks else []
    certain = {entry.name for entry in steps if entry.section is Section.PREREQUISITE}
    switchable = [row for row in differences.DIFFERENCES if row.helm_switch]
    switches += (row.helm_switch for row in switchable if row.name in certain)
    steps = list(dict.fromkeys(_accept(steps, stated.accepted, pending)))
    section_order = list(Section)
    steps.sort(key=lambda entry: section_order.index(entry.section))
    with_frr_k8s = [(speakers, release) for speakers, release in compared if frr.has_frr_k8s_sessions(objects, speakers)]
    has_our_names = reference(running) == ObjectRef("DaemonSet", DEFAULT_NAMESPACE, "speaker")
    applied = running if has_our_names and not pending else None
    return Plan(steps, [speakers for speakers, _ in compared], pending, switches, with_frr_k8s, nodes, platform, applied, begun)


def _is_metallbs_speaker(document: Object) -> bool:
    return any(component.name == "speaker" and not component.ours for component in components([document]))


def _pod_names(objects: Sequence[Object]) -> list[str] | None:
    """Return each Pod's name; None without the marker PodList, which shows that all Pods were listed."""
    if {"kind": "PodList"} not in objects:
        return None
    return [reference(pod).name for pod in objects if pod.get("kind") == "Pod"]


def _delivery_steps(
    speakers: Object, objects: Sequence[Object], pending: Sequence[Release], platform: Platform, stated: Stated
) -> Iterator[Step]:
    """Yield what would undo the plan's commands, or keep the image from the nodes."""
    if all(release.tool is Tool.HELM for release in pending):
        yield from manager.steps(speakers, objects, platform, by_helm=bool(pending))
    has_registry = stated.repository or any(at(release.values, "image.repository", "") for release in pending)
    if platform.distribution.needs_registry and not has_registry:
        text = f"on {platform.distribution}, the nodes can get the new image only from a registry"
        remedy = "run `make deploy IMAGE_ONLY=1 REGISTRY=HOST`, and pass --image-repository HOST/metallb-py"
        yield step(Section.PREREQUISITE, reference(speakers), "", text, remedy, name=REGISTRY_STEP)


def _speakers(
    objects: Sequence[Object], releases: Sequence[Release], pending: Sequence[Release], stated: Stated
) -> Iterator[tuple[Component, Release | None]]:
    """Yield the MetalLB speakers to compare with, each with its Helm release. A repository can describe several clusters."""
    workloads = list(components(objects))
    theirs = [workload for workload in workloads if not workload.ours]
    running = [workload for workload in theirs if workload.name == "speaker"]
    runs_ours = any(workload.ours for workload in workloads)
    uses_our_chart = any(release.migrated for release in releases)
    migrated = runs_ours or uses_our_chart
    pairs: list[tuple[Component, Release | None]] = []
    if running and pending:
        pairs += product(running, pending)
    elif running:
        pairs += ((speakers, None) for speakers in running)
    elif pending:
        pairs += ((helm.speakers_of(release, stated.version), release) for release in pending)
    elif not migrated:
        pairs.append((Component(NO_OBJECT_REF, "speaker"), None))
    for speakers, release in pairs:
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
    for node in objects:
        if node.get("kind") == "Node" and not by_helm:  # The chart keeps MetalLB's tolerations.
            yield from _taints(node)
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
    yield from frr.leftovers(speakers, by_helm=by_helm)


def _accept(steps: Iterable[Step], accepted: frozenset[str], pending: Sequence[Release]) -> Iterator[Step]:
    """Move the prerequisites that the user has accepted, by name or in the Helm values, to their own section."""
    all_confirm = all(at(release.values, helm.CONFIRM, default=False) for release in pending)
    if pending and all_confirm:
        accepted = accepted.union(helm.CONFIRMED_STEPS)
    for entry in steps:
        if entry.acceptable and entry.name in accepted:
            yield replace(entry, section=Section.ACCEPTED)
        else:
            yield entry


def _of_problem(problem: Problem) -> Step:
    if problem.code in {placeholders.UNRESOLVED, UNREAD}:
        return Step(Section.UNKNOWN, problem)
    if problem.code == values.DROPPED:
        return Step(Section.PREREQUISITE, problem, "extra-resources")
    blocks = problem.severity is Severity.ERROR or problem.code == limits.TOO_SMALL
    return Step(Section.PREREQUISITE if blocks else Section.AFTER, problem)


def _legacy(documents: Iterable[Object]) -> Iterator[Step]:
    for document in documents:
        kind = document.get("kind")
        is_legacy_config_map = kind == "ConfigMap" and legacy_metallb.settings(document) is not None
        if kind == "AddressPool" or is_legacy_config_map:
            text = "metallb-py does not read this legacy format, so Services that depend on it would lose their IPs"
            remedy = "replace it with the output of lbctl migrate convert"
            yield step(Section.PREREQUISITE, reference(document), "", text, remedy)


def _operator(documents: Iterable[Object]) -> Iterator[Step]:
    """Yield the signs of MetalLB's operator: its resource and what that owns, its Subscription, and its Deployments."""
    for document in documents:
        ref = reference(document)
        owner_kinds = {at(owner, "kind", "") for owner in objects_at(document, "metadata.ownerReferences")}
        name = ""
        if ref.kind == "Subscription":
            name = at(document, "spec.name", "")
        elif ref.kind == "Deployment":
            name = ref.name
        if ref.kind == "MetalLB" or "MetalLB" in owner_kinds or name.startswith("metallb-operator"):
            text = "belongs to MetalLB's operator, which would put MetalLB's speaker and controller back"
            remedy = f"remove the operator first, but keep the CRDs and MetalLB's Pods: {GUIDE}#the-metallb-operator"
            yield step(Section.PREREQUISITE, ref, "", text, remedy)


def _namespaces(documents: Iterable[Object], releases: Sequence[Release], default: str) -> Iterator[Step]:
    """Yield the resources that the new daemons would not see."""
    declared = namespaces(releases)
    assumed = default if releases else DEFAULT_NAMESPACE
    watched = declared or [assumed]
    installer = "the Helm release" if releases else "manifests/"
    text = f"{installer} reads only namespace {', '.join(watched)}, so this resource would be ignored"
    for document in documents:
        ref = reference(document)
        if not is_configuration(document) or ref.namespace in {"", *watched}:
            continue
        section = Section.UNKNOWN if placeholders.describe(ref.namespace) else Section.PREREQUISITE
        remedy = f"install metallb-py in {ref.namespace}, or move the resource"
        if releases and not declared:
            remedy = f"pass --namespace {ref.namespace} if the release is installed there"
        yield step(section, ref, "metadata.namespace", text, remedy, name="namespace")


def _rejected(
    documents: Iterable[Object], compiled: Compiled, speakers: Component, context: ValidationContext
) -> Iterator[Step]:
    """Yield the objects that MetalLB rejects, according to its ConfigurationStates or else to its known rules."""
    states = [document for document in documents if document.get("kind") == "ConfigurationState"]
    for state in states:
        if at(state, "status.result", "") == "Invalid":
            text = f"MetalLB rejects the configuration and runs with a stale one: {at(state, 'status.errorSummary', '')}"
            remedy = "fix it first: metallb-py would apply the valid part"
            yield step(Section.PREREQUISITE, reference(state), "status", text, remedy)
    if speakers.bgp_mode and not states:
        for ref, path, rejection in find_rejections(compiled, speakers.bgp_mode, context):
            text = f"{rejection}, and ignores all configuration changes"
            yield step(Section.PREREQUISITE, ref, path, text, "remove it until all nodes are migrated")


def _limit_ranges(documents: Iterable[Object], watched: Sequence[str]) -> Iterator[Step]:
    """Yield the limits that Kubernetes would give to containers without their own. `default` defaults to `max`."""
    for document in documents:
        ref = reference(document)
        if ref.kind != "LimitRange" or ref.namespace not in watched:
            continue
        for index, entry in enumerate(objects_at(document, "spec.limits")):
            if entry.get("type") != "Container":
                continue
            for name in ("default", "max"):
                amounts = at(entry, name, dict[str, Any]())
                for finding in limits.too_small(amounts, limits.REQUESTED["speaker"], f"spec.limits[{index}].{name}"):
                    yield Step(Section.PREREQUISITE, Problem.of(ref, finding), "limit-range")


def _interfaces(documents: Iterable[Object], compiled: Compiled) -> Iterator[Step]:
    events = [document for document in documents if document.get("kind") == "Event"]
    failures = [event for event in events if event.get("reason") == "announceFailed"]
    for event in failures:
        ref = ObjectRef("Service", at(event, "involvedObject.namespace", ""), at(event, "involvedObject.name", ""))
        text = f"MetalLB cannot announce it: {at(event, 'message', '')}"
        remedy = "list existing interfaces in its L2Advertisement"
        yield step(Section.PREREQUISITE, ref, "", text, remedy, name="announce-failed")
    for ref, resource in compiled.valid.items():
        if not isinstance(resource, L2Advertisement) or not resource.spec.interfaces:
            continue
        named = ", ".join(resource.spec.interfaces)
        if any(PATTERN & set(interface) for interface in resource.spec.interfaces):
            text = f"{named}: MetalLB does not support patterns, and announces nothing on these interfaces"
            yield step(Section.DURING, ref, "spec.interfaces", text, "use exact names until all nodes are migrated")
        text = f"announces on {named} only; while MetalLB speakers run, an IP can go to a node without such an interface"
        yield step(Section.DURING, ref, "spec.interfaces", text, "check each selected node: ip -brief link")


def _nodes(documents: Iterable[Object], compiled: Compiled) -> Iterator[Step]:
    addresses = {}
    for document in documents:
        if document.get("kind") == "Node":
            ref = reference(document)
            listed = objects_at(document, "status.addresses")
            entries = [(at(entry, "type", ""), at(entry, "address", "")) for entry in listed]
            addresses[NodeName(ref.name)] = node_addresses.read(entries)
    node_by_address = node_addresses.owners(addresses.items())
    for pool in compiled.config.pools.values():
        for address, node in node_by_address.items():
            if address in pool:
                text = f"contains {address}, an IP of node {node}, which is no longer assigned to Services"
                yield step(Section.AFTER, ObjectRef("IPAddressPool", "", pool.name), "spec.addresses", text, "remove it")


def _taints(node: Object) -> Iterator[Step]:
    """Yield the taints that keep MetalLB's speaker off a node, but not ours."""
    taints = objects_at(node, "spec.taints")
    repelling = {at(taint, "key", "") for taint in taints if taint.get("effect") != "PreferNoSchedule"}
    if untolerated := sorted(repelling - SPEAKERS_TAINTS):
        ref = reference(node)
        text = f"has the taint {', '.join(untolerated)}; metallb-py's speakers run there too, and may announce"
        remedy = f"{pasteable('lbctl maintenance start {}', ref.name)}, if it must not announce"
        yield step(Section.AFTER, ref, "spec.taints", text, remedy)
