"""The kinds of object in the API: group, version, plural name, and the view that decodes each.

A Resource is all that list, watch and patch need to know about a kind. Custom resources decode to RawObject, so that one
invalid object never stops the watch of the others.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote

import msgspec

from config.kinds import GROUP, KINDS
from metallb_py.kube import objects


class Unreadable(msgspec.DecodeError):
    """Decoding an object failed unexpectedly; the cause is the exception."""


class Resource[T: objects.KeyedObject](msgspec.Struct, frozen=True):
    """A kind of object as the API serves it. `group` is empty for core/v1."""

    group: str
    version: str
    plural: str
    kind: str
    view: type[T]
    namespaced: bool = True

    @property
    def api_version(self) -> str:
        """The value of apiVersion in its objects."""
        return f"{self.group}/{self.version}" if self.group else self.version

    def path(self, *, namespace: str | None = None, name: str | None = None, subresource: str = "") -> str:
        """Return the URL path of the collection (in all namespaces if none is given), of one object, or of a subresource."""
        parts = ["/apis", self.group] if self.group else ["/api"]
        parts.append(self.version)
        if namespace is not None and self.namespaced:
            parts += ["namespaces", quote(namespace, safe="")]
        parts.append(self.plural)
        if name is not None:
            parts.append(quote(name, safe=""))
        if subresource:
            parts.append(subresource)
        return "/".join(parts)

    def raw(self) -> Resource[objects.RawObject]:
        """Return the same kind, decoded to whole documents: a read before a PUT must lose nothing."""
        return Resource(self.group, self.version, self.plural, self.kind, objects.RawObject, self.namespaced)

    def reduced[K: objects.KeyedObject](self, reduce: Callable[[T], K]) -> Resource[K]:
        """Return the same kind, but keep only what this function returns for each object."""
        view: type[Any] = self.view
        return _Reduced(self.group, self.version, self.plural, self.kind, view, self.namespaced, reduce=reduce, whole=self)

    def decode(self, document: bytes | msgspec.Raw) -> T:
        """Return the object in a JSON document.

        Raises:
            msgspec.DecodeError: a field that we read has the wrong type, and the message has its path; or it is Unreadable.
        """
        try:
            return self._read(document)
        except msgspec.DecodeError, UnicodeDecodeError:
            raise
        except Exception as error:  # Nested too deep, or a bug of ours: only this object is affected.
            raise Unreadable(f"{type(error).__name__}: {error}") from error

    def _read(self, document: bytes | msgspec.Raw) -> T:
        if self.view is objects.RawObject:
            whole: dict[str, Any] = msgspec.json.decode(document)
            return self.from_mapping(whole)
        return msgspec.json.decode(document, type=self.view)

    def from_mapping(self, document: Mapping[str, Any]) -> T:
        """Return the object in an already parsed document."""
        if self.view is objects.RawObject:
            return msgspec.convert({"metadata": document.get("metadata", {}), "document": document}, self.view)
        return msgspec.convert(document, self.view)


class _Reduced[K: objects.KeyedObject](Resource[K], frozen=True, kw_only=True):
    """A Resource whose objects are reduced as soon as they are decoded."""

    whole: Resource[Any]
    reduce: Callable[[Any], K]

    def _read(self, document: bytes | msgspec.Raw) -> K:
        return self.reduce(self.whole.decode(document))

    def from_mapping(self, document: Mapping[str, Any]) -> K:
        return self.reduce(self.whole.from_mapping(document))


SERVICES = Resource("", "v1", "services", "Service", objects.Service)
NODES = Resource("", "v1", "nodes", "Node", objects.Node, namespaced=False)
NAMESPACES = Resource("", "v1", "namespaces", "Namespace", objects.Namespace, namespaced=False)
PODS = Resource("", "v1", "pods", "Pod", objects.Pod)
SECRETS = Resource("", "v1", "secrets", "Secret", objects.Secret)
CONFIG_MAPS = Resource("", "v1", "configmaps", "ConfigMap", objects.ConfigMap)
EVENTS = Resource("", "v1", "events", "Event", objects.RawObject)
ENDPOINT_SLICES = Resource("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice", objects.EndpointSlice)
LEASES = Resource("coordination.k8s.io", "v1", "leases", "Lease", objects.RawObject)
DEPLOYMENTS = Resource("apps", "v1", "deployments", "Deployment", objects.RawObject)
CONTROLLER_REVISIONS = Resource("apps", "v1", "controllerrevisions", "ControllerRevision", objects.RawObject)
DAEMON_SETS = Resource("apps", "v1", "daemonsets", "DaemonSet", objects.RawObject)
INGRESSES = Resource("networking.k8s.io", "v1", "ingresses", "Ingress", objects.RawObject)
NETWORK_POLICIES = Resource("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy", objects.RawObject)
INGRESS_CLASSES = Resource("networking.k8s.io", "v1", "ingressclasses", "IngressClass", objects.RawObject, namespaced=False)


def resource_of(kind: str) -> Resource[objects.RawObject]:
    """Return the storage version of one of our kinds."""
    known = KINDS[kind]
    return Resource(GROUP, known.storage.name, known.plural, known.name, objects.RawObject)


IP_ADDRESS_POOLS = resource_of("IPAddressPool")
L2_ADVERTISEMENTS = resource_of("L2Advertisement")
SERVICE_L2_STATUSES = resource_of("ServiceL2Status")
SERVICE_BGP_STATUSES = resource_of("ServiceBGPStatus")
