"""Reads what a forecast of outages needs beside the facts: the routes and Pods of all namespaces."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from lbctl.facts.collect import collect_facts
from lbctl.facts.environment import parse_pod
from lbctl.facts.model import Facts, PodInfo
from lbctl.output.terminal import report_progress
from lbctl.routes import read, traefik
from lbctl.routes.model import Ingress, Listed, ListOutcome, Routing
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError
from metallb_py.kube.objects import Pod
from metallb_py.kube.resources import INGRESSES, PODS


@dataclass(frozen=True, slots=True)
class Applications:
    """The Ingresses, and the Pods by namespace/name; None if those could not be listed."""

    ingresses: Listed[Ingress] = field(default_factory=Listed)
    pods: Mapping[str, Pod] | None = None
    forbidden: tuple[str, ...] = ()
    """The resources that the user may not list in all namespaces."""
    routing: Routing = field(default_factory=Routing)
    """The other routes, and their Gateways."""
    traefik_pods: tuple[PodInfo, ...] | None = None
    """Their flags say which Traefik serves an IngressRoute. They are read only if there is one."""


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
        applications = await _read(client, options.namespace)
        return facts

    facts = collect_facts(options, read_applications)
    return facts, applications


async def _read(client: KubeClient, namespace: str) -> Applications:
    routing = await read.routing(client, namespace)
    ingresses = routing.ingresses
    outcomes = {INGRESSES.plural: ingresses.outcome, **routing.unlisted}
    forbidden = tuple(plural for plural, outcome in outcomes.items() if outcome is ListOutcome.FORBIDDEN)
    try:
        listing = await client.list_all(PODS.reduced(_owners_and_volumes))
    except Forbidden:
        return Applications(ingresses, None, (*forbidden, PODS.plural), routing)
    except KubeError:
        return Applications(ingresses, None, forbidden, routing)
    traefik_pods = await _traefik_pods(client) if routing.ingress_routes.items else None
    return Applications(ingresses, {pod.key: pod for pod in listing.items}, forbidden, routing, traefik_pods)


async def _traefik_pods(client: KubeClient) -> tuple[PodInfo, ...] | None:
    try:
        listing = await client.list_all(PODS.raw().reduced(parse_pod))
    except KubeError:
        return None
    return tuple(filter(traefik.is_traefik, listing.items))


def _owners_and_volumes(pod: Pod) -> Pod:
    return Pod(metadata=replace(pod.metadata, labels=None, annotations=None), spec=replace(pod.spec, containers=None))
