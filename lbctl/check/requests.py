"""Finds Services in files that would stay pending, by running the controller's allocation on empty pools. Pure.

All findings are warnings, because the cluster may have more than the files. Whatever a patch or a template may change is
reported as not checked. A unit is a set of files that are applied together, such as one kustomization.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

import msgspec

from config.lb_class import serves
from config.model import Config
from config.problem import Finding, Problem, Severity
from config.text import join_limited
from config.transfer import HAND_OVER_TO, TAKE_OVER_FROM
from controller import observe
from controller.decide.ipam.allocate import allocate
from controller.decide.ipam.ledger import Ledger
from controller.decide.ipam.request import Refusal, Request
from controller.decide.reason import Reason
from controller.decide.world import Family, FamilyPolicy, Service
from lbctl.documents import NO_OBJECT_REF, Document, FileProblem, placeholders
from lbctl.documents.trees import at, metadata_map, reference, walk
from lbctl.gitops.files import real
from lbctl.gitops.releases import Release
from lbctl.gitops.repository import LEFT_OUT
from lbctl.gitops.units import Unit
from lbctl.grouping import grouped
from lbctl.migrate import pins
from metallb_py.kube import objects

_REMEDIES: Final = {
    Reason.POOL_MISMATCH: "request an IP of that pool, or remove the request for the pool",
    Reason.POOL_EXHAUSTED: "request another pool, or add IPs to this one",
    Reason.NOT_IN_A_POOL: "unless its pool is defined elsewhere, correct the request or the pool",
    Reason.UNKNOWN_POOL: "unless the pool is defined elsewhere, correct the name or create the IPAddressPool",
    Reason.WRONG_FAMILY: "correct the request, or spec.ipFamilies and spec.ipFamilyPolicy",
}
"""The refusals that files alone prove, the most telling first. Others depend on the namespace and labels in the cluster."""
_RENDER: Final = "pipe the rendered objects, with the pools, to lbctl check -"


@dataclass(frozen=True, slots=True)
class _Requester:
    """A Service that requests IPs or a pool."""

    document: Document
    service: Service


@dataclass(frozen=True, slots=True)
class _Pools:
    """The configuration of each unit whose pools are known, and why there may be other pools."""

    configs: Sequence[Config]
    doubt: str


def problems(
    documents: Sequence[Document], units: Sequence[Unit], releases: Sequence[Release]
) -> Iterator[tuple[Document, Problem]]:
    """Yield the requests that no unit's pools can serve, the IPs that one unit requests twice, and what was not checked."""
    by_unit: dict[str, list[_Requester]] = defaultdict(list)
    for document, service in _services(documents, releases):
        if isinstance(service, str):
            yield _warning(document, LEFT_OUT, service, _RENDER)
        else:
            by_unit[document.unit].append(_Requester(document, service))
    pools = _pools(units)
    for requesters in by_unit.values():
        yield from _requested_twice(requesters)
        for requester in requesters:
            yield from _against_pools(requester, pools)


def in_texts(texts: Iterable[tuple[str, str]], documents: Sequence[Document], units: Sequence[Unit]) -> Iterator[FileProblem]:
    """Yield a problem for each IP that a patch or another chart's values request. `texts` are the files' names and contents."""
    pools = _pools(units)
    by_file = grouped((real(document.file), document) for document in documents)
    for file, text in texts:
        for line, value in pins.outside_services(text, by_file.get(real(file), [])):
            yield FileProblem(file, Problem.of(NO_OBJECT_REF, _of_pin(value, pools)), line)


def _of_pin(value: str, pools: _Pools) -> Finding:
    try:
        addresses = [ip_address(entry.strip()) for entry in value.split(",")]
    except ValueError:
        addresses = []
    for address in addresses:
        in_a_pool = any(config.pool_of((address,)) for config in pools.configs)
        if not in_a_pool and not pools.doubt:
            message = f"{address} is requested here, but is in none of the pools in these files"
            return Finding("", "unservable", message, _REMEDIES[Reason.NOT_IN_A_POOL], severity=Severity.WARNING)
    message = f"the request for {value}: it is no part of a Service, and lbctl renders no charts or patches"
    return Finding("", LEFT_OUT, message, _RENDER, severity=Severity.WARNING)


def _warning(document: Document, code: str, message: str, remedy: str) -> tuple[Document, Problem]:
    finding = Finding("", code, message, remedy, severity=Severity.WARNING)
    return document, Problem.of(reference(document.value), finding)


def _why_not_final(document: Document) -> str:
    """Return why a document may reach the cluster with another spec or other annotations of ours; empty if it will not."""
    if document.altered:
        return "a patch or an overlay may change it"
    for path, value in walk(document.value):
        matters = path.startswith("spec") or "metallb" in path
        if matters and placeholders.describe(value):
            return f"{path} has a placeholder"
    return ""


def _services(documents: Sequence[Document], releases: Sequence[Release]) -> Iterator[tuple[Document, Service | str]]:
    """Yield each Service of our class that has a request, or why it cannot be judged."""
    classes = {at(release.values, "loadBalancerClass", "") for release in releases} or {""}
    services = [document for document in documents if at(document.value, "kind", "") == "Service"]
    definitions = Counter((document.unit, reference(document.value)) for document in services)
    for document in services:
        try:
            service = observe.service(msgspec.convert(document.value, objects.Service))
        except msgspec.ValidationError as error:
            if at(document.value, "spec.type", "") == "LoadBalancer":
                yield document, f"it is no valid Service: {error}"
            continue
        has_request = service.wanted_addresses or service.wanted_pool
        if not has_request or service.wanted_host_part:  # services.py checks host parts.
            continue
        is_ours = service.load_balancer and all(serves(configured, service.load_balancer_class) for configured in classes)
        if definitions[document.unit, reference(document.value)] > 1:
            yield document, "its request: it is defined twice, as with a patch or a variant"
        elif why := _why_not_final(document):
            yield document, f"its request: {why}"
        elif is_ours:
            yield document, service


def _pools(units: Sequence[Unit]) -> _Pools:
    configs = []
    doubt = ""
    for unit in units:
        pools = [document for ref, same in unit.documents.items() if ref.kind == "IPAddressPool" for document in same]
        changing = [reference(pool.value).name for pool in pools if _why_not_final(pool)]
        if changing:
            doubt = f"a patch or a placeholder may change pool {join_limited(changing, 3)}"
        elif len(pools) != len(unit.alone.config.pools):
            doubt = "a pool is invalid"
        elif pools:
            configs.append(unit.alone.config)
    if not configs and not doubt:
        doubt = "these files have no pool"
    return _Pools(configs, doubt)


def _against_pools(requester: _Requester, pools: _Pools) -> Iterator[tuple[Document, Problem]]:
    """Yield a warning unless some pools serve the Service, with some of the IP families that its cluster may have."""
    service = requester.service
    doubt = pools.doubt
    refusals = []
    for family in _possible_families(requester):
        request = Request(service.key, family, service.labels, service.wanted_addresses, service.wanted_pool)
        for config in pools.configs:
            result = allocate(request, Ledger(config))
            if not isinstance(result, Refusal):
                return
            if result.reason not in _REMEDIES:
                doubt = "its pool serves only some namespaces or labels"
            refusals.append(result)
    if doubt:
        yield _warning(requester.document, LEFT_OUT, f"its request: {doubt}", "lbctl diff checks it against the cluster")
        return
    refusal = min(refusals, key=lambda refusal: list(_REMEDIES).index(refusal.reason))
    message = f"the pools in these files cannot serve it: {refusal.detail}"
    yield _warning(requester.document, "unservable", message, _REMEDIES[refusal.reason])


def _possible_families(requester: _Requester) -> Sequence[Family]:
    """Return the families that the API server may give a Service."""
    policy = requester.service.policy
    listed = at(requester.document.value, "spec.ipFamilies", list[str]())
    if policy is FamilyPolicy.REQUIRE_DUAL:
        return (Family.DUAL,)
    if policy is FamilyPolicy.PREFER_DUAL or len(listed) > 1:
        return tuple(Family)
    if listed:
        return (Family.IPV6 if requester.service.primary == 6 else Family.IPV4,)
    return Family.IPV4, Family.IPV6


def _requested_twice(requesters: Sequence[_Requester]) -> Iterator[tuple[Document, Problem]]:
    """Yield a warning for each Service that cannot share its requested IP with an earlier one."""
    ledger = Ledger(Config())
    for requester in requesters:
        service = requester.service
        annotations = metadata_map(requester.document.value, "annotations")
        if HAND_OVER_TO in annotations or TAKE_OVER_FROM in annotations:
            continue  # Both sides of a transfer may request the IP.
        conflict = ledger.conflict(service.key, service.wanted_addresses, service.sharing)
        if conflict is None:
            ledger.claim(service.key, service.wanted_addresses, service.sharing)
            continue
        users = join_limited([user.removeprefix("/") for user in conflict.users], 3)
        cause = conflict.cause if conflict.port is None else f"both use port {conflict.port[1]}/{conflict.port[0]}"
        message = f"{conflict.address} is also requested by {users}, and cannot be shared: {cause}"
        remedy = "request another IP, or give both the same metallb.io/allow-shared-ip and different ports"
        yield _warning(requester.document, "requested-twice", message, remedy)
