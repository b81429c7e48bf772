"""How Traefik routes: what its flags say about entry points and providers, and how it compares paths and ranks rules. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from lbctl.facts.model import PodInfo
from lbctl.routes import matching
from lbctl.routes.flags import common_flags, unwatched, values_of
from lbctl.routes.model import CLASS_ANNOTATION, Fit, HTTPRoute, Ingress, IngressRoute, Named, PathMatch, Route, Rule
from metallb_py.kube.objects import Service

ROUTER: Final = "traefik.ingress.kubernetes.io/router"
CRD_PROVIDER: Final = "providers.kubernetescrd"
INGRESS_PROVIDER: Final = "providers.kubernetesingress"
NGINX_PROVIDER: Final = "providers.kubernetesingressnginx"
GATEWAY_PROVIDER: Final = "providers.kubernetesgateway"
CROSS_NAMESPACE: Final = f"{CRD_PROVIDER}.allowcrossnamespace"
_KNOWN_OPTIONS: Final = {
    CRD_PROVIDER: "namespaces|ingressclass|allow(crossnamespace|emptyservices|externalnameservices)",
    INGRESS_PROVIDER: "namespaces|ingressclass|allow(empty|externalname)services|ingressendpoint.*|strictprefixmatching",
    NGINX_PROVIDER: "publishservice|publishstatusaddress|https?entrypoint",
    GATEWAY_PROVIDER: "statusaddress.*|experimentalchannel",
}
"""A pattern for each provider's options that lbctl judges, or that drop no route. Any other is reported as not checked."""
_INTERNAL_ENTRY_POINT: Final = "traefik"
_STRICT_PREFIXES: Final = f"{INGRESS_PROVIDER}.strictprefixmatching"
_LOWEST_PRIORITY: Final = -(2**31)
_INGRESS_MATCHERS: Final = {"Path": PathMatch.EXACT, "PathPrefix": PathMatch.PREFIX, "PathRegexp": PathMatch.PATTERN}
_PROGRAM: Final = re.compile(r"(.*[/-])?traefik(-hub)?([:@][^/]*)?")
"""Its image or command, but not traefik/whoami or traefik-forward-auth."""
_VERSION: Final = re.compile(r"[^@]*traefik:v?(\d)\b.*")
_TCP_ADDRESS: Final = re.compile(r".*:(\d{1,5})(?:/tcp)?", re.IGNORECASE)


def is_traefik(pod: PodInfo) -> bool:
    """Return whether a Pod runs Traefik."""
    return any(_PROGRAM.fullmatch(word) for word in (*pod.images, *pod.arguments[:1]))


class Settings:
    """The static configuration of some Pods. If it comes from a file or from variables, it is not `known`."""

    def __init__(self, pods: Iterable[PodInfo] | None) -> None:
        self._pods = tuple(pods or ())
        self._flags = common_flags(self._pods)
        self.known = any(name.startswith("providers.") for name in self._flags)
        self.ports: dict[str, int] = {}
        """The TCP ports of the entry points, by their names in lower case."""
        for flag, value in self._flags.items():
            name = re.fullmatch(r"entrypoints\.([^.]+)\.address", flag)
            address = _TCP_ADDRESS.fullmatch(value)
            if name and address:
                self.ports[name[1]] = int(address[1])

    @property
    def version(self) -> int | None:
        """Its major version, if the tags of all Pods' images name the same."""
        tags = [_VERSION.fullmatch(image) for pod in self._pods for image in pod.images]
        versions = {int(tag[1]) for tag in tags if tag}
        return versions.pop() if len(versions) == 1 else None

    def is_on(self, option: str) -> bool:
        """Return whether an option is on. Any flag below it turns it on too, as --a.b.c does for a.b."""
        is_named = any(f"{flag}.".startswith(f"{option}.") for flag in self._flags)
        return is_named and self._flags.get(option, "").lower() != "false"

    def provider_of(self, route: Named) -> str:
        """Return the provider that reads a route or a Gateway."""
        if not isinstance(route, Ingress):
            return CRD_PROVIDER if isinstance(route, IngressRoute) else GATEWAY_PROVIDER
        if self.known and not self.is_on(NGINX_PROVIDER):
            return INGRESS_PROVIDER
        may_be_any_class = self.known and (self.is_on(f"{NGINX_PROVIDER}.ingressclass") or not self.is_on(INGRESS_PROVIDER))
        return NGINX_PROVIDER if has_nginx_class(route) or may_be_any_class else INGRESS_PROVIDER

    def unknown_flags(self, provider: str) -> list[str]:
        """Return the flags of a provider that may make it drop a route."""
        known = re.compile(rf"{provider}\.({_KNOWN_OPTIONS[provider]}|throttleduration)")
        return [f"--{flag}" for flag in self._flags if flag.startswith(f"{provider}.") and not known.fullmatch(flag)]

    def entry_point_at(self, ports: Collection[int]) -> str:
        """Return the entry point on one of the Pods' ports; empty if none is known."""
        return next((name for name, port in self.ports.items() if port in ports), "")

    def entry_points_of(self, route: Ingress | IngressRoute) -> list[str]:
        """Return the entry points that a route names, or else the default ones."""
        defaults = [name for name in self.ports if self.is_on(f"entrypoints.{name}.asdefault")]
        named = [name.lower() for name in _named_entry_points(route)]
        return named or defaults or [name for name in self.ports if name != _INTERNAL_ENTRY_POINT]

    def middlewares_at(self, entry_point: str) -> list[str]:
        """Return the middlewares that an entry point adds to all its routes."""
        return values_of(self._flags.get(f"entrypoints.{entry_point}.http.middlewares", ""))

    def redirects(self, entry_point: str) -> bool:
        """Return whether an entry point answers every request with a redirect."""
        return self.is_on(f"entrypoints.{entry_point}.http.redirections")

    def scheme_of(self, route: Ingress | IngressRoute, entry_point: str) -> str:
        """Return the only scheme with which an entry point serves a route."""
        return "https" if asks_for_tls(route) or self.is_on(f"entrypoints.{entry_point}.http.tls") else "http"

    def fit(self, route: Ingress | IngressRoute, scheme: str, ports: Collection[int]) -> Fit:
        """Return whether a route is served for a scheme, on one of the Pods' ports."""
        if isinstance(route, IngressRoute) and self.obstacle(route):
            return Fit.NO
        entry_point = self.entry_point_at(ports)
        if self.redirects(entry_point):
            # The client comes back with HTTPS, so the route of that request is the one to follow.
            has_https = any(self.scheme_of(route, name) == "https" for name in self.entry_points_of(route))
            return Fit.YES if has_https else Fit.MAYBE
        if scheme == "http" and asks_for_tls(route):
            return Fit.NO
        if not entry_point:
            is_usual = not _named_entry_points(route) and (scheme == "http" or asks_for_tls(route))
            return Fit.YES if is_usual else Fit.MAYBE
        if has_nginx_class(route):
            return Fit.YES
        fit = Fit.of(entry_point in self.entry_points_of(route) and scheme == self.scheme_of(route, entry_point))
        has_selector = self.is_on(f"{self.provider_of(route)}.labelselector")
        return min(fit, Fit.MAYBE) if has_selector else fit

    def obstacle(self, route: Ingress | IngressRoute) -> tuple[str, str] | None:
        """Return why a route is not served, and the remedy."""
        provider = self.provider_of(route)
        if provider == NGINX_PROVIDER:
            return None
        is_old = isinstance(route, IngressRoute) and route.is_in_old_group
        why_unread = self.why_unread(provider, route.kind, route.namespace, is_old=is_old)
        if why_unread or not self.known:
            return why_unread
        return self._other_class(route, provider) or self._no_entry_point(route)

    def _other_class(self, route: Ingress | IngressRoute, provider: str) -> tuple[str, str] | None:
        own_class = self._flags.get(f"{provider}.ingressclass", "")
        classes = values_of(own_class)
        if isinstance(route, IngressRoute) and not own_class:
            classes = ["traefik", ""]
        wanted = route.wanted_class if isinstance(route, Ingress) else route.class_name
        if not classes or wanted in classes or route.addresses:
            return None
        field = "spec.ingressClassName" if isinstance(route, Ingress) else f"the annotation {CLASS_ANNOTATION}"
        advice = f"Set {field} to {classes[0]}, or change --{provider}.ingressclass."
        return f"this Traefik takes only routes of class {classes[0]}", advice

    def _no_entry_point(self, route: Ingress | IngressRoute) -> tuple[str, str] | None:
        """The names of entry points are the only part of a flag whose case counts."""
        names = (re.match(r"(?i)--entrypoints\.([^.=]+)", argument) for pod in self._pods for argument in pod.arguments)
        existing = {name[1] for name in names if name}
        wanted = _named_entry_points(route)
        if not existing or not wanted or {*existing, _INTERNAL_ENTRY_POINT}.intersection(wanted):
            return None
        field = f"the annotation {ROUTER}.entrypoints" if isinstance(route, Ingress) else "spec.entryPoints"
        return f"Traefik has no entry point {', '.join(wanted)}; it has {', '.join(sorted(existing))}", f"Correct {field}."

    def why_unread(self, provider: str, kind: str, namespace: str, *, is_old: bool) -> tuple[str, str] | None:
        """Return why a provider does not read an object, and the remedy. `is_old` is about the API group."""
        if is_old and self.version == 3:
            advice = f"Create the {kind} with apiVersion: traefik.io/v1alpha1."
            return "Traefik 3 ignores the API group traefik.containo.us", advice
        if self.known and not self.is_on(provider):
            return f"this Traefik reads no {kind}", f"Start it with --{provider}."
        return unwatched(self._flags, f"{provider}.namespaces", kind, namespace)

    def mistake_in(self, rule: Rule) -> str:
        """Return what it is known to reject in the `match` of a rule."""
        has_new_syntax = self.version == 3 and self.known and self._flags.get("core.defaultrulesyntax") != "v2"
        if rule.old_syntax and has_new_syntax:
            return f"{rule.old_syntax}, which only Traefik 2 accepts"
        return rule.mistake

    def doubts(self, route: Route) -> Iterator[str]:
        """Yield what may keep it from serving a route. An IngressRoute has no status that would tell."""
        yield from self.unknown_flags(self.provider_of(route))
        if not isinstance(route, IngressRoute):
            return
        if route.is_in_old_group and self.version is None:
            yield "whether this Traefik still reads traefik.containo.us"
        if self.version == 2 or self._flags.get("core.defaultrulesyntax") == "v2":
            yield "a match in the syntax of Traefik 2"
        elif self.version is None:
            yield from (rule.old_syntax for rule in route.rules if rule.old_syntax)

    def backend_obstacle(self, route: Route, service: Service) -> tuple[str, str] | None:
        """Return why a route may not use a Service, and the remedy."""
        provider = self.provider_of(route)
        if provider not in {CRD_PROVIDER, INGRESS_PROVIDER} or not self.is_on(provider):
            return None
        needed = {}
        if service.metadata.namespace != route.namespace:
            needed["allowcrossnamespace"] = "in another namespace"
        if service.spec.type == "ExternalName":
            needed["allowexternalnameservices"] = "an ExternalName Service"
        for option, what in needed.items():
            if not self.is_on(f"{provider}.{option}"):
                return f"it is {what}, which this Traefik does not allow", f"Start Traefik with --{provider}.{option}=true."
        return None


def path_fit(route: Route, rule: Rule, path: str, settings: Settings) -> Fit:
    """Compare a path as Traefik does. Outside the Gateway API, a prefix is plain text: /api matches /api-docs."""
    if has_nginx_class(route):
        return matching.path_fit(route, rule, path)
    match = _path_matcher(route, rule)
    if match is PathMatch.EXACT:
        return Fit.of(path == rule.path)
    if match is PathMatch.PATTERN:
        has_alternatives = "|" in re.sub(r"\([^()]*\)", "", rule.path)
        start = matching.literal_path(rule)
        may_match = path.startswith(start) if rule.path.startswith("^") else start in path
        return Fit.MAYBE if may_match or has_alternatives else Fit.NO
    by_text = Fit.of(path.startswith(rule.path))
    by_segments = Fit.of(matching.has_prefix(path, rule.path))
    if isinstance(route, IngressRoute):
        return by_text
    if isinstance(route, HTTPRoute) or settings.is_on(_STRICT_PREFIXES):
        return by_segments
    return by_text if settings.known or by_text == by_segments else Fit.MAYBE


def _path_matcher(route: Route, rule: Rule) -> PathMatch:
    if isinstance(route, Ingress) and rule.match is PathMatch.PATTERN:
        return _INGRESS_MATCHERS.get(route.annotations.get(f"{ROUTER}.pathmatcher", ""), PathMatch.PREFIX)
    return rule.match


def priorities(route: Route, rule: Rule, listener_host: str, settings: Settings) -> tuple[int, int]:
    """Return the lowest and the highest priority that Traefik may give a rule. The rule with the higher one wins."""
    if isinstance(route, Ingress):
        return _ingress_priorities(route, rule, settings)
    if isinstance(route, IngressRoute):
        return rule.priority, rule.priority
    if rule.match is PathMatch.EXACT:
        of_path = 100_000
    else:
        of_path = 1 if (rule.match, rule.path) == (PathMatch.PREFIX, "/") else 10_000 + 100 * len(rule.path)
    base = of_path + rule.specificity + rule.priority
    # The longest of the hosts that the route and the listener have in common counts.
    hosts = [listener_host, *(sibling.host for sibling in route.rules)]
    return base + len(rule.host), base + max(map(len, hosts))


def _ingress_priorities(ingress: Ingress, rule: Rule, settings: Settings) -> tuple[int, int]:
    """Return the range of priorities. The default is the length of the rule in Traefik's syntax, which varies by version."""
    annotated = ingress.annotations.get(f"{ROUTER}.priority", "")
    if rule.match is PathMatch.DEFAULT:
        return _LOWEST_PRIORITY, _LOWEST_PRIORITY
    if re.fullmatch(r"-?[1-9]\d{0,18}", annotated):
        return int(annotated), int(annotated)
    hosts = [f"Host(`{rule.host}`) && " if rule.host else ""]
    if rule.host.startswith("*"):
        domain = rule.host[1:].replace(".", r"\.")
        hosts.append(f"HostRegexp(`^[a-zA-Z0-9-]+{domain}$`) && ")
    match = _path_matcher(ingress, rule)
    matcher = next(name for name, meaning in _INGRESS_MATCHERS.items() if meaning is match)
    paths = [f"{matcher}(`{rule.path}`)"]
    if match is PathMatch.PREFIX and rule.path != "/":
        bare = rule.path.removesuffix("/")
        strict = f"(Path(`{bare}`) || PathPrefix(`{bare}/`))"
        if not settings.known or has_nginx_class(ingress):
            paths.append(strict)
        elif settings.is_on(_STRICT_PREFIXES):
            paths = [strict]
    lengths = [len(host + path) for host in hosts for path in paths]
    return min(lengths), max(lengths)


def has_nginx_class(route: Route) -> bool:
    """Return whether a route is an Ingress of an nginx class, which Traefik serves with its imitation of ingress-nginx."""
    return isinstance(route, Ingress) and "nginx" in route.wanted_class


def _named_entry_points(route: Ingress | IngressRoute) -> list[str]:
    if isinstance(route, IngressRoute):
        return list(route.entry_points)
    return values_of(route.annotations.get(f"{ROUTER}.entrypoints", ""))


def asks_for_tls(route: Ingress | IngressRoute) -> bool:
    """Return whether a route is only for HTTPS. The spec.tls of an Ingress only supplies certificates."""
    if isinstance(route, IngressRoute):
        return route.has_tls
    has_options = any(key.startswith(f"{ROUTER}.tls.") for key in route.annotations)
    return route.annotations.get(f"{ROUTER}.tls", str(has_options)).lower() == "true"
