"""The result of endpoint avoidance: the DNAT redirects that a node should have. Data only.

A *frontend* is the IP, protocol and port that a client connects to, and a *backend* is a Pod's IP and port. If the Service at
192.0.2.10 has three Pods, and 10.0.3.7 is on the failed node c:

    backends = {192.0.2.10 tcp 80: (10.0.1.5:8080, 10.0.2.6:8080)}    where new connections go
    flows = {(192.0.2.10 tcp 80, 10.0.3.7): "c"}                      which conntrack entries lead to the failed node

The other fields adjust the rules, or explain the result in logs, Events and /status.
"""

from __future__ import annotations

import msgspec

from config.model import IPAddress, NodeName, ServiceKey
from metallb_py.kernel.netfilter.flows import Client, FlowGroup, Frontend
from metallb_py.kube.objects import ObjectReference

type Backend = tuple[IPAddress, int]


class PodRedirects(msgspec.Struct):
    """The redirects from the IPs of a failed node's Pods to healthy Pods; see pod_ips.py."""

    backends: dict[Frontend, tuple[Backend, ...]] = {}
    """The replacements for each port of a lost Pod."""
    pairs: set[tuple[IPAddress, IPAddress]] = set()
    """Each client's IP with a lost Pod's IP. Only connections between such a pair are redirected."""
    flows: dict[tuple[Client, IPAddress], NodeName] = {}
    """The clients' flows that end at a lost Pod, each with its node.

    They are matched by where they end, because an earlier redirect may have sent them there from another Pod's IP.
    """
    services: dict[NodeName, set[ServiceKey]] = {}
    """The Services of each node's lost Pods."""
    client_services: set[ServiceKey] = set()
    """The LoadBalancer Services of the clients, such as an ingress controller's."""
    skipped: dict[str, str] = {}
    """The lost Pods that are not replaced, as namespace/name, and why."""
    old_ips: dict[IPAddress, NodeName] = {}
    """The redirected IPs that a new Pod may get, each with its former node."""


class ClusterIpRedirects(msgspec.Struct):
    """The redirects of cluster IPs; see cluster_ips.py."""

    backends: dict[Frontend, tuple[Backend, ...]] = {}
    """The remaining endpoints for each port of a cluster IP."""
    flows: dict[tuple[Frontend, IPAddress], NodeName] = {}
    """The DNS flows to avoided endpoints, each with its node. No other flow through a cluster IP is deleted."""
    services: set[ServiceKey] = set()
    """The Services that are redirected."""
    problem: str = ""
    """Why some cluster IPs are left to kube-proxy: a size limit, or kube-proxy's settings."""
    udp_services: dict[Frontend, ServiceKey] = {}
    """The Service of each UDP frontend in `backends`."""


class Redirects(msgspec.Struct):
    """The redirects of external IPs (see external_ips.py), together with those of Pod IPs and cluster IPs."""

    backends: dict[Frontend, tuple[Backend, ...]] = {}
    """The remaining endpoints for each port of an external IP."""
    own_only: set[Frontend] = set()
    """The frontends with externalTrafficPolicy: Local, which are redirected only for this node and its Pods.

    kube-proxy sends no other client to another node's endpoints.
    """
    flows: dict[tuple[Frontend, IPAddress], NodeName] = {}
    """The flows to avoided endpoints, each with its node."""
    steered: set[ServiceKey] = set()
    """The Services that are redirected for all clients."""
    skipped: dict[ServiceKey, str] = {}
    """The Services that are left to kube-proxy, and why."""
    over_limit: dict[ServiceKey, ObjectReference] = {}
    """The skipped Services that exceed a size limit. Each gets an Event."""
    pods: PodRedirects = msgspec.field(default_factory=PodRedirects)
    cluster_ips: ClusterIpRedirects = msgspec.field(default_factory=ClusterIpRedirects)
    udp_services: dict[Frontend, ServiceKey] = {}
    """The Service of each UDP frontend in `backends`."""
    precautionary: set[Frontend] = set()
    """The frontends that avoid only nodes which have just booted.

    Such a node probably works, so a stale redirect is worse than none. Their rules end sooner if the speaker hangs.
    """

    @property
    def all_backends(self) -> dict[Frontend, tuple[Backend, ...]]:
        """The backends of every frontend: of cluster IPs, external IPs and Pod IPs."""
        return self.cluster_ips.backends | self.backends | self.pods.backends

    @property
    def all_own_only(self) -> set[Frontend]:
        """The frontends that are redirected only if the client is this node or one of its Pods."""
        return self.own_only | self.cluster_ips.backends.keys()

    @property
    def all_precautionary(self) -> set[Frontend]:
        """The frontends whose rules end sooner if the speaker hangs. A new Pod may get an old Pod IP meanwhile."""
        return self.precautionary | {frontend for frontend in self.pods.backends if frontend.address in self.pods.old_ips}

    @property
    def all_flows(self) -> dict[FlowGroup, NodeName]:
        """The flows to avoided endpoints, through Services or directly to Pod IPs, each with the endpoint's node."""
        # Merging the dicts themselves hashes no IP again. mypy does not widen their key types.
        return {**self.flows, **self.cluster_ips.flows, **self.pods.flows}  # type: ignore[dict-item]

    def still_valid(self, wanted: Redirects) -> bool:
        """Return whether there are redirects, and all lead only to endpoints that `wanted` has too."""
        all_wanted = wanted.all_backends
        for frontend, backends in self.all_backends.items():
            wanted_backends = all_wanted.get(frontend, ())
            if not set(backends).issubset(wanted_backends):
                return False
        return bool(self.all_backends) and self.pods.pairs <= wanted.pods.pairs
