"""Judges who answers ARP or NDP for an IP (LB071), whether a client or a speaker has asked. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from config.model import IPAddress
from config.text import join_limited
from lbctl.analysis.findings import Finding

_ANOTHER_NODE_ANSWERS: Final = (
    "Only nodes answer, so leave the pool as it is. Either the speakers do not hear each other (LB041), kube-proxy lacks "
    "strictARP (LB060), or the IP is configured on a node (LB091)."
)


@dataclass(frozen=True, slots=True)
class Hosts:
    """An IP, the `owner` that announces it over layer 2, and the nodes' MAC addresses."""

    address: IPAddress
    owner: str | None = None
    nodes_by_mac: Mapping[str, str] = field(default_factory=dict)
    all_macs_known: bool = False

    def who(self, mac: str) -> str:
        """Return whose MAC address this is, as far as the cluster tells."""
        node = self.nodes_by_mac.get(mac)
        if node is None:
            kind = "a foreign" if self.all_macs_known else "an unidentified"
            return f"{kind} host ({mac})"
        role = "the announcing node" if node == self.owner else "node"
        return f"{role} {node} ({mac})"

    def can_tell_owner(self, macs: Sequence[str]) -> bool:
        """Return whether it is known if these MAC addresses are the owner's."""
        all_identified = self.all_macs_known or all(mac in self.nodes_by_mac for mac in macs)
        return self.owner is not None and (all_identified or self.owner in self.nodes_by_mac.values())

    def wrong_host(self, macs: Sequence[str], *, connections_fail: bool) -> Finding | None:
        """Return a finding if several hosts reply, or the wrong one. If none is a node, it warns unless connections fail."""
        protocol = "ARP" if self.address.version == 4 else "NDP"
        hosts = {self.nodes_by_mac.get(mac, mac): self.who(mac) for mac in macs}  # A node's MAC addresses count once.
        if len(hosts) > 1:
            text = f"{len(hosts)} hosts answer {protocol} for {self.address}: {join_limited(list(hosts.values()), 4)}"
            innocent = "If these are interfaces of one node, nothing is wrong."
        elif self.can_tell_owner(macs) and self.owner not in hosts:
            text = f"{self.who(macs[0])} answers {protocol} for {self.address} instead of node {self.owner}"
            innocent = (
                f"If the nodes' own IPs have that MAC address in `ip neighbour` too, this is proxy {protocol}, "
                "as by a Wi-Fi repeater, and no conflict."
            )
        else:
            return None
        from_node = [mac in self.nodes_by_mac for mac in macs]
        finding = Finding("LB071", text, _ANOTHER_NODE_ANSWERS if all(from_node) else "").about(self.address)
        if any(from_node):
            return finding
        return replace(finding, advice=f"{innocent} Otherwise: {finding.remedy}", advisory=not connections_fail)
