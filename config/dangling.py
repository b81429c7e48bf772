"""Warns about advertisements that name missing pools or peers, and about pools without an advertisement. Pure.

Both are allowed, since the missing object may be created later. `lbctl check` calls this, because it sees the whole
configuration.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from config.check import show
from config.compile import Compiled
from config.kinds.bgp_advertisement import BGPAdvertisement
from config.kinds.l2_advertisement import L2Advertisement
from config.model import ObjectRef
from config.problem import Finding, Problem, Severity
from config.suggestions import did_you_mean
from config.text import quoted

DANGLING: Final = "dangling"
UNANNOUNCED: Final = "unannounced"


def names(compiled: Compiled, objects: Collection[ObjectRef]) -> Iterator[Problem]:
    """Yield a warning for each dangling reference of an active advertisement. `objects` includes invalid ones."""
    pools = {ref.name for ref in objects if ref.kind == "IPAddressPool"}
    peers = {ref.name for ref in objects if ref.kind == "BGPPeer"}
    for ref, resource in compiled.valid.items():
        if not isinstance(resource, L2Advertisement | BGPAdvertisement):
            continue
        for index, name in enumerate(resource.spec.ip_address_pools):
            if name not in pools:
                yield Problem.of(ref, _missing(f"spec.ipAddressPools[{index}]", "IPAddressPool", name, pools))
        named_peers = resource.spec.peers if isinstance(resource, BGPAdvertisement) else ()
        for index, name in enumerate(named_peers):
            if name not in peers:
                yield Problem.of(ref, _missing(f"spec.peers[{index}]", "BGPPeer", name, peers))


def _missing(path: str, kind: str, name: str, known: Collection[str]) -> Finding:
    hint = did_you_mean(name, sorted(known))
    message = f"no {kind} is named {quoted(name)}"
    if hint:
        message += f": {hint}"
    return Finding(path, DANGLING, message, f"correct the name, or create the {kind}", show(name), Severity.WARNING)


def pools(compiled: Compiled) -> Iterator[Problem]:
    """Yield a problem for each pool whose addresses no advertisement covers."""
    config = compiled.config
    announced = {name for advertisement in config.l2_advertisements for name in advertisement.pools}
    announced |= {name for advertisement in config.bgp_advertisements for name in advertisement.pools}
    for ref in compiled.valid:
        if ref.kind == "IPAddressPool" and ref.name not in announced:
            message = "no advertisement selects this pool, so its IPs are not announced"
            remedy = f"create an L2Advertisement or a BGPAdvertisement with ipAddressPools: [{ref.name}]"
            yield Problem(ref, "", UNANNOUNCED, message, remedy, severity=Severity.WARNING)
