"""Reads what a forecast of outages needs beside the facts: the routes and Pods of all namespaces."""

from __future__ import annotations

import argparse
import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from lbctl.facts import workloads
from lbctl.facts.api import try_list
from lbctl.facts.collect import collect_facts
from lbctl.facts.environment import parse_pod
from lbctl.facts.model import Environment, Facts, PodInfo
from lbctl.output.terminal import report_progress
from lbctl.routes import read, survey
from lbctl.routes.model import Ingress, Listed, ListOutcome, Routing, Survey
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError
from metallb_py.kube.objects import KeyedObject, Pod
from metallb_py.kube.resources import INGRESSES, PODS, Resource
from speaker.lost_pods import has_claim


@dataclass(frozen=True, slots=True)
class Applications:
    """The Ingresses, and the Pods by namespace/name; None if those could not be listed."""

    ingresses: Listed[Ingress] = field(default_factory=Listed)
    pods: Mapping[str, Pod] | None = None
    forbidden: tuple[str, ...] = ()
    """The resources that the user may not list in all namespaces."""
    routing: Routing = field(default_factory=Routing)
    """The other routes, and their Gateways."""
    pod_settings: tuple[PodInfo, ...] | None = None
    """The Pods with their labels and flags, which say how a controller serves a route. None if there are no routes."""
    volumes: tuple[workloads.PersistentVolume, ...] = ()
    deployments: tuple[workloads.Deployment, ...] = ()
    """These and the volumes only refine the forecast for a Service's last Pods. They are empty if they could not be listed."""
    csi_drivers: tuple[workloads.CsiDriver, ...] = ()
    """They are read only if some volume uses CSI."""
    survey: Survey = field(default_factory=Survey)
    """The objects that the routes refer to."""


UNREAD: Final = Applications()


def collect(options: argparse.Namespace) -> tuple[Facts, Applications]:
    """Return the facts and the applications.

    Raises:
        CommandError: nothing could be read.
    """
    applications = UNREAD

    async def read_applications(client: KubeClient, facts: Facts) -> Facts:
        nonlocal applications
        report_progress(f"lbctl {options.subcommand}: reading routes and Pods")
        applications = await _read(client, facts, options.namespace)
        return facts

    facts = collect_facts(options, read_applications)
    return facts, applications


async def _read(client: KubeClient, facts: Facts, namespace: str) -> Applications:
    routing = await read.routing(client, namespace)
    ingresses = routing.ingresses
    outcomes = {INGRESSES.plural: ingresses.outcome, **routing.unlisted}
    forbidden = tuple(plural for plural, outcome in outcomes.items() if outcome is ListOutcome.FORBIDDEN)
    try:
        listing = await client.list_all(workloads.PODS.reduced(_without_status))
    except Forbidden:
        return Applications(ingresses, None, (*forbidden, PODS.plural), routing)
    except KubeError:
        return Applications(ingresses, None, forbidden, routing)
    pod_settings = await try_list(client, PODS.raw().reduced(parse_pod)) if routing.routes else None
    references = await survey.of_all(
        client, routing, dataclasses.replace(facts, environment=Environment(pod_settings)), namespace
    )
    pods: dict[str, Pod] = {pod.key: pod for pod in listing.items}
    denied = list(forbidden)
    volumes = await _optional(client, workloads.PERSISTENT_VOLUMES, denied) if any(map(has_claim, pods.values())) else ()
    deployments = await _optional(client, workloads.DEPLOYMENTS, denied)
    uses_csi = any(volume.spec.csi is not None for volume in volumes)
    drivers = await _optional(client, workloads.CSI_DRIVERS, denied) if uses_csi else ()
    return Applications(ingresses, pods, tuple(denied), routing, pod_settings, volumes, deployments, drivers, references)


async def _optional[T: KeyedObject](client: KubeClient, resource: Resource[T], forbidden: list[str]) -> tuple[T, ...]:
    """Return all objects of a kind, or none if that fails. Without the permission, its name is added to `forbidden`."""
    try:
        listing = await client.list_all(resource)
    except KubeError as error:
        if isinstance(error, Forbidden):
            forbidden.append(resource.plural)
        return ()
    return tuple(listing.items)


def _without_status(pod: workloads.Pod) -> workloads.Pod:
    return workloads.Pod(metadata=replace(pod.metadata, annotations=None), spec=pod.spec)
