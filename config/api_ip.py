"""What `metallb-py api-ip` and lbctl share: how its Pods are found, and its /status. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

import msgspec

NAMESPACE: Final = "kube-system"
NAME: Final = "metallb-py-api-ip"
NAME_LABEL: Final = "app.kubernetes.io/name"


class Problem(StrEnum):
    """What can be wrong on a node. The value is the log event and the metric's label."""

    INTERFACE = "interface_unusable"
    NOT_READY = "api_server_not_ready"
    UNAUTHORIZED = "readiness_unknown"
    CREDENTIALS = "credentials_unreadable"
    CERTIFICATE = "certificate_lacks_ip"
    EXPIRED = "certificate_expired"
    UNREACHABLE = "api_port_unreachable"
    CANNOT_CONNECT = "cannot_connect_to_ip"
    DEAF_PEER = "peer_receives_nothing"
    OTHER_CLUSTER = "other_cluster_uses_ip"
    HEARTBEATS = "heartbeats_dropped"
    FOREIGN_HOST = "foreign_host_has_ip"
    CONNECTIONS = "connections_not_reset"


ADVICE: Final[Mapping[str, str]] = {
    Problem.INTERFACE: "This node cannot serve the IP. Check its link, and choose an IP in its subnet or set --interface.",
    Problem.NOT_READY: "This node holds the IP only if no other is ready. Check its kube-apiserver, its etcd and --api-port.",
    Problem.UNAUTHORIZED: "A dead or frozen API server is detected, but not one that has lost etcd or is still starting. "
    "Pass a valid --client-certificate or --token-file.",
    Problem.CREDENTIALS: "The API server is checked anonymously. Correct --client-certificate, --client-key or --token-file.",
    Problem.CERTIFICATE: "Clients that connect by IP reject this API server, so other nodes are preferred. Add the IP to "
    "certSANs (kubeadm) or tls-san (k3s).",
    Problem.EXPIRED: "Clients reject this API server, so other nodes are preferred. Check the node's clock, and renew the "
    "certificate, for example with `kubeadm certs renew apiserver`.",
    Problem.UNREACHABLE: (
        "Other nodes are preferred. "
        "Open the API server's port in this node's firewall, and let the API server listen on all addresses."
    ),
    Problem.CANNOT_CONNECT: "The IP moves only if a second node agrees. If other clients fail too, check the holder's firewall "
    "and routes, or stop its api-ip. Otherwise check this node's routes, and that the firewalls admit it.",
    Problem.DEAF_PEER: (
        "That node has bound the IP, but other nodes are preferred. Check its NIC, its bond and its switch port."
    ),
    Problem.OTHER_CLUSTER: (
        "The cluster with more nodes is preferred, and then the one that had the IP first. "
        "Remove the manifest from the nodes that do not belong here. During a rotation of the CA this warning is expected."
    ),
    Problem.HEARTBEATS: "The IP still moves, but watches hang after a power cut until their clients time out. Let the switches "
    "and the nodes' firewalls pass broadcasts of EtherType 0x88b6.",
    Problem.FOREIGN_HOST: "No node claims the IP while that host answers. Stop kube-vip or keepalived there, and delete the "
    "address if it stays.",
    Problem.CONNECTIONS: "Watches may hang after a move. Use a kernel with CONFIG_INET_TCP_DIAG and CONFIG_INET_DIAG_DESTROY.",
}
"""The consequence and the remedy of each problem."""


class Status(msgspec.Struct, rename="camel"):
    """The state of one process. `reason` explains its last claim or release, and `problems` has the details of each Problem."""

    ip: str
    interface: str = ""
    holder: bool = False
    reason: str = ""
    api_server_ready: bool = False
    claims: int = 0
    resets: int = 0
    problems: dict[str, str] = {}
