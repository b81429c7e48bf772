"""The part of a migration plan that concerns a Helm release: its prerequisites, and the upgrade command or Git change."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from config.model import ObjectRef
from lbctl import platforms
from lbctl.documents import Document
from lbctl.documents.trees import at, metadata_map, reference
from lbctl.gitops.releases import OUR_CHART, Release, Tool, find, stored_in
from lbctl.migrate import block, manager, target
from lbctl.migrate.frr_k8s import Handover
from lbctl.migrate.installed import FRR, FRR_K8S, NATIVE, Component, Version, components, parse_version
from lbctl.migrate.steps import GUIDE, Section, Step, step
from lbctl.output.advice import words_for
from lbctl.output.shell import as_operand, pasteable, shell_text
from lbctl.platforms import Platform

CHART: Final = f"charts/{OUR_CHART}"
INSTALL_GUIDE: Final = "docs/how-to/helm.md"
CONFIRM: Final = "migration.confirm"
CONFIRMED_STEPS: Final = ("frr-configuration", "bgp-outage", "pruning")
"""The prerequisites that this value accepts, as it does in the chart."""
RELEASE_NAME: Final = "meta.helm.sh/release-name"
FLUX_NAMESPACE: Final = "helm.toolkit.fluxcd.io/namespace"
WEBHOOK_SECRET: Final = "metallb-webhook-cert"  # noqa: S105 - Only its name.
WEBHOOK_SECRET_SINCE: Final = (0, 14, 4)
"""The first version of MetalLB's chart with a Secret of that name."""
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
    if _renders_offline(release) and speakers.bgp_mode == FRR_K8S:
        text = "pruning deletes the CRDs of a bundled frr-k8s, and with them every FRRConfiguration"
        remedy = "in Argo CD annotate them argocd.argoproj.io/sync-options=Prune=false, then set migration.confirm: true"
        yield step(Section.PREREQUISITE, ref, "", text, remedy, name="pruning")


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

    With frr-k8s, the commands alone interrupt BGP. `steps` and `rollback_steps` then have the shell lines to run instead.
    A release of a HelmChart has `steps` in place of its `command`.

    `image_command` puts the image on the nodes, unless a registry has it. `strict_command` and `basic_command` can each replace
    `command`; one that would change nothing is empty.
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
    strict_command: Sequence[str] = ()
    basic_command: Sequence[str] = ()

    def lines(self) -> Iterator[str]:
        """Yield a heading, and lines to paste into a shell."""
        where = f" ({self.file})" if self.file else ""
        yield f"Upgrade of release {self.namespace}/{self.name}{where}:"
        runs_helm = bool(self.command or self.rollback)
        delivery = [shell_text("{}", list(self.image_command))] if self.image_command else []
        if not runs_helm:
            yield from (f"# First copy the image to the nodes, by their SSH names: {line}" for line in delivery)
        yield from (f"# {note}" for note in self.notes)
        if not runs_helm:
            yield from (f"# Add the value {key}: {_text(value)}" for key, value in self.values.items())
            yield f"# See {GUIDE}#helm"
        for case, command in (("In a strict network", self.strict_command), ("For the basic install", self.basic_command)):
            if command:
                yield f"# {case}, replace the helm upgrade below with: {shell_text('{}', list(command))}"
        if runs_helm:
            steps = self.steps or [shell_text("{}", self.command)]
            yield from block.chained([*delivery, *steps])
        else:
            yield from self.steps
        if self.rollback_steps:
            yield "# Rollback: without these steps, BGP can be down on all nodes until frr-k8s has started."
            yield from (f"#   {line}" for line in self.rollback_steps)
        elif self.rollback:
            yield f"# Rollback: {shell_text('{}', self.rollback)}"


def upgrade(
    release: Release,
    *,
    namespace: str,
    repository: str,
    switches: Sequence[str],
    connection: Mapping[str, str],
    nodes: Sequence[Mapping[str, Any]] = (),
    platform: Platform | None = None,
    strict: bool = False,
) -> Upgrade:
    """Return how to upgrade a release. `switches` are values to turn on, and `connection` lbctl's flags for the cluster."""
    name = release.name or "metallb"
    namespace = release.namespace or namespace
    install = target.choose(release.values, platform or platforms.judge(nodes, None), strict=strict)
    basic: dict[str, str | bool] = {}
    if strict:
        basic[target.STRICT_NETWORK] = True
    if _renders_offline(release):
        basic["naming"] = "metallb"
    basic.update(dict.fromkeys(switches, True))
    if repository:
        basic["image.repository"] = repository
    wanted = dict(basic)
    if install.is_recommended:
        wanted[target.RECOMMENDED] = True
    if at(release.values, target.RECOMMENDED, default=False):  # Otherwise --reuse-values would bring it back.
        basic[target.RECOMMENDED] = False
        wanted[target.RECOMMENDED] = install.is_recommended

    has_registry = bool(repository or at(release.values, "image.repository", ""))
    notes = [*_notes(release, has_registry=has_registry), *install.notes()]
    values = {_key(release, key): value for key, value in wanted.items()}
    image_command = [] if has_registry else block.image_command(nodes, connection)
    plain = Upgrade(name, namespace, release.tool, release.source.file, values, notes, [], [], image_command=image_command)
    if not _runs_helm(release):
        return replace(plain, notes=[*notes, *_other_forms(release, install)])

    # Without --wait, which fails the release while a node is down.
    common = ["--namespace", namespace, *words_for("helm", connection)]

    def command(settings: Mapping[str, str | bool]) -> list[str]:
        words = ["helm", "upgrade", name, *_chart_arguments(release), "--reuse-values"]
        for key, value in settings.items():
            words += ["--set", f"{_key(release, key)}={_text(value)}"]
        return words + common

    by_hand = replace(
        plain,
        command=command(wanted),
        rollback=rollback_to(replace(release, name=name, namespace=namespace), connection),
        strict_command=[] if install.is_strict else command(wanted | {target.STRICT_NETWORK: True}),
        basic_command=command(basic) if install.is_recommended else [],
    )
    if release.tool is Tool.HELM:
        return by_hand
    disown = ["kubectl", *words_for("kubectl", connection), *manager.disown(release)]
    return replace(by_hand, command=[], steps=[shell_text("{}", disown), shell_text("{}", by_hand.command)])


def rollback_to(release: Release, connection: Mapping[str, str]) -> list[str]:
    """Return the command that restores a revision. With its number, a second attempt leads to the same one."""
    words = ["helm", "rollback", release.name]
    if release.revision:
        words.append(str(release.revision))
    if release.is_server_side:  # MetalLB 0.14's chart sets a caBundle that a controller has taken over since.
        words.append("--force-conflicts")
    return [*words, "--namespace", release.namespace, *words_for("helm", connection)]


def _runs_helm(release: Release) -> bool:
    """Return whether the user runs Helm. A HelmChart's release is an ordinary one, once it has been taken away from that."""
    return release.tool is Tool.HELM or (release.tool is Tool.K3S and bool(release.revision))


def _other_forms(release: Release, install: target.Target) -> Iterator[str]:
    """Yield the alternatives to the values of a release that has no command."""
    if not install.is_strict:
        yield f"In a strict network, also add the value {_key(release, target.STRICT_NETWORK)}: true"
    if install.is_recommended:
        yield f"For the basic install, leave out {_key(release, target.RECOMMENDED)}."


def node_by_node(plain: Upgrade, speakers: Component, connection: Mapping[str, str]) -> Upgrade:
    """Return the upgrade with the steps that take over the BGP sessions of these speakers' frr-k8s."""
    flags = words_for("kubectl", connection)
    tool = Tool.HELM if plain.rollback else plain.tool
    handover = Handover(plain.name, plain.namespace, tool, speakers.external_frr_k8s, flags)
    command = shell_text("{}", plain.command) or " && ".join(plain.steps)
    command = command or "# Now change the release, and wait until the speakers' DaemonSet has the new image."
    rollback = shell_text("{}", plain.rollback) or "# Now revert the release, and wait until the speakers' DaemonSet is back."
    return replace(plain, steps=list(handover.forwards(command)), rollback_steps=list(handover.backwards(rollback)))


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


def _notes(release: Release, *, has_registry: bool) -> Iterator[str]:
    if not has_registry:
        setting = f"{_key(release, 'image.repository')}=REGISTRY/metallb-py"
        yield f"With a registry, use REGISTRY=… in place of NODES. Then set {setting}, or pass --image-repository to this plan."
    if not release.name:
        yield "Name and namespace are assumed: see `helm list -A`. Under Argo CD, add the value naming: metallb instead."
    elif not release.namespace:
        yield "The namespace is assumed, because these files do not set it. To change it, pass --namespace."
    if release.subchart:
        yield f"In your Chart.yaml, replace the dependency metallb with name: {OUR_CHART}, alias: {release.subchart}."
    elif not _runs_helm(release):
        yield (
            f"Managed by {release.tool}: publish the chart ({INSTALL_GUIDE}) and point the release at it. "
            "Keep its name and values."
        )
    if release.tool is Tool.K3S and release.revision:
        yield "The annotation stops the Helm controller for this release. If a file defines the HelmChart, add it there too."
        yield "It stays after a rollback. Remove it only when helm status shows MetalLB as deployed."
    elif release.tool is Tool.K3S:
        yield "First set failurePolicy: abort in the HelmChart, or a failed upgrade uninstalls the release, with your pools."
    elif release.tool is Tool.HELM and not release.revision:
        yield "Look up the current revision with helm history, and add its number to the rollback."
