"""Judges a route's filters by source IP. Behind externalTrafficPolicy: Cluster, they see only the IPs of nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, Final, NamedTuple

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests import controller_settings
from lbctl.analysis.requests.middlewares import ALLOW_LISTS, Chain
from lbctl.analysis.requests.results import doubtful, some
from lbctl.analysis.services.reachability import node_ips
from lbctl.documents.trees import at
from lbctl.facts.model import Facts
from lbctl.routes.controllers import Controller
from lbctl.routes.flags import values_of
from lbctl.routes.model import Ingress, Route, Survey

SOURCE_FILTER: Final = "source filter"
_ALLOWING: Final = ("allowlist-source-range", "whitelist-source-range")
_DENYING: Final = "denylist-source-range"
_IP_FROM_HEADER: Final = ("use-proxy-protocol", "use-forwarded-headers", "enable-real-ip")


class _Filter(NamedTuple):
    name: str
    ranges: Sequence[str]
    denies: bool = False


def hops(route: Route, controller: Controller, chain: Chain, survey: Survey, facts: Facts) -> Iterator[Hop]:
    """Yield a hop for each filter. It is at most a warning, because some CNIs keep the source IP."""
    config = controller_settings.config(controller, survey)
    balanced = [service for service in controller.services if service.spec.type == "LoadBalancer"]
    hiding = [service for service in balanced if service.spec.external_traffic_policy != "Local"]
    uses_header = any(controller_settings.is_set(config, key) for key in _IP_FROM_HEADER)
    for source_filter in _filters(route, controller, chain, survey):
        text = f"{source_filter.name} {'rejects' if source_filter.denies else 'admits only'} {some(source_filter.ranges)}"
        verdicts = _verdicts_on_nodes(source_filter, facts)
        is_filtered_earlier = verdicts == {True} and all(service.spec.load_balancer_source_ranges for service in hiding)
        if not hiding or uses_header or is_filtered_earlier or "0.0.0.0/0" in source_filter.ranges:
            yield Hop(SOURCE_FILTER, State.NOT_TESTED, text)
            continue
        effect = "cannot tell clients apart"
        if len(verdicts) == 1:
            effect = "may admit everybody" if True in verdicts else "may reject everybody"
        key = hiding[0].key
        text += f", but {effect}: with externalTrafficPolicy: Cluster on Service {key}, it sees a node's IP"
        yield doubtful(SOURCE_FILTER, "LB078", text, f"Set externalTrafficPolicy: Local on Service {key}.")


def _filters(route: Route, controller: Controller, chain: Chain, survey: Survey) -> Iterator[_Filter]:
    for key, spec in chain.specs.items():
        for name in ALLOW_LISTS:
            if name in spec and "ipStrategy" not in at(spec, name, dict[str, Any]()):  # That reads X-Forwarded-For.
                yield _Filter(f"Middleware {key}", at(spec, f"{name}.sourceRange", list[str]()))
    if not isinstance(route, Ingress) or not controller.reads_annotations_of(route):
        return
    annotations = {key.rpartition("/")[2]: value for key, value in route.annotations.items()}
    sources = {"the annotation": annotations, "the ConfigMap's": controller_settings.config(controller, survey)}
    for names in (_ALLOWING, (_DENYING,)):
        places = [(place, name) for place in sources for name in names if sources[place].get(name)]
        for place, name in places[:1]:  # An annotation replaces the ConfigMap's list.
            yield _Filter(f"{place} {name}", values_of(sources[place][name]), denies=name == _DENYING)


def _verdicts_on_nodes(source_filter: _Filter, facts: Facts) -> set[bool]:
    """Return the distinct verdicts (True admits) on the nodes' IPs in the filter's families: {True} if it admits them all."""
    networks = []
    for text in source_filter.ranges:
        with suppress(ValueError):
            networks.append(ip_network(text, strict=False))
    versions = {network.version for network in networks}
    ips = [ip for ip in node_ips(facts) if ip.version in versions]
    return {any(ip in network for network in networks) != source_filter.denies for ip in ips}
