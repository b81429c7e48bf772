"""The part of a migration plan that concerns a Helm release: its prerequisites, and the upgrade command or Git change."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from config.model import ObjectRef
from lbctl import platforms
from lbctl.documents import Document
from lbctl.documents.trees import at, metadata_map, objects_at, reference
from lbctl.gitops.releases import OUR_CHART, Release, Tool, find, stored_in
from lbctl.migrate import manager, target
from lbctl.migrate.block import Block, image_command
from lbctl.migrate.frr import has_frr_k8s_sessions
from lbctl.migrate.frr_k8s import Handover
from lbctl.migrate.installed import FRR, FRR_K8S, NATIVE, SPEAKERS_TAINTS, Component, Version, components, parse_version
from lbctl.migrate.steps import GUIDE, Section, Step, step
from lbctl.output.advice import words_for
from lbctl.output.shell import as_operand, pasteable, shell_text
from lbctl.platforms import Platform

CHART: Final = f"charts/{OUR_CHART}"
INSTALL_GUIDE: Final = "docs/how-to/helm.md"
CONFIRM: Final = "migration.confirm"
CONFIRMED_STEPS: Final = ("frr-configuration", "bgp-outage", "pruning")
"""The prerequisites that count as accepted if the Helm value CONFIRM is true, as they do in the chart."""
RELEASE_NAME: Final = "meta.helm.sh/release-name"
FLUX_NAMESPACE: Final = "helm.toolkit.fluxcd.io/namespace"
WEBHOOK_SECRET: Final = "metallb-webhook-cert"  # noqa: S105 - Only its name.
WEBHOOK_SECRET_SINCE: Final = (0, 14, 4)
"""The first version of MetalLB's chart with a Secret of that name."""
FORCE_CONFLICTS: Final = shell_text("$(helm version --short | grep -q '^v3' || echo --server-side=true --force-conflicts)")
"""Lets Helm 4 overwrite fields of other managers, such as a caBundle, as Helm 3 does without knowing these flags."""
FRR_BY_DEFAULT: Final = (0, 13, 10)
FRR_K8S_BY_DEFAULT: Final = (0, 16, 0)
"""The versions in which MetalLB's chart changed its default BGP mode."""


def releases(documents: Sequence[Document]) -> list[Release]:
    """Return the releases among the documents, or else the one that the labels of the speakers reveal."""
    declared = find(documents)
    if any(release.revision for release in declared):  # Helm's Secret and a HelmChart then describe the same release.
        declared = [_with_helm_chart(release, documents) for release in declared if release.tool is not Tool.K3S]
    if any(release.tool is not Tool.UNKNOWN for release in declared):
        return declared
    revealed = [release for document in documents for release in _from_labels(document)]
    return declared + revealed


def _with_helm_chart(release: Release, documents: Sequence[Document]) -> Release:
    helm_chart = manager.helm_chart_of(release, [document.value for document in documents])
    return release if helm_chart is None else replace(release, tool=Tool.K3S, source=Document("", helm_chart))


def last_of_metallb(documents: Sequence[Document]) -> Release | None:
    """Return the newest revision with MetalLB's chart that Helm has applied in full."""
    secrets = [document for document in documents if reference(document.value).kind == "Secret"]
    revisions = [release for secret in secrets for release in stored_in(secret, ("deployed", "superseded"))]
    theirs = [release for release in revisions if not release.migrated]
    return max(theirs, key=lambda release: release.revision, default=None)


def _from_labels(document: Document) -> Iterator[Release]:
    """Yield the release of MetalLB's speaker DaemonSet, if its labels say that a chart rendered it."""
    labels = metadata_map(document.value, "labels")
    annotations = metadata_map(document.value, "annotations")
    if labels.get("app.kubernetes.io/managed-by") != "Helm":
        return
    if FLUX_NAMESPACE in labels:
        tool = Tool.FLUX
    elif RELEASE_NAME in annotations:
        tool = Tool.HELM
    else:
        tool = Tool.TEMPLATE
    name = annotations.get(RELEASE_NAME) or labels.get("app.kubernetes.io/instance", "")
    for component in components([document.value]):
        if component.name == "speaker" and not component.ours:
            yield Release(document, tool, name, component.ref.namespace, "metallb", unread=[f"the values of release {name}"])


def speakers_of(release: Release, stated: Version | None) -> Component:
    """Return the speakers that MetalLB's chart renders from a release's values. `stated` is the version that the user gave."""
    values = release.values
    chart_version = parse_version(release.version) or stated
    version = parse_version(at(values, "speaker.image.tag", "")) or chart_version
    defaults_of = chart_version or version or FRR_K8S_BY_DEFAULT  # An unknown chart counts as the latest.
    mode = NATIVE
    environment = {}
    if at(values, "frrk8s.external", default=False):
        mode = FRR_K8S
        environment = {"FRRK8S_NAMESPACE": at(values, "frrk8s.namespace", "frr-k8s-system")}
    elif at(values, "speaker.frr.enabled", FRR_BY_DEFAULT <= defaults_of < FRR_K8S_BY_DEFAULT):
        mode = FRR
    elif at(values, "frrk8s.enabled", defaults_of >= FRR_K8S_BY_DEFAULT):
        mode = FRR_K8S
    ref = ObjectRef("Helm release", release.namespace, release.name or "metallb")
    return Component(ref, "speaker", version=version, bgp_mode=mode, environment=environment)


def prerequisites(release: Release, speakers: Component) -> Iterator[Step]:
    """Yield what the deployment tool needs, so that changing the chart deletes nothing."""
    ref = reference(release.source.value)
    if "bitnami" in release.chart:
        text = "uses Bitnami's chart, whose values and object names differ; only MetalLB's own chart has an upgrade path"
        remedy = "compare the output of helm template for both charts before you upgrade"
        yield step(Section.PREREQUISITE, ref, "", text, remedy, name="bitnami")
    strategy = "spec.upgrade.chartNameChangeStrategy"
    updates_in_place = at(release.source.value, strategy, "") == "InPlaceUpdate"
    if release.tool is Tool.FLUX and not release.subchart and not updates_in_place:
        text = "Flux uninstalls a release when its chart's name changes, which deletes the CRDs and all pools"
        remedy = f"set it to InPlaceUpdate in the HelmRelease; for older Flux see {GUIDE}#flux"
        yield step(Section.PREREQUISITE, ref, strategy, text, remedy, name="flux-chart-name")
    if needs_confirmation(release, speakers) and release.tool is not Tool.ARGO_CD:  # Argo CD prunes no CRD.
        text = "pruning deletes the CRDs of a bundled frr-k8s, and with them every FRRConfiguration"
        remedy = "exempt them from pruning, unless your tool is Argo CD, then set migration.confirm: true"
        yield step(Section.PREREQUISITE, ref, "", text, remedy, name="pruning")


def needs_confirmation(release: Release, speakers: Component) -> bool:
    """Return whether the chart demands CONFIRM because it cannot see what frr-k8s is used for."""
    return _renders_offline(release) and speakers.bgp_mode == FRR_K8S


def lost_tolerations(component: Component, release: Release) -> Iterator[Step]:
    """Yield a prerequisite if tolerations were patched into a workload. Our chart replaces the whole list."""
    path = f"{component.name}.tolerations"
    kept = {at(entry, "key", "") for entry in objects_at(release.values, path)}
    if component.name == "speaker":
        kept |= SPEAKERS_TAINTS
    lost = sorted({at(entry, "key", "") for entry in component.tolerations} - kept)
    if lost and not component.ours and not release.unread:
        text = f"the upgrade drops its toleration of {', '.join(key or 'all taints' for key in lost)}"
        remedy = f"first add it to the release's value {_key(release, path)}"
        yield step(Section.PREREQUISITE, component.ref, "spec.template.spec.tolerations", text, remedy, name="tolerations")


def leftover_secret(objects: Sequence[Mapping[str, Any]], release: Release) -> Iterator[Step]:
    """Yield a prerequisite if a controller of metallb-py has recreated the webhooks' Secret during an earlier rollback."""
    version = parse_version(release.version)
    has_the_secret = version is not None and version >= WEBHOOK_SECRET_SINCE
    if _renders_offline(release) or has_the_secret:  # Helm checks the owner only of objects that are new to the release.
        return
    for document in objects:
        ref = reference(document)
        is_ours = ref == ObjectRef("Secret", release.namespace, WEBHOOK_SECRET)
        if is_ours and RELEASE_NAME not in metadata_map(document, "annotations"):
            text = "belongs to no Helm release, so Helm would refuse the upgrade"
            remedy = f"if a rollback has left it: {pasteable('kubectl delete secret {} -n {}', ref.name, ref.namespace)}"
            yield step(Section.PREREQUISITE, ref, "", text, remedy)


def _renders_offline(release: Release) -> bool:
    """Return whether the chart cannot look up the running workloads, and needs a value to keep their names."""
    return release.tool in {Tool.ARGO_CD, Tool.KUSTOMIZE, Tool.TEMPLATE}


@dataclass(frozen=True, slots=True)
class Upgrade:
    """How to upgrade a release. `values` are those to add. The commands are empty if another tool runs Helm.

    `steps` and `rollback_steps` are the shell lines around Helm's `command` and `rollback`.
    `image_command` puts the image on the nodes, unless a registry has it.
    """

    name: str
    namespace: str
    tool: Tool
    file: str
    values: dict[str, str | bool]
    notes: list[str]
    command: list[str]
    rollback: list[str]
    steps: Sequence[str] = ()
    rollback_steps: Sequence[str] = ()
    image_command: Sequence[str] = ()

    def block(self) -> Block:
        """Return what the plan prints."""
        where = f" ({self.file})" if self.file else ""
        commands: list[str] = [shell_text("{}", list(self.image_command))] if self.image_command else []
        if not self.rollback:
            commands += (f"# Add the value {key}: {_text(value)}" for key, value in self.values.items())
        heading = f"Upgrade of release {self.namespace}/{self.name}{where}:"
        return Block(heading, self.notes, [*commands, *self.steps], self.rollback_steps)


def upgrade(
    release: Release,
    *,
    namespace: str,
    repository: str,
    switches: Sequence[str],
    connection: Mapping[str, str],
    nodes: Sequence[Mapping[str, Any]] = (),
    platform: Platform | None = None,
) -> Upgrade:
    """Return how to upgrade a release. `switches` are values to turn on, and `connection` lbctl's flags for the cluster."""
    install = target.choose(release.values, platform or platforms.judge(nodes, None))
    wanted: dict[str, str | bool] = {}
    if _renders_offline(release):
        wanted["naming"] = "metallb"
    wanted.update(dict.fromkeys(switches, True))
    if repository:
        wanted["image.repository"] = repository
    if not install.is_default:
        wanted[target.RECOMMENDED] = False

    has_registry = bool(repository or at(release.values, "image.repository", ""))
    notes = [*_notes(release), *install.notes()]
    if install.is_default:
        notes.append(f"For the basic install, set {_key(release, target.RECOMMENDED)} to false.")
    values = {_key(release, key): value for key, value in wanted.items()}
    delivery = [] if has_registry else image_command(nodes, connection)
    release = replace(release, name=release.name or "metallb", namespace=release.namespace or namespace)
    file = release.source.file
    plain = Upgrade(release.name, release.namespace, release.tool, file, values, notes, [], [], image_command=delivery)
    if not _runs_helm(release):
        return plain

    # Without --wait, which fails the release while a node is down.
    command = ["helm", "upgrade", release.name, *_chart_arguments(release), "--reuse-values"]
    for key, value in values.items():
        command += ["--set", f"{key}={_text(value)}"]
    command += ["--namespace", release.namespace, *words_for("helm", connection)]
    force = [FORCE_CONFLICTS] if release.is_server_side else []
    steps = [shell_text("{}", [*command, *force])]
    if release.tool is Tool.K3S:
        steps.insert(0, shell_text("kubectl {}", [*words_for("kubectl", connection), *manager.disown(release)]))
        command = []
    revision = str(release.revision or "REVISION")  # A second rollback without a number would return to metallb-py.
    rollback = ["helm", "rollback", release.name, revision, "--namespace", release.namespace, *words_for("helm", connection)]
    return replace(plain, command=command, rollback=rollback, steps=steps, rollback_steps=[shell_text("{}", rollback + force)])


def way_back(revision: Release, objects: Sequence[Mapping[str, Any]], connection: Mapping[str, str]) -> Sequence[str]:
    """Return the rollback that the plan had for a revision; none for the user's own chart, which may have more pools by now."""
    planned = upgrade(revision, namespace=revision.namespace, repository="", switches=(), connection=connection)
    speakers = speakers_of(revision, None)
    if has_frr_k8s_sessions(objects, speakers):
        planned = node_by_node(planned, speakers, connection)
    return () if revision.subchart else planned.rollback_steps


def _runs_helm(release: Release) -> bool:
    """Return whether the user runs Helm. That includes a deployed k3s release, which the plan detaches from its HelmChart."""
    return release.tool is Tool.HELM or (release.tool is Tool.K3S and bool(release.revision))


def node_by_node(plain: Upgrade, speakers: Component, connection: Mapping[str, str]) -> Upgrade:
    """Return the upgrade with the steps that take over the BGP sessions of these speakers' frr-k8s."""
    flags = words_for("kubectl", connection)
    tool = Tool.HELM if plain.rollback else plain.tool
    handover = Handover(plain.name, plain.namespace, tool, speakers.external_frr_k8s, flags)
    return replace(plain, steps=[*handover.forwards(plain.steps)], rollback_steps=[*handover.backwards(plain.rollback_steps)])


def _key(release: Release, key: str) -> str:
    return f"{release.subchart}.{key}" if release.subchart else key


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _chart_arguments(release: Release) -> list[str]:
    if not release.subchart:
        return [CHART]
    source = Path(release.source.file)
    parent_chart = str(source.parent) if source.name == "Chart.yaml" else "YOUR_CHART"
    return [as_operand(parent_chart), "--dependency-update"]


def _notes(release: Release) -> Iterator[str]:
    if not release.name:
        naming = _key(release, "naming")
        yield f"Name and namespace are assumed: see `helm list -A`. Under Argo CD, add the value {naming}: metallb instead."
    elif not release.namespace:
        yield "The namespace is assumed, because these files do not set it. To change it, pass --namespace."
    if release.subchart:
        yield f"In your Chart.yaml, replace the dependency metallb with name: {OUR_CHART}, alias: {release.subchart}."
        yield "A rollback also reverts your own templates. Do not use it once you have added a pool to them."
    elif not _runs_helm(release):
        yield (
            f"Managed by {release.tool}: publish the chart ({INSTALL_GUIDE}) and point the release at it. "
            "Keep its name and values."
        )
    if release.tool is Tool.K3S and release.revision:
        yield "The annotation stops the Helm controller. Keep it, also after a rollback, and add it to the HelmChart's file."
    elif release.tool is Tool.K3S:
        yield "First set failurePolicy: abort in the HelmChart, or a failed upgrade uninstalls the release, with your pools."
    elif release.tool is Tool.HELM and not release.revision:
        yield "REVISION is the current one in helm history."
