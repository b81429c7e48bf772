"""Applies memberlist's events to the PeerTable, which has the state of each other node. Pure."""

from __future__ import annotations

from config.model import NodeName
from memberlist import effects
from speaker.decide.peer_table import PeerEvent, PeerTable


def record(event: effects.MemberEvent, peers: PeerTable, now: float) -> bool:
    """Apply a memberlist event to the PeerTable; return whether the members or `all_ours` have changed."""
    before = (len(peers.members), peers.all_ours)
    match event:
        case effects.Joined(member=member) | effects.Updated(member=member):
            peers.put_member(member, now)
        case effects.Suspected(member=member):
            peers.handle(NodeName(member.name), PeerEvent.SUSPECTED, now)
        case effects.Refuted(member=member):
            peers.handle(NodeName(member.name), PeerEvent.REFUTED, now)
        case effects.Left(member=member, cause=effects.Cause.FAILED):
            peers.handle(NodeName(member.name), PeerEvent.DECLARED_DEAD, now)
        case effects.Left(member=member):
            peers.handle(NodeName(member.name), PeerEvent.LEFT, now)
    return before != (len(peers.members), peers.all_ours)
