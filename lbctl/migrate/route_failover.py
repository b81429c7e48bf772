"""The step of a migration plan that recommends route failover."""

from __future__ import annotations

from collections.abc import Iterator

from config.compile import Compiled
from config.kinds.bgp_advertisement import BGPAdvertisement
from lbctl.migrate.steps import Section, Step, step
from lbctl.options import DEFAULT_NAMESPACE
from lbctl.route_failover_command import command, lacking


def steps(compiled: Compiled) -> Iterator[Step]:
    """Yield one step if a BGPPeer has no BFD. With several local ASNs, routers may never compare the nodes' MEDs."""
    config = compiled.config
    local_asns = {peer.local_asn or peer.my_asn for peer in config.peers}
    names: set[str] = set()
    for peer in config.peers:
        if not peer.bfd_profile:
            names.update(lacking(config, peer))
    advertisements = [ref for ref, resource in compiled.valid.items() if isinstance(resource, BGPAdvertisement)]
    refs = [ref for ref in advertisements if ref.name in names]
    if not refs or len(local_asns) != 1:
        return
    turn_on = command(sorted(names), refs[0].namespace or DEFAULT_NAMESPACE)
    text = "without BFD, a router feeds a dead node for the hold time, as with MetalLB; route failover shortens that"
    remedy = f"optional; once all nodes are migrated, and unless another cluster advertises the same IPs: {turn_on}"
    yield step(Section.AFTER, refs[0], "metadata.annotations", text, remedy)
