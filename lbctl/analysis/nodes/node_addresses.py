"""Finds the Nodes whose addresses keep the speakers apart. That shows before anything is installed. Pure.

A speaker binds memberlist to its Pod's IP, which the kubelet takes from the Node: the first InternalIP, else the first
ExternalIP.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import lru_cache

from config import node_addresses
from config.model import IPAddress
from config.text import join_limited
from controller.node_networks import node_view
from lbctl.analysis.findings import Finding
from lbctl.facts.model import Facts
from lbctl.grouping import grouped
from metallb_py.kube.objects import Node


@lru_cache(maxsize=2)
def problems(facts: Facts) -> Mapping[str, Finding]:
    """Return a finding for each node whose address is missing, shared, or of another IP family than most.

    Nodes that are down are skipped, as they may be leftovers. So are those without any address, which have not reported yet.
    """
    reporting = [node for node in facts.nodes or () if node.status.addresses and not node_view(node).unreachable]
    addresses = {}
    findings = {}
    for node in reporting:
        name = node.metadata.name
        ips = ips_of(node, "InternalIP") or ips_of(node, "ExternalIP")
        if not ips:
            advice = (
                "Set the kubelet's --node-ip. With --cloud-provider=external, check that the cloud controller manager runs."
            )
            findings[name] = Finding("LB134", f"node {name} has no InternalIP", advice).on(name).seen_at(name, "no InternalIP")
        else:
            addresses[name] = ips[0]
    return findings | _of_rarer_family(addresses) | _shared(addresses)


def ips_of(node: Node, kind: str) -> tuple[IPAddress, ...]:
    """Return a Node's IPs of one type, such as InternalIP."""
    entries = node.status.addresses or ()
    return node_addresses.read((kind, entry.address) for entry in entries if entry.type == kind)


def _shared(addresses: Mapping[str, IPAddress]) -> dict[str, Finding]:
    owners = grouped((address, name) for name, address in sorted(addresses.items()))
    findings: dict[str, Finding] = {}
    for address, names in owners.items():
        if len(names) > 1:
            text = f"the nodes {join_limited(names, 5)} have the same address, {address}"
            findings |= dict.fromkeys(names, Finding("LB134", text, nodes=frozenset(names)))
    return findings


def _of_rarer_family(addresses: Mapping[str, IPAddress]) -> dict[str, Finding]:
    counts = Counter(address.version for address in addresses.values())
    if len(counts) < 2:
        return {}
    usual = 4 if counts[4] >= counts[6] else 6
    advice = f"List an IPv{usual} address first in that kubelet's --node-ip, restart the kubelet, and delete the speaker's Pod."
    findings = {}
    for name, address in addresses.items():
        if address.version != usual:
            text = f"the first address of node {name} is {address}, but other nodes use IPv{usual}"
            findings[name] = Finding("LB134", text, advice).on(name)
    return findings
