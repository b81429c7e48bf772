"""Counts the packet sockets that cost a node's other traffic time."""

from collections import Counter
from pathlib import Path

from speaker.steering.forwarding.tunnel.state import DEVICE

KINDS = {"0003": "tap", "0800": "IPv4", "86dd": "IPv6"}


def in_packet_path(pid: int | str = "thread-self") -> Counter[str]:
    """Return how many sockets of each kind there are in the network namespace of a process.

    One that is bound to the tunnel's device does not count. It sees only the lap's messages and tests, and no other traffic.
    """
    _, *rows = Path(f"/proc/{pid}/net/packet").read_text(encoding="ascii").splitlines()
    tunnel = Path(f"/proc/{pid}/net/dev_snmp6/{DEVICE}")  # It begins with "ifIndex" and the number.
    tunnel_index = tunnel.read_text(encoding="ascii").split()[1] if tunnel.exists() else None
    protocols = (protocol for _, _, _, protocol, index, *_ in map(str.split, rows) if index != tunnel_index)
    return Counter(KINDS[protocol] for protocol in protocols if protocol in KINDS)
