"""Reads the objects that `lbctl migrate plan` needs from a cluster with MetalLB. It changes nothing."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from config.kinds import GROUP, KINDS
from lbctl.documents.trees import at, metadata_map, objects_at, reference
from lbctl.facts import connect, installation
from lbctl.gitops.repository import sources
from lbctl.migrate.differences import needs_services
from lbctl.migrate.helm import FLUX_NAMESPACE, RELEASE_NAME, WEBHOOK_SECRET
from lbctl.migrate.installed import FRR_K8S, components
from lbctl.migrate.manager import UNREAD_HELM_CHARTS
from lbctl.options import DEFAULT_NAMESPACE
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, NotFound
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import (
    CONFIG_MAPS,
    DAEMON_SETS,
    DEPLOYMENTS,
    EVENTS,
    NAMESPACES,
    NODES,
    PODS,
    SECRETS,
    SERVICES,
    Resource,
    resource_of,
)

Objects = list[Mapping[str, Any]]
REPORTS: Final = ("ServiceL2Status", "ServiceBGPStatus")
ADDRESS_POOLS: Final = Resource(GROUP, "v1beta1", "addresspools", "AddressPool", RawObject)
FRR_CONFIGURATIONS: Final = Resource("frrk8s.metallb.io", "v1beta1", "frrconfigurations", "FRRConfiguration", RawObject)
LIMIT_RANGES: Final = Resource("", "v1", "limitranges", "LimitRange", RawObject)
QUOTAS: Final = Resource("", "v1", "resourcequotas", "ResourceQuota", RawObject)
PROMETHEUS_RULES: Final = Resource("monitoring.coreos.com", "v1", "prometheusrules", "PrometheusRule", RawObject)
HELM_RELEASES: Final = Resource("helm.toolkit.fluxcd.io", "v2", "helmreleases", "HelmRelease", RawObject)
APPLICATIONS: Final = Resource("argoproj.io", "v1alpha1", "applications", "Application", RawObject)
HELM_CHARTS: Final = Resource("helm.cattle.io", "v1", "helmcharts", "HelmChart", RawObject)
_RBAC: Final = "rbac.authorization.k8s.io"
_ROLE_KIND: Final = Resource(_RBAC, "v1", "roles", "Role", RawObject)
_ROLES: Final = ("controller", "pod-lister")
_CLUSTER_ROLES: Final = (f"{DEFAULT_NAMESPACE}:controller", f"{DEFAULT_NAMESPACE}:speaker")
_CRDS: Final = Resource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", RawObject, namespaced=False
)
_WEBHOOKS: Final = Resource(
    "admissionregistration.k8s.io",
    "v1",
    "validatingwebhookconfigurations",
    "ValidatingWebhookConfiguration",
    RawObject,
    namespaced=False,
)
_REPLACED: Final[tuple[tuple[Resource[Any], Sequence[str]], ...]] = (
    (_CRDS, [f"{resource_of(name).plural}.{GROUP}" for name in KINDS]),
    (Resource("", "v1", "serviceaccounts", "ServiceAccount", RawObject), ["controller", "speaker", "status-reader"]),
    (_ROLE_KIND, _ROLES),
    (Resource(_RBAC, "v1", "rolebindings", "RoleBinding", RawObject), _ROLES),
    (Resource(_RBAC, "v1", "clusterroles", "ClusterRole", RawObject, namespaced=False), _CLUSTER_ROLES),
    (Resource(_RBAC, "v1", "clusterrolebindings", "ClusterRoleBinding", RawObject, namespaced=False), _CLUSTER_ROLES),
    (CONFIG_MAPS, ["metallb-excludel2", "frr-startup"]),
    (SERVICES, ["metallb-webhook-service"]),
    (DEPLOYMENTS, ["controller"]),
    (DAEMON_SETS, ["speaker"]),
    (_WEBHOOKS, ["metallb-webhook-configuration"]),
)
"""What a switch with manifests/ overwrites or lets the user delete, in the order in which it can be applied."""


class _Reader:
    def __init__(self, client: KubeClient) -> None:
        self._client = client
        self.forbidden: list[str] = []

    async def list(
        self, resource: Resource[Any], namespace: str | None, *, optional: bool = False, **selectors: str
    ) -> Objects:
        """Return the objects of a kind; none if the cluster lacks the kind or denies access."""
        try:
            listing = await self._client.list_all(resource.raw(), namespace=namespace, **selectors)
        except (NotFound, Forbidden) as error:
            if isinstance(error, Forbidden) and not optional:
                self.forbidden.append(f"no permission to list {resource.plural}")
            return []
        return [{**raw.document, "kind": resource.kind, "apiVersion": resource.api_version} for raw in listing.items]


async def objects(credentials: Credentials, namespace: str | None) -> tuple[Objects, list[str]]:
    """Return the objects, and what could not be read. Without a namespace, MetalLB's is detected.

    Raises:
        KubeError: the API server does not answer.
    """
    collected = Objects()
    async with connect.client_for(credentials) as client:
        reader = _Reader(client)
        namespace = namespace or await installation.find(client, credentials.namespace())
        ours: list[Resource[Any]] = [resource_of(name) for name in KINDS if name not in REPORTS]
        for resource in (*ours, DAEMON_SETS, DEPLOYMENTS, CONFIG_MAPS):
            collected += await reader.list(resource, namespace)
        nodes = await reader.list(NODES, None)
        for workload in list(collected):  # A copy, because the loop adds to it.
            for component in components([workload]):
                if component.name != "speaker":
                    continue
                collected += await _release(reader, workload)
                collected += await _helm_charts(client, workload, nodes)
                if component.bgp_mode == FRR_K8S:
                    collected += await reader.list(FRR_CONFIGURATIONS, namespace)
                if component.bgp_mode == FRR_K8S and not component.ours:
                    collected += await _password_secrets(reader, collected)
                if needs_services(component) and not component.ours:
                    collected += await reader.list(SERVICES, None)
        collected += await reader.list(SECRETS, namespace, optional=True, field_selector=f"metadata.name={WEBHOOK_SECRET}")
        collected += nodes
        collected += await _pods(client, namespace) or await reader.list(PODS, namespace, optional=True)
        collected += await reader.list(_ROLE_KIND, namespace, optional=True)
        collected += await reader.list(NAMESPACES, None)
        collected += await reader.list(EVENTS, None, field_selector="reason=announceFailed")
        collected += await reader.list(ADDRESS_POOLS, namespace, optional=True)
        collected += await reader.list(LIMIT_RANGES, namespace, optional=True)
        collected += await reader.list(QUOTAS, namespace, optional=True)
        collected += await reader.list(PROMETHEUS_RULES, None, optional=True)
    return collected, list(dict.fromkeys(reader.forbidden))


async def replaced_objects(credentials: Credentials) -> Objects:
    """Return the objects that a switch with manifests replaces, as far as they exist.

    Raises:
        KubeError: one cannot be read.
    """
    collected = Objects()
    async with connect.client_for(credentials) as client:
        for resource, names in _REPLACED:
            for name in names:
                with contextlib.suppress(NotFound):
                    raw = await client.get(resource.raw(), name, DEFAULT_NAMESPACE if resource.namespaced else None)
                    collected.append(raw.document)
    return collected


async def _pods(client: KubeClient, namespace: str) -> Objects:
    """Return the Pods of a namespace, and the names and images of all others.

    An empty PodList comes first, as a marker that all Pods could be listed. Without the permission, the result is empty.
    """

    def reduced(pod: RawObject) -> RawObject:
        if pod.metadata.namespace == namespace:
            return pod
        images = [{"image": container.get("image")} for container in objects_at(pod.document, "spec.containers")]
        return replace(pod, document={"metadata": {"name": pod.metadata.name}, "spec": {"containers": images}})

    try:
        listing = await client.list_all(PODS.raw().reduced(reduced))
    except Forbidden:
        return []
    pods = [{**pod.document, "kind": "Pod"} for pod in listing.items]
    return [{"kind": "PodList"}, *pods]


async def _helm_charts(client: KubeClient, speakers: Mapping[str, Any], nodes: Objects) -> Objects:
    """Return the HelmCharts with the name of the speakers' release. Only k3s and RKE2 are expected to have the kind."""
    name = metadata_map(speakers, "annotations").get(RELEASE_NAME)
    if not name:
        return []
    is_expected = any(re.search(r"\+(k3s|rke2)", at(node, "status.nodeInfo.kubeletVersion", "")) for node in nodes)
    reader = _Reader(client)
    helm_charts = await reader.list(HELM_CHARTS, None, field_selector=f"metadata.name={name}")
    return [UNREAD_HELM_CHARTS] if reader.forbidden and is_expected else helm_charts


async def _password_secrets(reader: _Reader, resources: Objects) -> Objects:
    """Return the Secrets that the BGPPeers name, and no others."""
    named = {(reference(resource).namespace, at(resource, "spec.passwordSecret.name", "")) for resource in resources}
    secrets = Objects()
    for namespace, name in sorted(named):
        if name:
            secrets += await reader.list(SECRETS, namespace, field_selector=f"metadata.name={name}")
    return secrets


async def _release(reader: _Reader, speakers: Mapping[str, Any]) -> Objects:
    """Return the objects that hold the Helm values of the speakers. The plan reports it if there are none."""
    labels = metadata_map(speakers, "labels")
    if namespace := labels.get(FLUX_NAMESPACE):
        named = f"metadata.name={labels.get('helm.toolkit.fluxcd.io/name')}"
        releases = await reader.list(HELM_RELEASES, namespace, optional=True, field_selector=named)
        values = Objects()
        for release in releases:
            for entry in objects_at(release, "spec.valuesFrom"):
                resource = SECRETS if entry.get("kind") == "Secret" else CONFIG_MAPS
                values += await reader.list(
                    resource, namespace, optional=True, field_selector=f"metadata.name={entry.get('name')}"
                )
        return releases + values
    if name := metadata_map(speakers, "annotations").get(RELEASE_NAME):
        applied = f"owner=helm,status in (deployed,superseded),name={name}"
        return await reader.list(SECRETS, reference(speakers).namespace, label_selector=applied)
    if name := labels.get("app.kubernetes.io/instance"):
        applications = await reader.list(APPLICATIONS, None, optional=True)
        return [application for application in applications if name in _instance_names(application)]
    return []


def _instance_names(application: Mapping[str, Any]) -> set[str]:
    """Return the names with which an Argo CD Application may label its objects: its own, and those of its Helm releases."""
    release_names = {at(source, "helm.releaseName", "") for source in sources(application)}
    return {reference(application).name, *release_names}
