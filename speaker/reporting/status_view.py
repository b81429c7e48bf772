"""Converts a speaker's world and decisions to the types of /status. reconcile.py combines them."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from config.model import IPAddress, NodeName
from metallb_py.status.layer2 import Candidacy, ClaimStatus, ElectionStatus, LinkStatus, SpeakerWorld
from speaker.decide import election, interfaces
from speaker.decide.plan import Decision
from speaker.decide.world import Link, World
from speaker.layer2.defense import Conflict


def by_family(address: IPAddress) -> tuple[int, int]:
    """Return a sort key for addresses: IPv4 first, then as numbers."""
    return address.version, int(address)


def by_address[V, R](values: Mapping[IPAddress, V], render: Callable[[V], R]) -> Mapping[str, R]:
    """Return a JSON object keyed by IP, in address order."""
    return {str(address): render(values[address]) for address in sorted(values, key=by_family)}


def world_summary(world: World) -> SpeakerWorld:
    """Return the eligibility of each node, and the state of this node's interfaces."""
    verdicts = election.cluster_index(world.cluster).verdicts
    return SpeakerWorld(
        nodes={
            name: Candidacy(candidate=verdict is election.ELIGIBLE, detail=getattr(verdict, "detail", ""))
            for name, verdict in verdicts.items()
        },
        links=[_link_summary(link) for link in world.links],
    )


def _link_summary(link: Link) -> LinkStatus:
    problem = interfaces.unusable_reason(link)
    return LinkStatus(name=link.name, mac=link.mac.hex(":"), usable=problem is None, detail=problem or "")


def decision(decided: Decision) -> ElectionStatus:
    """Return the node that announces a Service, and the reason."""
    return ElectionStatus(
        addresses=[str(address) for address in decided.addresses],
        announcing=decided.announce is not None,
        interfaces=sorted(decided.announce.interfaces) if decided.announce is not None else [],
        winner=decided.winner,
        ranking=list(decided.ranking),
        reason=decided.reason.value,
        sentence=decided.reason.sentence,
        detail=decided.detail,
        sticky=decided.sticky,
        ranking_text=decided.ranking_text,
        own_faults=decided.own_faults,
        without_interface={str(address): why for address, why in decided.without_interface},
    )


def claims(conflicts: Mapping[bytes, Conflict], speakers: Mapping[bytes, NodeName], now: float) -> list[ClaimStatus]:
    """Return the hosts that claim an IP of this node."""
    return [
        ClaimStatus(
            mac=mac.hex(":"),
            interface=conflict.interface,
            speaker=speakers.get(mac),
            foreign=conflict.foreign and mac not in speakers,
            count=conflict.count,
            seconds_ago=round(now - conflict.last_s, 1),
        )
        for mac, conflict in conflicts.items()
    ]
