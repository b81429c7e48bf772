"""Default-deny NetworkPolicies for the namespace `default`, with the exceptions that the testbed's applications need.

Only a cluster with a real CNI enforces them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from lab.harness import two_tiers
from lab.network.topology import API_PORT

_ANYWHERE: Final = ()
_DNS_PODS: Final = {
    "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
    "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
}


def default_deny(udp_port: int) -> list[dict[str, Any]]:
    """Return the policies. `udp_port` is that of the app `udp-echo`."""
    return [
        _policy("default-deny", podSelector={}, policyTypes=["Ingress", "Egress"]),
        allow_in("web", 80),
        allow_in("udp-echo", udp_port, protocol="UDP"),
        allow_in("ingress", 80),
        allow_in("ingress", two_tiers.ENTRY_PORT),
        allow_out("ingress", API_PORT),
        allow_out("ingress", 80, [pods_of("frontend"), pods_of("backend")]),
        allow_in("frontend", 80, [pods_of("ingress")]),
        allow_out("frontend", 53, [_DNS_PODS], protocol="UDP"),
        allow_out("frontend", 80, [pods_of("backend")]),
        allow_in("backend", 80, [pods_of("ingress"), pods_of("frontend")]),
    ]


def pods_of(app: str) -> dict[str, Any]:
    """Return the Pods of an app as a policy's peer."""
    return {"podSelector": {"matchLabels": {"app": app}}}


def allow_in(app: str, port: int, sources: Sequence[object] = _ANYWHERE, *, protocol: str = "TCP") -> dict[str, Any]:
    """Return a policy that admits connections to a port of an app's Pods."""
    rule = {"from": list(sources), "ports": [{"port": port, "protocol": protocol}]}
    return _policy(f"{app}-in-{port}", **pods_of(app), policyTypes=["Ingress"], ingress=[rule])


def allow_out(app: str, port: int, destinations: Sequence[object] = _ANYWHERE, *, protocol: str = "TCP") -> dict[str, Any]:
    """Return a policy that lets an app's Pods connect to a port."""
    rule = {"to": list(destinations), "ports": [{"port": port, "protocol": protocol}]}
    return _policy(f"{app}-out-{port}", **pods_of(app), policyTypes=["Egress"], egress=[rule])


def _policy(name: str, **spec: object) -> dict[str, Any]:
    metadata = {"name": name, "namespace": "default"}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}
