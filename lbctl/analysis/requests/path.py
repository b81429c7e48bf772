"""Puts the hops of a request in order: its name, the controller's Service, the Ingress or Gateway, and each backend. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from config.text import join_limited
from lbctl.analysis.explain import hops as service_hops
from lbctl.analysis.explain.explanation import Explanation, Step, explain
from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.explain.related import with_related
from lbctl.analysis.explain.service_causes import Cause
from lbctl.analysis.findings import Finding
from lbctl.analysis.requests import (
    addresses,
    allow_lists,
    backends,
    controller_settings,
    entry_points,
    gateways,
    ingress_routes,
    ingresses,
    logins,
    rules,
)
from lbctl.analysis.requests.middlewares import Chain
from lbctl.facts.model import Facts
from lbctl.grouping import grouped
from lbctl.output import not_checked
from lbctl.routes.controllers import (
    WEB_PORTS,
    Controller,
    controller_of,
    entrances,
    external_addresses,
    ports_to,
    reported_services,
    tcp_ports,
)
from lbctl.routes.matching import entries_of
from lbctl.routes.model import Backend, Gateway, HTTPRoute, Ingress, IngressRoute, Miss, Named, Route, Survey
from metallb_py.kube.objects import Service


class Stage(Enum):
    """How far a request has come."""

    CONNECTION = auto()
    ROUTING = auto()
    BACKEND = auto()


@dataclass(frozen=True, slots=True)
class Section:
    """The hops of one object. `explanation` is that of a LoadBalancer Service."""

    stage: Stage
    title: str
    hops: tuple[Hop, ...]
    remarks: tuple[Step, ...] = ()
    explanation: Explanation | None = None

    @property
    def fails(self) -> bool:
        """Whether a hop fails."""
        return any(hop.state is State.FAIL for hop in self.hops)

    @property
    def findings(self) -> Iterator[Finding]:
        """The findings of its hops. Those of a hop that does not fail are advisory."""
        for hop in self.hops:
            yield from (replace(finding, advisory=hop.state is not State.FAIL) for finding in hop.findings)


@dataclass(frozen=True, slots=True)
class RequestPath:
    """All hops of a request, and the result: FAIL, UNKNOWN, WARN, or at best PARTIAL, because no request is sent."""

    sections: tuple[Section, ...]
    controllers: tuple[Controller, ...]
    status: str
    summary: str

    @property
    def hops(self) -> tuple[Hop, ...]:
        """The hops of all sections."""
        return tuple(hop for section in self.sections for hop in section.hops)

    @property
    def findings(self) -> list[Finding]:
        """The findings of all sections."""
        return [finding for section in self.sections for finding in section.findings]


@dataclass(frozen=True, slots=True)
class FollowedRoute:
    """The sections of a route behind its controller's Service. `opaque` names the settings that could not be read."""

    route: Route
    controllers: tuple[Controller, ...]
    sections: tuple[Section, ...]
    logins: tuple[Backend, ...]
    opaque: tuple[str, ...]

    @property
    def findings(self) -> list[Finding]:
        """The findings of all sections."""
        return [finding for section in self.sections for finding in section.findings]


def follow(survey: Survey, facts: Facts, probed: Mapping[str, Sequence[Cause]] | None = None) -> RequestPath:
    """Return the path of the surveyed requests. `probed` has the results of the speakers' probes, by Service."""
    return _Walk(survey, facts, probed or {}, {}).path()


def follow_each(survey: Survey, facts: Facts) -> Iterator[FollowedRoute]:
    """Yield what follow() finds about each route alone, for the subcommands that cover a whole cluster."""
    fronts: dict[str, Section] = {}
    for route in survey.routes:
        alone = replace(survey, routes=(route,), entries=tuple(entries_of(route, survey.routing)))
        walk = _Walk(alone, facts, {}, fronts)
        followed = walk.route(route)
        yield replace(followed, sections=(*walk.gateways(), *followed.sections))


class _Walk:
    """Builds the sections of one path. `fronts` caches the sections of controllers' Services, which are slow to build."""

    def __init__(self, survey: Survey, facts: Facts, probed: Mapping[str, Sequence[Cause]], fronts: dict[str, Section]) -> None:
        self._survey = survey
        self._facts = facts
        self._probed = probed
        self._controllers = {str(entry): controller_of(entry, survey.routing, facts) for entry in survey.entries}
        self._fronts = fronts

    def path(self) -> RequestPath:
        keys: list[str] = [service.key for controller in self._controllers.values() for service in controller.services]
        keys += [key for entry in self._survey.entries for key in reported_services(entry, self._facts)]
        sections = [*self._url(), *map(self._front, dict.fromkeys(keys)), *self.gateways()]
        for route in self._survey.routes:
            sections += [section for section in self.route(route).sections if section not in sections]
        return RequestPath(tuple(sections), tuple(self._controllers.values()), *_summary(sections))

    def _url(self) -> Iterator[Section]:
        survey = self._survey
        if survey.url is None:
            return
        controllers = list(self._controllers.values())
        hops = [addresses.name(survey.url, survey.resolved, controllers, self._facts)]
        for controller in controllers:
            hops += addresses.port(survey.url, survey.resolved, controller)
        yield Section(Stage.CONNECTION, "the URL", tuple(hops))
        if not survey.routes:
            yield Section(Stage.ROUTING, "the routes", (rules.unmatched(survey.url, survey, self._facts),))

    def gateways(self) -> list[Section]:
        return [self._gateway(entry) for entry in self._survey.entries if isinstance(entry, Gateway)]

    def _front(self, key: str) -> Section:
        if key not in self._fronts:
            self._fronts[key] = self._new_front(key)
        return self._fronts[key]

    def _new_front(self, key: str) -> Section:
        """Return the hops of the controller's Service, without the ports that the request does not use."""
        facts = self._facts
        title = f"Service {key}"
        service = facts.service(key)
        explanation = explain(key, facts)
        assert explanation is not None
        if service is not None and _is_exposed_otherwise(service, explanation):
            ip = Hop(service_hops.IP, State.NOT_TESTED, explanation.detail)
            return Section(Stage.CONNECTION, title, (ip, *backends.to_pods(service, (), facts)))
        explanation = with_related(explanation, facts, self._probed.get(key, ()))
        path = service_hops.follow(explanation, facts)
        used = set() if service is None else self._used_ports(service)
        hops = tuple(hop for hop in path.hops if "port" not in hop.data or hop.data["port"] in used)
        return Section(Stage.CONNECTION, title, hops, path.remarks, explanation)

    def _used_ports(self, service: Service) -> set[int]:
        if self._survey.url is not None:
            return {self._survey.url.port}
        used: set[int] = set()
        for entry in self._survey.entries:
            if isinstance(entry, Ingress):
                used |= WEB_PORTS if entry.certificates else {80}
                continue
            if isinstance(entry, IngressRoute):
                used.update(port for _, port, _ in entrances(entry, self._controllers[str(entry)], self._facts))
                continue
            for listener in gateways.used_listeners(entry, self._survey):
                used.update(port.port for port in ports_to(listener.port, service, self._facts))
        return used if used & tcp_ports(service) else tcp_ports(service)

    def _address(self, entry: Ingress | Gateway, earlier: Sequence[Hop]) -> Hop:
        controller = self._controllers[str(entry)]
        if not entry.addresses:
            service_fails = any(self._front(service.key).fails for service in controller.services)
            if service_fails or any(hop.state is State.FAIL for hop in earlier):
                return Hop(addresses.ADDRESS, State.NOT_TESTED, "none is published while another hop fails")
        return addresses.address(entry, controller, self._facts)

    def _gateway(self, gateway: Gateway) -> Section:
        hops = [gateways.gateway_class(gateway, self._survey.routing)]
        if hops[0].state is not State.FAIL:
            hops += gateways.status(gateway, self._controllers[str(gateway)], self._survey, self._facts)
        hops.append(self._address(gateway, hops))
        if self._survey.all_listeners:
            hops += gateways.routes(gateway, self._survey)
        return self._section(gateway, hops)

    def route(self, route: Route) -> FollowedRoute:
        survey = self._survey
        controllers = [self._controllers[str(entry)] for entry in entries_of(route, survey.routing)]
        behind = []
        for backend in route.backends:
            to_pods = backends.follow(backend, route, controllers, survey, self._facts)
            behind.append(Section(Stage.BACKEND, f"backend {backend}", tuple(to_pods)))
        hops = []
        if isinstance(route, Ingress):
            hops.append(ingresses.ingress_class(route, controllers[0], survey.routing))
            hops += ingresses.settings(route, controllers[0], survey)
            if survey.miss is Miss.LISTENER and not any(hop.state is State.FAIL for hop in hops):
                hops.append(entry_points.hop(route, controllers[0], survey, self._facts))
            hops.append(self._address(route, hops))
            hops += ingresses.certificates(route, survey)
        elif isinstance(route, IngressRoute):
            hops += ingress_routes.hops(route, controllers[0], survey, self._facts)
            hops += ingresses.certificates(route, survey)
        elif isinstance(route, HTTPRoute):
            hops += gateways.parents(route, survey, self._facts)
            if self._has_all_rules(route) and not any(section.fails for section in behind):
                hops += gateways.references(route)
        hops += rules.rules(route, controllers, survey.routing)
        asked: dict[Backend, Section] = {}
        opaque = []
        for controller in controllers:
            chain = Chain(route, controller, survey)
            opaque += [f"the middleware {reference}" for reference in chain.opaque]
            if controller_settings.has_unread_config(controller, survey):
                opaque.append(f"ConfigMap {controller.config_map}")
            on_the_way = [*chain.hops, *allow_lists.hops(route, controller, chain, survey, self._facts)]
            on_the_way = [*controller_settings.hops(route, controller, survey), *_if_obeyed(on_the_way, controller)]
            hops += [hop for hop in on_the_way if hop not in hops]
            for login in logins.of_route(route, controller, chain, survey, self._facts):
                to_login = _if_obeyed(logins.hops(login, self._facts), controller)
                asked[login] = Section(Stage.BACKEND, f"the login service {login}", tuple(to_login))
        if not any(hop.state is State.FAIL for hop in hops):
            hops += rules.choice(survey)
            hops += rules.application(route)
        sections = (self._section(route, hops), *asked.values(), *behind)
        return FollowedRoute(route, tuple(controllers), sections, tuple(asked), tuple(opaque))

    def _has_all_rules(self, route: HTTPRoute) -> bool:
        """Return whether the survey kept all of a route's rules. If not, its conditions may be about one that was left out."""
        originals = [original for original in self._survey.routing.http_routes if original.key == route.key]
        return all(len(original.rules) == len(route.rules) and original.backends == route.backends for original in originals)

    def _section(self, subject: Named, hops: Sequence[Hop]) -> Section:
        """Return an object's section. If its last Event is a Warning, that is only a remark: an Event outlives its cause."""
        events = [event for event in self._facts.visible_events if event.object == str(subject)]
        warnings = [event for event in events[-1:] if event.type == "Warning"]
        remarks = tuple(Step("last Event", f"{event.reason} at {event.at}: {event.note}", "Event") for event in warnings)
        return Section(Stage.ROUTING, str(subject), tuple(hops), remarks)


def _if_obeyed(hops: Iterable[Hop], controller: Controller) -> Iterator[Hop]:
    """Yield the hops, with findings downgraded to "not tested" if the controller is unknown and may ignore the annotations."""
    for hop in hops:
        if hop.findings and controller.product not in {"traefik", "nginx"}:
            yield Hop(hop.name, State.NOT_TESTED, f"{hop.findings[0].text}, if this controller follows that annotation")
        else:
            yield hop


def _is_exposed_otherwise(service: Service, explanation: Explanation) -> bool:
    if explanation.reason == "OTHER_CLASS":
        return bool(external_addresses(service))
    return explanation.reason == "NOT_LOAD_BALANCER"


def _summary(sections: Sequence[Section]) -> tuple[str, str]:
    places = grouped((hop.state, f"{section.title} ({hop.label})") for section in sections for hop in section.hops)
    hops = [hop for section in sections for hop in section.hops]
    untested = [hop.label for hop in hops if hop.state is State.NOT_TESTED]
    if State.FAIL in places:
        failures = f"Fails at {join_limited(list(dict.fromkeys(places[State.FAIL])), 4)}."
        return "FAIL", f"{failures} {not_checked.sentence(untested)}".rstrip()
    unchecked = not_checked.sentence(["a request", *untested])
    address_is_known = any(hop.name == addresses.ADDRESS and hop.state is not State.NOT_TESTED for hop in hops)
    announcement_is_known = all(section.explanation.certain for section in sections if section.explanation is not None)
    if not (address_is_known and announcement_is_known):
        return "UNKNOWN", f"Cannot tell whether requests reach a controller. {unchecked}"
    if State.WARN in places:
        return "WARN", f"Requests may fail at {join_limited(list(dict.fromkeys(places[State.WARN])), 4)}. {unchecked}"
    return "PARTIAL", f"No fault found, but {unchecked}"
