"""Makes the lab's switch drop and count the nodes' foreign frames, like one with IP source guard and ARP and ND inspection.

A node may use its own MAC address and IPs, and the IPs of the pools. The rules are on the switch's side of its link, so they
outlast a reboot. Any other frame is *foreign*, and goes to an unconnected veth pair, where it is read for the report.
"""

from __future__ import annotations

import json
import socket
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final, NamedTuple

from scapy.layers import inet6  # noqa: F401 - Lets Ether dissect both IP families.
from scapy.layers.l2 import Ether

from config.networks import Network
from lab.cluster.handle import Cluster
from lab.network.setns import inside
from lab.network.topology import POD_NETWORK, POD_NETWORK6, SWITCH, Cni, Node, Topology
from lab.observation.port_security import port_of

_TABLE: Final = "netdev filtering"
_DEAD_END: Final = "foreign"
_ALL_PROTOCOLS: Final = 3
_SO_RCVBUFFORCE: Final = 33
_BUFFER_BYTES: Final = 32 << 20
_NDP: Final = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert }"
_NDP_TARGET: Final = "@th,64,128"  # nft's raw payload: offset and length in bits, from the ICMPv6 header.
_NDP_NAMES_A_MAC: Final = "@th,192,16 { 0x0101, 0x0201 }"  # The first option is a source or target link-layer address.
_NDP_MAC: Final = "@th,208,48"


class Foreign(NamedTuple):
    """A dropped frame. `sender` is the node with its source MAC address, or else that address."""

    sender: str
    summary: str


UNREAD: Final = Foreign("any", "counted, but not read")


class FilteringSwitch:
    """Reports what filtering() has dropped."""

    def __init__(self, lab: Cluster, dead_end: socket.socket) -> None:
        self._lab = lab
        self._dead_end = dead_end
        self._reported = 0

    def take(self) -> Counter[Foreign]:
        """Return the frames that were dropped since the last call."""
        listing = self._lab.execute(SWITCH, "nft", "--json", f"list counter {_TABLE} dropped", check=True).stdout
        counted = json.loads(listing)["nftables"][-1]["counter"]["packets"]
        frames = Counter[Foreign]()
        with suppress(BlockingIOError):
            while True:
                frames[self._describe(self._dead_end.recv(256))] += 1
        unread = counted - self._reported - frames.total()
        if unread > 0:
            frames[UNREAD] = unread
        self._reported += frames.total()
        return frames

    def _describe(self, content: bytes) -> Foreign:
        frame = Ether(content)
        sender = self._lab.owner_by_mac(frame.src) or frame.src
        addresses = frame.sprintf("{IP:%IP.src% > %IP.dst%}{IPv6:%IPv6.src% > %IPv6.dst%}{ARP:%ARP.hwsrc% %ARP.psrc%}")
        return Foreign(sender, f"{addresses}: {frame.payload.summary()}")


@contextmanager
def filtering(lab: Cluster, pools: Collection[Network]) -> Iterator[FilteringSwitch]:
    """Filter within the context. `pools` has the external IPs."""
    with ExitStack() as stack:
        lab.execute(SWITCH, "ip", "link", "add", _DEAD_END, "type", "veth", "peer", f"{_DEAD_END}-peer", check=True)
        stack.callback(lab.execute, SWITCH, "ip", "link", "delete", _DEAD_END, check=True)
        for end in (_DEAD_END, f"{_DEAD_END}-peer"):
            lab.execute(SWITCH, "ip", "link", "set", end, "up", check=True)
        with inside(lab.topology.netns(SWITCH)):
            dead_end = stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
            dead_end.bind((_DEAD_END, _ALL_PROTOCOLS))
        dead_end.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        dead_end.setblocking(False)
        lab.execute(SWITCH, "nft", "--file=-", stdin=_ruleset(lab.topology, pools), check=True)
        stack.callback(lab.execute, SWITCH, "nft", f"delete table {_TABLE}", check=True)
        yield FilteringSwitch(lab, dead_end)


def _ruleset(topology: Topology, pools: Collection[Network]) -> str:
    lines = [f"add table {_TABLE}", f"add counter {_TABLE} dropped"]
    for node in topology.nodes:
        chain = f"{_TABLE} {node.name}"
        lines.append(f'add chain {chain} {{ type filter hook ingress device "{node.name}" priority 0; }}')
        lines += [f"add rule {chain} ether saddr {node.mac} {rule}" for rule in _exemptions(topology, node)]
        lines += [f'add rule {chain} {match} counter name dropped fwd to "{_DEAD_END}"' for match in _offences(node, pools)]
    return "\n".join(lines)


def _exemptions(topology: Topology, node: Node) -> Iterator[str]:
    """Yield the rules for what the Pod network itself sends."""
    control_plane = topology.control_plane
    families = (
        ("ip", node.pod_network, POD_NETWORK, control_plane.ip),
        ("ip6", node.pod_network6, POD_NETWORK6, control_plane.ip6),
    )
    for family, own_pods, all_pods, control_plane_ip in families:
        if topology.cni is not Cni.FLANNEL:  # There is no overlay.
            yield f"{family} saddr {own_pods} accept"
            continue
        # A separate control plane reaches Pods by static routes.
        yield f"{family} saddr {own_pods} {family} daddr {control_plane_ip} accept"
        # After a boot, flannel's tunnel is up before the Pods' bridge, so the node routes their packets on to its gateway.
        # So it does with what the API server repeats to a webhook's Pod. Pings are not exempt, because speakers send those.
        clients = _set([all_pods, control_plane_ip])
        yield f"{family} saddr {clients} {family} daddr {own_pods} meta l4proto {{ tcp, udp }} drop"


def _offences(node: Node, pools: Collection[Network]) -> list[str]:
    """Return a match for each kind of foreign frame. The unspecified address is the source of probes for IP conflicts."""
    port = port_of(node, pools)
    ipv4 = _set(["0.0.0.0", *(allowed for allowed in (*port.ips, *pools) if allowed.version == 4)])  # noqa: S104
    ipv6 = _set(["::", *(allowed for allowed in (*port.ips, *pools) if allowed.version == 6)])
    own_targets = [hex(int(ip)) for ip in port.ips if ip.version == 6]
    pool_targets = [f"{int(pool[0]):#x}-{int(pool[-1]):#x}" for pool in pools if pool.version == 6]
    other_target = " ".join(f"{_NDP_TARGET} != {target}" for target in own_targets + pool_targets)
    return [
        f"ether saddr != {node.mac}",
        f"ip saddr != {ipv4}",
        f"ip6 saddr != {ipv6}",
        f"arp saddr ether != {node.mac}",
        f"arp saddr ip != {ipv4}",
        f"{_NDP} {_NDP_NAMES_A_MAC} {_NDP_MAC} != 0x{port.mac.hex()}",
        f"icmpv6 type nd-neighbor-advert {other_target}",
    ]


def _set(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(map(str, elements))} }}"
