"""Names the gaps of doctor's checks: what a check could not verify, although it found nothing wrong. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from config.text import join_limited
from lbctl.analysis.planners.prediction import compiled
from lbctl.facts.model import Facts


def kube_proxy(facts: Facts) -> Iterator[str]:
    """Yield the gap if neither a ConfigMap nor the speakers show whether kube-proxy answers ARP."""
    is_observed = any(status.strict_arp_off is not None for status in facts.speakers.values())
    if facts.environment.proxy == {} and not is_observed:
        yield "kube-proxy's mode: there is no ConfigMap kube-system/kube-proxy with a config.conf"


def host_programs(facts: Facts) -> Iterator[str]:
    """Yield the gap unless speakers run, which would report a port that is taken."""
    if not facts.daemons_of("speaker") and not facts.speakers:
        yield "the ports of programs outside Pods: only a running speaker notices those"


def unread_nodes(facts: Facts) -> Iterator[str]:
    """Yield the gap if a node may lack a speaker unnoticed."""
    if facts.daemons is not None and facts.nodes is None:
        yield "whether every node has a speaker: the Nodes could not be read"


def invalid_pools(facts: Facts) -> Iterator[str]:
    """Yield the gap if a pool's ranges are unknown."""
    pools = {pool.metadata.name for pool in facts.objects_of("IPAddressPool") or ()}
    if invalid := pools - compiled(facts).config.pools.keys():
        yield f"the ranges of pool {join_limited(sorted(invalid), 3)}: only valid pools are compared"


def silent_states(facts: Facts) -> Iterator[str]:
    """Yield the gap if a daemon has not judged the configuration."""
    silent = []
    for state in facts.states or ():
        status = state.document.get("status") or {}
        if status.get("result") not in {"Valid", "Invalid"}:
            silent.append(state.metadata.name)
    if silent:
        yield f"ConfigurationState {join_limited(silent, 3)}: it has no result yet"
