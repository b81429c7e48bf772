"""Tells from a node's routes which clients are Pods. Pure.

A Node's spec.podCIDR cannot tell: Calico and Cilium ignore it by default, and it may then be the subnet of real clients.
But every CNI routes the node's Pods through interfaces of its own:

    Flannel, the bridge plugin   10.244.1.0/24 dev cni0
    Calico                       192.168.57.3 dev cali1a2b3c4d5e6, for each Pod
    Cilium                       10.0.1.0/24 via 10.0.1.9 dev cilium_host

In doubt, a source IP counts as an outside client. Mistaking a Pod for one only makes a node drain for longer, while mistaking
an outside client for a Pod hides its connections from the count.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Mapping
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_network
from typing import Final

from config.model import IPAddress
from config.networks import Network
from metallb_py.kernel.netlink.model import Route

_TO_PODS: Final = re.compile(
    r"""(cni|cbr)\d+ | cni-.* | veth.*   # The bridge and ptp plugins, as under Flannel, kind and kubenet
    | bridge | docker0                 # minikube
    | cali.*
    | cilium_host | lxc[0-9a-f]{12}
    | antrea-gw0
    | ovn-k8s-mp0 | ovn0
    | kube-bridge
    | weave
    | (eni|azv|gke)[0-9a-f]{11}
    """,
    re.VERBOSE,
)
_BYPASSING_CNIS: Final = {"cilium_host": "Cilium", "antrea-gw0": "Antrea"}
"""The CNIs that forward and translate the Pods' packets outside netfilter, even beside kube-proxy, by interface name."""


def bypassing_cni(interfaces: Container[str]) -> str:
    """Return the CNI with which the Pods' packets bypass our redirects of Pod IPs and cluster IPs; empty if there is none.

    An interface can outlast its CNI, so this is only reported, and the redirects are loaded all the same.
    """
    for interface, cni in _BYPASSING_CNIS.items():
        if interface in interfaces:
            return cni
    return ""


def pod_networks(routes: Collection[Route], names: Mapping[int, str], uplinks: Container[int]) -> tuple[Network, ...]:
    """Return the Pods' networks, given the main routing table and the interfaces' names by index.

    `uplinks` are the interfaces that are known to lead to outside clients, whatever their names.
    """
    with_default_route = {route.link for route in routes if route.network.prefixlen == 0}
    cni_links = {index for index, name in names.items() if _TO_PODS.fullmatch(name)}
    pod_links = {index for index in cni_links - with_default_route if index not in uplinks}
    others = [route.network for route in routes if route.link not in pod_links]
    to_pods = [route.network for route in routes if route.link in pod_links]
    networks = [network for network in to_pods if not network.is_link_local and not _is_overridden(network, others)]
    ipv4 = collapse_addresses(network for network in networks if isinstance(network, IPv4Network))
    ipv6 = collapse_addresses(network for network in networks if isinstance(network, IPv6Network))
    return (*ipv4, *ipv6)


def _is_overridden(network: Network, others: Iterable[Network]) -> bool:
    """Return whether one of the `others` routes takes a part of a Pod network elsewhere, so that it may contain real clients.

    A host route to the network's first address is ignored: that is Flannel's tunnel address, and not a client.
    """
    if network.prefixlen == network.max_prefixlen:
        return False
    first_address = ip_network(network.network_address)
    parts = (other for other in others if other.prefixlen >= network.prefixlen and other.network_address in network)
    return any(part != first_address for part in parts)


class NetworkSet:
    """Finds an IP in many networks at once. With Calico there is one for each Pod, and conntrack may have a million flows."""

    def __init__(self, networks: Iterable[Network]) -> None:
        self._by_mask: dict[tuple[int, int], set[int]] = defaultdict(set)
        for network in networks:
            self._by_mask[network.version, int(network.netmask)].add(int(network.network_address))

    def __contains__(self, address: IPAddress) -> bool:
        for (version, mask), prefixes in self._by_mask.items():
            if version == address.version and int(address) & mask in prefixes:
                return True
        return False
