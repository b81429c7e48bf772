"""The steps of a migration from MetalLB's FRR and frr-k8s modes: what goes away with FRR, and which metrics change. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from lbctl.documents.trees import Object, at, objects_at, reference
from lbctl.migrate.installed import FRR, FRR_K8S, Component, containers
from lbctl.migrate.steps import Section, Step, step
from lbctl.output.shell import pasteable

METRICS_PAGE: Final = "docs/reference/frr-metrics.md"
FRR_K8S_CRDS: Final = tuple(
    f"{plural}.frrk8s.metallb.io"
    for plural in ("bgpsessionstates", "frrconfigurations", "frrk8sconfigurations", "frrnodestates")
)


def losses(documents: Sequence[Object], speakers: Component, *, by_helm: bool) -> Iterator[Step]:
    """Yield what stops working, permanently or temporarily. The chart requires `migration.confirm` for the same cases."""
    external = _is_external(speakers, by_helm=by_helm)
    for document in documents:
        ref = reference(document)
        is_extra_configuration = ref.kind == "ConfigMap" and ref.name == "bgpextras"
        if is_extra_configuration and (by_helm or document.get("data")):
            text = "raw FRR configuration is no longer applied"
            remedy = "move it to BGPPeers and BGPAdvertisements, or to the router"
            yield step(Section.PREREQUISITE, ref, "data", text, remedy, name="frr-configuration")
        elif ref.kind == "FRRConfiguration" and not _is_written_by_metallb(document) and not external:
            text = "its sessions and received routes go away with frr-k8s; metallb-py does not read FRRConfigurations"
            remedy = "replace it with BGPPeers and static routes, or install frr-k8s separately"
            yield step(Section.PREREQUISITE, ref, "", text, remedy, name="frr-configuration")
    if has_frr_k8s_sessions(documents, speakers):
        if by_helm and not external:
            text = (
                "the upgrade alone removes frr-k8s from all nodes at once, and each node has no BGP until its speaker is "
                "replaced; a Local Service is down until the rollout reaches its Pods"
            )
            remedy = "follow the steps of the upgrade below, which interrupt BGP on one node at a time"
            yield step(Section.PREREQUISITE, speakers.ref, "", text, remedy, name="bgp-outage")
        else:
            text = "frr-k8s keeps the BGP sessions of a migrated node, and a router accepts only one per node"
            namespace = speakers.external_frr_k8s or speakers.ref.namespace
            command = pasteable("kubectl delete -n {} frrconfiguration.frrk8s.metallb.io metallb-NODE", namespace)
            remedy = f"after each node: {command}"
            yield step(Section.DURING, speakers.ref, "", text, remedy)


def has_frr_k8s_sessions(documents: Sequence[Object], speakers: Component) -> bool:
    """Return whether frr-k8s holds BGP sessions for these speakers."""
    return speakers.bgp_mode == FRR_K8S and _has_peers(documents)


def _has_peers(documents: Sequence[Object]) -> bool:
    return any(document.get("kind") == "BGPPeer" for document in documents)


def _is_external(speakers: Component, *, by_helm: bool) -> bool:
    """Return whether frr-k8s is installed separately. MetalLB's manifests name its namespace even if they include it."""
    namespace = speakers.external_frr_k8s
    if not namespace:
        return False
    return by_helm or namespace != speakers.ref.namespace


def bfd_ports(documents: Sequence[Object], speakers: Component, *, by_helm: bool) -> Iterator[Step]:
    """Yield the peers that lose BFD because frr-k8s stays on a migrated node. With Helm, a bundled frr-k8s does not stay."""
    external = _is_external(speakers, by_helm=by_helm)
    removed_by_helm = by_helm and not external
    if speakers.bgp_mode != FRR_K8S or removed_by_helm:
        return
    text = (
        "frr-k8s's bfdd holds UDP ports 3784 and 4784 even without a session, so a migrated node has no BFD while frr-k8s "
        "runs there, and its routes stay for the hold time if it dies"
    )
    for document in documents:
        ref = reference(document)
        if ref.kind != "BGPPeer" or not at(document, "spec.bfdProfile", ""):
            continue
        if external:
            remedy = "take frr-k8s off the migrated nodes, or replace the bfdProfile with a short holdTime"
            yield step(Section.PREREQUISITE, ref, "spec.bfdProfile", text, remedy, name="bfd-ports")
        else:
            yield step(Section.DURING, ref, "spec.bfdProfile", text, "delete frr-k8s right after the last node")


def leftovers(speakers: Component, *, by_helm: bool) -> Iterator[Step]:
    """Yield the objects that stay behind without a purpose."""
    if speakers.bgp_mode == FRR_K8S and not _is_external(speakers, by_helm=by_helm):
        text = "frr-k8s's CRDs stay, with all FRRConfigurations and FRRNodeStates"
        remedy = f"if nothing else needs them: {pasteable('kubectl delete crd --ignore-not-found {}', list(FRR_K8S_CRDS))}"
        if by_helm:  # The chart infers the mode from these CRDs.
            remedy += "; to keep the frrk8s_ metrics, have frrk8s.enabled=true in your values"
        yield step(Section.AFTER, speakers.ref, "", text, remedy)


def _is_written_by_metallb(configuration: Object) -> bool:
    node = at(configuration, "spec.nodeSelector.matchLabels", dict[str, Any]()).get("kubernetes.io/hostname")
    return reference(configuration).name == f"metallb-{node}"


def changes(documents: Sequence[Object], speakers: Component, *, by_helm: bool) -> Iterator[Step]:
    """Yield the frr-k8s DaemonSet, and the effects on metrics and on the alerting rules among the documents."""
    for document in documents:
        ref = reference(document)
        runs_frr_k8s = any(FRR_K8S in at(container, "image", "") for container in containers(document))
        if ref.kind == "DaemonSet" and runs_frr_k8s:
            text = "frr-k8s goes away: metallb-py's speakers run BGP and BFD themselves and accept no routes from peers"
            remedy = "Helm removes a bundled one; otherwise delete it after the last node, unless something else uses it"
            yield step(Section.AFTER, ref, "", text, remedy)
        for rule in rules(document):
            for series in re.findall(r"\b(?:frrk8s|metallb)_\w+", at(rule, "expr", "")):
                if change := _metric_change(series):
                    name = at(rule, "alert", at(rule, "record", ""))
                    yield step(Section.AFTER, ref, f"rule {name}", f"{series} {change}", f"see {METRICS_PAGE}")
    if speakers.bgp_mode in {FRR, FRR_K8S} and _has_peers(documents):
        keep = "" if by_helm else f"set METALLB_BGP_TYPE={speakers.bgp_mode} on the speakers to keep their names and labels; "
        text = "BGP and BFD metrics move from FRR's exporter to the speaker's metrics port"
        yield step(Section.AFTER, speakers.ref, "", text, f"{keep}see {METRICS_PAGE}")


def rules(document: Object) -> list[Object]:
    """Return the rules of a PrometheusRule or a Prometheus rule file."""
    groups = objects_at(document, "spec.groups") or objects_at(document, "groups")
    return [rule for group in groups for rule in objects_at(group, "rules")]


def _metric_change(series: str) -> str:
    if re.search(r"_(?:echo_packet|received_prefixes|route_refresh)_", series):
        return "is always 0"
    if series.startswith(("frrk8s_bgp_", "frrk8s_bfd_")):
        return "is exported by the speakers, and only with METALLB_BGP_TYPE=frr-k8s or the Helm value frrk8s.enabled"
    return "is no longer exported" if series.startswith("frrk8s_") else ""
