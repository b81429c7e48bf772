"""Reads the facts that `lbctl doctor`, `explain` and `report` add: kube-proxy's configuration, other Pods, the legacy ConfigMap and rollouts."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

import yaml

from cli.facts import rollout
from cli.facts.model import Environment, Facts, PodInfo, ReadFailure, Rollout
from config.kinds.meta import ObjectMeta
from config.text import MESSAGE_MAX, sanitize
from kube.client import KubeClient
from kube.errors import Forbidden, KubeError, NotFound
from kube.objects import ConfigMap, RawObject, key_of
from kube.resources import CONFIG_MAPS, PODS

KUBE_PROXY: Final = ("kube-system", "kube-proxy")
LEGACY_CONFIG_MAP: Final = "config"
"""The ConfigMap that MetalLB read before 0.13."""


def parse_pod(pod: RawObject) -> PodInfo:
    """Return the relevant part of a Pod."""
    spec: Mapping[str, Any] = pod.document.get("spec") or {}
    containers = [one for one in spec.get("containers") or () if isinstance(one, Mapping)]
    field = "containerPort" if spec.get("hostNetwork") else "hostPort"
    ports = [port for container in containers for port in container.get("ports") or () if isinstance(port.get(field), int)]
    mapped = (port for port in ports if field == "hostPort" and port.get("hostIP") in {None, "", "0.0.0.0", "::"})  # noqa: S104
    settings = {str(env.get("name")): str(env.get("value") or "") for one in containers for env in one.get("env") or ()}
    arguments: list[str] = []
    for container in containers:
        arguments += container.get("command") or ()
        arguments += container.get("args") or ()
    return PodInfo(
        key=key_of(ObjectMeta(name=pod.metadata.name, namespace=pod.metadata.namespace)),
        uid=pod.uid,
        version=pod.version,
        node=str(spec.get("nodeName") or ""),
        images=tuple(str(one.get("image") or "") for one in containers),
        ports=frozenset(port[field] for port in ports),
        settings=settings,
        has_lb_class=settings.get("lb_class_only") == "true" or "-lb-class" in " ".join(arguments),
        mapped_ports=frozenset(f"{port[field]}/{port.get('protocol', 'TCP')}" for port in mapped),
        labels=pod.metadata.labels or {},
        arguments=tuple(arguments),
    )


async def read(client: KubeClient, facts: Facts, *, with_pods: bool = True) -> Facts:
    """Return the facts with their environment. Listing all Pods is slow in a large cluster."""
    read_failures: list[ReadFailure] = []

    async def config_map(namespace: str, name: str) -> ConfigMap | None:
        try:
            return await client.get(CONFIG_MAPS, name, namespace)
        except NotFound:
            return ConfigMap()
        except KubeError as error:
            read_failures.append(ReadFailure(f"ConfigMap {namespace}/{name}", _reason(error)))
            return None

    async def list_pods() -> tuple[PodInfo, ...] | None:
        try:
            return tuple((await client.list_all(PODS.raw().reduced(parse_pod))).items) if with_pods else None
        except KubeError as error:
            read_failures.append(ReadFailure("Pods of other namespaces", _reason(error)))
            return None

    async def list_rollouts() -> tuple[Rollout, ...] | None:
        if all(pod.ready for pod in facts.daemons_of("speaker")):
            return None
        try:
            return await rollout.read(client, facts.lb_namespace)
        except KubeError as error:
            read_failures.append(ReadFailure("DaemonSets and ControllerRevisions", _reason(error)))
            return None

    pods, proxy, old, rollouts = await asyncio.gather(
        list_pods(), config_map(*KUBE_PROXY), config_map(facts.lb_namespace, LEGACY_CONFIG_MAP), list_rollouts()
    )
    environment = Environment(
        pods, None if proxy is None else _settings(proxy), None if old is None else "config" in (old.data or {}), rollouts
    )
    return replace(facts, environment=environment, read_failures=(*facts.read_failures, *read_failures))


def _reason(error: KubeError) -> str:
    return "permission denied" if isinstance(error, Forbidden) else sanitize(error.message, MESSAGE_MAX)


def _settings(proxy: ConfigMap) -> Mapping[str, Any]:
    """Return kube-proxy's configuration, as kubeadm stores it."""
    try:
        found = yaml.safe_load((proxy.data or {}).get("config.conf", ""))
    except yaml.YAMLError:
        found = None
    return found if isinstance(found, Mapping) else {}
