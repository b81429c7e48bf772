"""Ingresses, HTTPRoutes, IngressRoutes, Gateways and their classes, reduced to what decides the way of a request."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, IntEnum, auto
from typing import Final

from config.model import Selector
from lbctl.routes.url import Url
from metallb_py.kube.objects import Condition, RawObject

CLASS_ANNOTATION: Final = "kubernetes.io/ingress.class"


class PathMatch(Enum):
    """How a rule compares its path with that of a request."""

    EXACT = auto()
    PREFIX = auto()
    PATTERN = auto()
    """The controller decides: it may be a prefix or a regular expression."""
    DEFAULT = auto()
    """The default backend, for requests that no rule matches."""


class Fit(IntEnum):
    """Whether a request meets a condition. Only NO is false, and min() combines several."""

    NO = 0
    MAYBE = 1
    YES = 2

    @classmethod
    def of(cls, condition: object) -> Fit:
        """Return YES or NO."""
        return cls.YES if condition else cls.NO


class Miss(Enum):
    """Why a rule does not take a request, although its host and path match."""

    LISTENER = "it is not served for this scheme and port"
    ADDRESS = "the URL leads to another controller"
    CONDITIONS = "a plain GET lacks the method, header or query that it needs"


@dataclass(frozen=True, slots=True)
class Backend:
    """Where a rule sends requests. `key` is namespace/name, and `port` the number or name of a Service's port."""

    key: str
    port: int | str = 0
    kind: str = "Service"

    @property
    def is_built_in(self) -> bool:
        """Whether Traefik answers itself, as for its dashboard, or for the placeholder behind a redirect."""
        return self.key.endswith("@internal")

    def __str__(self) -> str:
        return f"{self.key}:{self.port}" if self.kind == "Service" else f"{self.kind} {self.key}"


@dataclass(frozen=True, slots=True)
class Rule:
    """One host and path, with its backends. An empty host stands for all."""

    host: str
    path: str
    match: PathMatch
    backends: tuple[Backend, ...]
    needs: tuple[str, ...] = ()
    """What a request must also have, such as "header cookie", "query parameter id" or "method POST"."""
    has_filters: bool = False
    unknown: tuple[str, ...] = ()
    """The conditions that lbctl does not evaluate, such as "ClientIP"."""
    priority: int = 0
    """Traefik's priority of an IngressRoute's rule. In an HTTPRoute it counts down to 1 for the last rule."""
    specificity: int = 0
    """In an HTTPRoute, 1000 for a match on the method, 100 for each header, and 10 for each query parameter."""
    middlewares: tuple[str, ...] = ()
    """The Middlewares that it names, as namespace/name or as name@provider."""
    mistake: str = ""
    """What every version of Traefik rejects in its `match`."""
    old_syntax: str = ""
    """What only the syntax of Traefik 2 allows in it."""

    def __str__(self) -> str:
        return "any other request" if self.match is PathMatch.DEFAULT else f"{self.host or '*'}{self.path}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Named:
    """An object whose class is named after its kind. `key` is namespace/name."""

    key: str
    is_new: bool = False
    """Whether it was created so recently that its controller may not have written a status yet."""

    @property
    def kind(self) -> str:
        """Its kind in the API."""
        return type(self).__name__

    @property
    def namespace(self) -> str:
        """Its namespace."""
        return self.key.partition("/")[0]

    @property
    def name(self) -> str:
        """Its name."""
        return self.key.partition("/")[2]

    def __str__(self) -> str:
        return f"{self.kind} {self.key}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Route(Named):
    """What all kinds of route have in common."""

    rules: tuple[Rule, ...] = ()
    unknown_settings: tuple[str, ...] = ()
    """Its fields and annotations that known_settings.py does not list."""

    @property
    def backends(self) -> tuple[Backend, ...]:
        """The distinct backends of all rules."""
        return tuple(dict.fromkeys(backend for rule in self.rules for backend in rule.backends))

    @property
    def backend_services(self) -> tuple[str, ...]:
        """The Services among them, as namespace/name. They need not exist."""
        return tuple(dict.fromkeys(backend.key for backend in self.backends if backend.kind == "Service"))


@dataclass(frozen=True, slots=True)
class Certificate:
    """An entry of an Ingress's spec.tls. `secret` is namespace/name, or empty for the controller's default."""

    hosts: tuple[str, ...]
    secret: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Ingress(Route):
    """An Ingress. `addresses` are the IPs and host names in its status."""

    class_name: str = ""
    addresses: tuple[str, ...] = ()
    certificates: tuple[Certificate, ...] = ()
    annotations: Mapping[str, str] = field(default_factory=dict)

    @property
    def wanted_class(self) -> str:
        """The class that its spec or the legacy annotation names."""
        return self.class_name or self.annotations.get(CLASS_ANNOTATION, "")


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressRoute(Route):
    """Traefik's IngressRoute."""

    class_name: str = ""
    entry_points: tuple[str, ...] = ()
    has_tls: bool = False
    is_in_old_group: bool = False
    certificates: tuple[Certificate, ...] = ()

    @property
    def addresses(self) -> tuple[str, ...]:
        """Always empty, because an IngressRoute has no status."""
        return ()


@dataclass(frozen=True, slots=True)
class OtherRoute:
    """A route of a kind that lbctl does not follow. `hosts` are the words in its spec that look like host names."""

    kind: str
    key: str
    hosts: frozenset[str] = frozenset()

    def __str__(self) -> str:
        return f"{self.kind} {self.key}"


@dataclass(frozen=True, slots=True)
class Parent:
    """The Gateway that an HTTPRoute asks for, and what that Gateway's controller has answered."""

    key: str
    kind: str = "Gateway"
    section: str = ""
    port: int = 0
    conditions: tuple[Condition, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class HTTPRoute(Route):
    """An HTTPRoute."""

    parents: tuple[Parent, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Listener:
    """A listener of a Gateway. `routes_from` is Same, All or Selector."""

    name: str
    port: int
    protocol: str
    host: str
    routes_from: str
    namespaces: Selector
    attached_routes: int
    conditions: tuple[Condition, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Gateway(Named):
    """A Gateway. `addresses` are the IPs and host names in its status."""

    class_name: str
    addresses: tuple[str, ...]
    listeners: tuple[Listener, ...]
    conditions: tuple[Condition, ...]


type Entry = Ingress | Gateway | IngressRoute
"""An object that a controller serves directly."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ControllerClass:
    """An IngressClass or a GatewayClass."""

    name: str
    controller: str
    is_default: bool
    labels: Mapping[str, str]
    conditions: tuple[Condition, ...]


class ListOutcome(Enum):
    """The result of listing a kind in all namespaces."""

    COMPLETE = auto()
    FORBIDDEN = auto()
    UNKNOWN = auto()
    """The request failed, or was not made."""


@dataclass(frozen=True, slots=True)
class Listed[T]:
    """The objects of a kind that could be read."""

    items: tuple[T, ...] = ()
    outcome: ListOutcome = ListOutcome.UNKNOWN

    @property
    def complete(self) -> bool:
        """Whether an object that is missing here does not exist."""
        return self.outcome is ListOutcome.COMPLETE

    def __iter__(self) -> Iterator[T]:
        return iter(self.items)


@dataclass(frozen=True, slots=True)
class Routing:
    """All objects of a cluster that route requests."""

    ingresses: Listed[Ingress] = field(default_factory=Listed)
    ingress_classes: Listed[ControllerClass] = field(default_factory=Listed)
    http_routes: Listed[HTTPRoute] = field(default_factory=Listed)
    gateways: Listed[Gateway] = field(default_factory=Listed)
    gateway_classes: Listed[ControllerClass] = field(default_factory=Listed)
    ingress_routes: Listed[IngressRoute] = field(default_factory=lambda: Listed(outcome=ListOutcome.COMPLETE))
    other_routes: tuple[OtherRoute, ...] = ()
    unlisted: Mapping[str, ListOutcome] = field(default_factory=dict)
    """The custom resources for routes and Gateways that could not be listed in all namespaces, by their plural."""

    @property
    def routes(self) -> tuple[Route, ...]:
        """The Ingresses, HTTPRoutes and IngressRoutes."""
        return (*self.ingresses, *self.http_routes, *self.ingress_routes)

    def gateway(self, parent: Parent) -> Gateway | None:
        """Return the Gateway that a route asks for."""
        if parent.kind != "Gateway":
            return None
        return next((gateway for gateway in self.gateways if gateway.key == parent.key), None)

    def class_of(self, entry: Entry) -> ControllerClass | None:
        """Return the class that an object names, or else the default IngressClass."""
        if isinstance(entry, IngressRoute):
            return None
        if isinstance(entry, Gateway):
            classes = [known for known in self.gateway_classes if known.name == entry.class_name]
        elif entry.wanted_class:
            classes = [known for known in self.ingress_classes if known.name == entry.wanted_class]
        else:
            classes = [known for known in self.ingress_classes if known.is_default]
        return classes[0] if classes else None


@dataclass(frozen=True, slots=True)
class Survey:
    """The objects on the path of the requests that the user asks about. `routes` have only the rules that take those."""

    routing: Routing = field(default_factory=Routing)
    entries: tuple[Entry, ...] = ()
    routes: tuple[Route, ...] = ()
    all_listeners: bool = False
    """Whether it is about a whole Gateway."""
    url: Url | None = None
    resolved: tuple[str, ...] = ()
    """The IPs of the URL's host on this machine."""
    secrets: Mapping[str, bool | None] = field(default_factory=dict)
    """Whether each TLS Secret exists; None if that is unknown."""
    policies: Listed[RawObject] = field(default_factory=Listed)
    grants: Listed[RawObject] = field(default_factory=Listed)
    middlewares: frozenset[str] | None = None
    """The keys of Traefik's Middlewares; None unless all could be listed."""
    doubts: tuple[str, ...] = ()
    """Why the controller may choose another rule for the URL."""
    miss: Miss | None = None
    """Set if no route takes the URL: why the closest one, which is in `routes`, does not."""
    elsewhere: frozenset[str] = frozenset()
    """The routes of controllers to which the URL does not lead."""
    middleware_objects: tuple[RawObject, ...] = ()
    config_maps: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """The data of ingress-nginx's ConfigMaps that could be read, by key."""
