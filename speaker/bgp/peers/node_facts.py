"""Collects the NodeFacts that BGP sessions depend on, from the Node object, the links and Secrets."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from config.model import InterfaceAddress, InterfaceName, NodeName
from metallb_py.kube import objects
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.store import Store
from speaker.bgp.peers.model import NodeFacts
from speaker.inputs.secret_cache import SecretView
from speaker.inputs.stores import internal_ips


def collect(
    nodes: Store[objects.Node],
    secrets: Store[SecretView],
    me: NodeName,
    namespace: str,
    links: Mapping[InterfaceName, tuple[InterfaceAddress, ...]],
    deprecated: frozenset[InterfaceAddress],
    vrfs: Mapping[InterfaceName, InterfaceName] = MappingProxyType({}),
    *,
    can_bind_to_device: bool = True,
) -> NodeFacts:
    """Return the node's labels, addresses and Secrets that BGP sessions depend on.

    The caller adds what is learned from routers.
    """
    node = nodes.get(ObjectKey(me))
    labels = None if node is None else node.metadata.labels
    return NodeFacts(
        node=me,
        namespace=namespace,
        labels=MappingProxyType(labels or {}),
        links=links,
        deprecated=deprecated,
        vrfs=vrfs,
        node_addresses=tuple(internal_ips(nodes, me)),
        secrets=_passwords(secrets),
        can_bind_to_device=can_bind_to_device,
    )


def _passwords(secrets: Store[SecretView]) -> dict[str, bytes]:
    passwords = {}
    for secret in secrets.snapshot().values():
        if secret.password is not None:
            _namespace, _, name = secret.key.rpartition("/")
            passwords[name] = secret.password
    return passwords
