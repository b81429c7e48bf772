"""Finds the namespace in which metallb-py is installed.

find() chooses the namespace before lbctl reads anything. verified() checks afterwards that an installation was there, so that a
wrong namespace gives "pass --metallb-namespace lb" instead of a report that nothing is configured.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from config.kinds.configuration_state import LABEL_COMPONENT_TYPE
from lbctl.facts import rollout
from lbctl.facts.model import INSTALLATION, Facts, ReadFailure
from lbctl.options import DEFAULT_NAMESPACE, CommandError
from metallb_py.kube.client import KubeClient
from metallb_py.kube.configuration_state import STATES
from metallb_py.kube.errors import Forbidden, KubeError, NotFound
from metallb_py.kube.resources import IP_ADDRESS_POOLS, PODS, Resource

MARKERS: Final[tuple[tuple[Resource[Any], str], ...]] = (
    (STATES, f"{LABEL_COMPONENT_TYPE}=controller"),
    (PODS, "app=metallb"),
    (PODS, "app.kubernetes.io/name in (metallb,metallb-py)"),
    (IP_ADDRESS_POOLS, ""),
)
"""Kinds and label selectors that reveal an installation. Pools come last: users create them in the wrong namespace."""


async def find(client: KubeClient, hint: str | None = None) -> str:
    """Return the installation's namespace, by default metallb-system. `hint` is the namespace of the context or Pod.

    Raises:
        CommandError: there are several installations, and none is the obvious one.
    """
    installed_in = await namespaces(client, hint)
    if not installed_in or DEFAULT_NAMESPACE in installed_in:
        return DEFAULT_NAMESPACE
    if hint is not None and hint in installed_in:
        return hint
    if len(installed_in) > 1:
        raise CommandError(f"found installations in namespaces {', '.join(installed_in)}; choose one with --metallb-namespace")
    return installed_in[0]


async def verified(client: KubeClient, facts: Facts) -> Facts:
    """Return the facts, with `not_installed` or a ReadFailure if their namespace has no installation."""
    namespace = facts.lb_namespace
    not_installed = f"metallb-py is not installed in namespace {namespace}"
    nothing_runs = facts.daemons == () and not facts.states
    has_workloads = await _has_workloads(client, namespace) if nothing_runs else None

    # Each is None if it could not be read, and empty if the namespace has no such object.
    markers = (facts.daemons, facts.states, facts.objects_of("IPAddressPool"))
    if all(marker is None for marker in markers):
        return facts
    if any(markers):
        only_pools_remain = nothing_runs and has_workloads is False  # As after an uninstall that keeps the CRDs.
        return replace(facts, not_installed=not_installed) if only_pools_remain else facts

    # The namespace shows no trace of an installation. Perhaps another one does.
    elsewhere = [other for other in await namespaces(client) if other != namespace]
    if elsewhere:
        remedy = f"pass --metallb-namespace {elsewhere[0]}"
        why = f"it is not in namespace {namespace}; {remedy}"
        not_installed += f"; {remedy}"
        facts = _with_unknown_installation(facts)
    else:
        why = f"nothing found in namespace {namespace}; if it is installed elsewhere, pass --metallb-namespace"
    if nothing_runs and not has_workloads:
        facts = replace(facts, not_installed=not_installed)
    return facts.with_statuses((), [ReadFailure(INSTALLATION, why, source=INSTALLATION)])


def _with_unknown_installation(facts: Facts) -> Facts:
    """Turn the lists that were read from the wrong namespace from empty into unknown (None)."""
    unknown_configuration = dict.fromkeys(facts.configuration)
    return replace(facts, daemons=None, states=None, layer2=None, bgp=None, configuration=unknown_configuration)


async def _has_workloads(client: KubeClient, namespace: str) -> bool | None:
    """Return whether the controller's Deployment or a speaker DaemonSet exists; None if that cannot be read.

    They exist without Pods while a quota or Pod Security rejects the Pods.
    """
    try:
        return bool(await rollout.read_workloads(client, namespace))
    except KubeError:
        return None


async def namespaces(client: KubeClient, hint: str | None = None) -> list[str]:
    """Return the namespaces with an installation.

    Without cluster-wide permissions, only metallb-system and `hint` are tried.
    """
    scopes = dict.fromkeys((None, DEFAULT_NAMESPACE, hint))  # In this order, without duplicates. None is the whole cluster.
    for resource, labels in MARKERS:
        for namespace in scopes:
            try:
                listing = await client.list_all(resource, namespace=namespace, label_selector=labels)
            except Forbidden, NotFound:
                continue
            if listing.items:
                return sorted({marker.metadata.namespace for marker in listing.items})
            if namespace is None:
                break  # The cluster-wide list was empty, so each namespace's list is too.
    return []
