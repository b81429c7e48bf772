"""Encodes and decodes NodeFacts for /status.

announcer.py writes them. lbctl reads them to predict, with neighbors.py, which sessions a node would have after a change.
Passwords are reduced to whether they are usable.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv6Address, ip_interface
from typing import Final

from config.model import InterfaceName, PeerName
from config.peer_limits import PASSWORD_BYTES_MAX
from metallb_py.status.bgp import SiteStatus
from speaker.bgp.peers.model import NodeFacts

USABLE: Final = b"usable"
UNUSABLE: Final = b"\xff"
"""What read() puts in place of the passwords, which /status omits.

UNUSABLE is not valid UTF-8, so peering.py rejects the peer, as it does with the real password.
"""


def write(facts: NodeFacts) -> SiteStatus:
    """Return the facts for /status, without those that the Node object has."""
    return SiteStatus(
        links={name: list(map(str, addresses)) for name, addresses in sorted(facts.links.items())},
        deprecated=sorted(map(str, facts.deprecated)),
        vrfs=dict(sorted(facts.vrfs.items())),
        secrets={name: _is_usable(password) for name, password in sorted(facts.secrets.items())},
        routers={name: str(address) for name, address in sorted(facts.routers.items())},
        asns=dict(sorted(facts.asns.items())),
        binds=facts.can_bind_to_device,
    )


def read(data: SiteStatus, facts: NodeFacts) -> NodeFacts:
    """Return `facts`, taken from the Node object, completed with the output of write()."""
    return replace(
        facts,
        links={InterfaceName(name): tuple(map(ip_interface, addresses)) for name, addresses in data.links.items()},
        deprecated=frozenset(map(ip_interface, data.deprecated)),
        vrfs={InterfaceName(name): InterfaceName(vrf) for name, vrf in data.vrfs.items()},
        secrets={name: _placeholder(usable=usable) for name, usable in data.secrets.items()},
        routers={InterfaceName(name): IPv6Address(address) for name, address in data.routers.items()},
        asns={PeerName(name): number for name, number in data.asns.items()},
        can_bind_to_device=data.binds,
    )


def _is_usable(password: bytes) -> bool:
    try:
        key = password.decode().strip()
    except UnicodeDecodeError:
        return False
    return 0 < len(key.encode()) <= PASSWORD_BYTES_MAX


def _placeholder(*, usable: bool) -> bytes:
    return USABLE if usable else UNUSABLE
