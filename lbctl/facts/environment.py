"""Reads the facts that `lbctl doctor`, `explain` and `report` add.

These are kube-proxy's configuration, other Pods, the legacy ConfigMap and rollouts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

import yaml

from config.text import MESSAGE_MAX, sanitize
from lbctl.facts import rollout
from lbctl.facts.model import Environment, Facts, PodInfo, ReadFailure, Rollout
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound
from metallb_py.kube.objects import ConfigMap, RawObject
from metallb_py.kube.resources import CONFIG_MAPS, PODS

KUBE_PROXY: Final = ("kube-system", "kube-proxy")
LEGACY_CONFIG_MAP: Final = "config"
"""The ConfigMap that MetalLB read before 0.13."""
_ALL_NODE_IPS: Final = frozenset({None, "", "0.0.0.0", "::"})  # noqa: S104 - nothing is bound here
"""The values of hostIP with which a host port applies to every IP of the node."""


def parse_pod(pod: RawObject) -> PodInfo:
    """Return the relevant part of a Pod."""
    spec: Mapping[str, Any] = pod.document.get("spec") or {}
    declared = spec.get("containers") or ()
    containers = [container for container in declared if isinstance(container, Mapping)]
    host_network = spec.get("hostNetwork")
    port_field = "containerPort" if host_network else "hostPort"
    images = []
    ports = set()
    mapped_ports = set()
    settings = {}
    arguments: list[str] = []
    for container in containers:
        images.append(str(container.get("image") or ""))
        for port in container.get("ports") or ():
            number = port.get(port_field)
            if not isinstance(number, int):
                continue
            ports.add(number)
            if not host_network and port.get("hostIP") in _ALL_NODE_IPS:
                mapped_ports.add(f"{number}/{port.get('protocol', 'TCP')}")
        for variable in container.get("env") or ():
            settings[str(variable.get("name"))] = str(variable.get("value") or "")
        arguments += container.get("command") or ()
        arguments += container.get("args") or ()
    return PodInfo(
        key=pod.key,
        uid=pod.uid,
        version=pod.version,
        node=str(spec.get("nodeName") or ""),
        images=tuple(images),
        ports=frozenset(ports),
        settings=settings,
        has_lb_class=settings.get("lb_class_only") == "true" or "-lb-class" in " ".join(arguments),
        mapped_ports=frozenset(mapped_ports),
        labels=pod.metadata.labels or {},
        arguments=tuple(arguments),
        host_network=bool(host_network),
    )


async def read(client: KubeClient, facts: Facts, *, with_pods: bool = True) -> Facts:
    """Return the facts with their environment. `with_pods=False` skips the list of all Pods, which can be slow."""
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
        if not with_pods:
            return None
        try:
            listing = await client.list_all(PODS.raw().reduced(parse_pod))
        except KubeError as error:
            read_failures.append(ReadFailure("Pods of other namespaces", _reason(error)))
            return None
        return tuple(listing.items)

    async def list_rollouts() -> tuple[Rollout, ...] | None:
        if all(pod.ready for pod in facts.daemons_of("speaker")):
            return None
        try:
            return await rollout.read(client, facts.lb_namespace)
        except KubeError as error:
            read_failures.append(ReadFailure("DaemonSets and ControllerRevisions", _reason(error)))
            return None

    pods, proxy, legacy, rollouts = await asyncio.gather(
        list_pods(), config_map(*KUBE_PROXY), config_map(facts.lb_namespace, LEGACY_CONFIG_MAP), list_rollouts()
    )
    environment = Environment(
        pods=pods,
        proxy=None if proxy is None else _settings(proxy),
        has_legacy_config=None if legacy is None else "config" in (legacy.data or {}),
        rollouts=rollouts,
    )
    return replace(facts, environment=environment, read_failures=(*facts.read_failures, *read_failures))


def _reason(error: KubeError) -> str:
    return "permission denied" if isinstance(error, Forbidden) else sanitize(error.message, MESSAGE_MAX)


def _settings(proxy: ConfigMap) -> Mapping[str, Any]:
    """Return kube-proxy's configuration, as kubeadm stores it."""
    files = proxy.data or {}
    try:
        settings = yaml.safe_load(files.get("config.conf", ""))
    except yaml.YAMLError:
        return {}
    return settings if isinstance(settings, Mapping) else {}
