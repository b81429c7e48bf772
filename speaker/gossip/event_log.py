"""Writes memberlist's events to the log, from which a failover's timeline can be rebuilt."""

from __future__ import annotations

from memberlist import effects
from memberlist.effects import MemberEvent
from metallb_py.telemetry.log_protocol import Logger


def log_event(event: MemberEvent, log: Logger) -> None:
    """Log an event, if it is of a kind that operators need."""
    match event:
        case effects.Joined(member=member):
            log.info("member_joined", node=member.name, address=str(member.address))
        case effects.Suspected(member=member, by=by):
            log.info("member_suspected", node=member.name, by=by)
        case effects.Refuted(member=member):
            log.info("member_refuted", node=member.name)
        case effects.Left(member=member, cause=effects.Cause.FAILED, by=by):
            log.info("member_dead", node=member.name, by=by)
        case effects.Left(member=member, by=by):
            log.info("member_left", node=member.name, by=by)
        case effects.Conflicted(member=member, claimed=claimed):
            log.warning("member_name_claimed_twice", node=member.name, also_at=str(claimed))
        case effects.Rejected(source=source, reason=reason):
            log.warning("gossip_rejected", source=str(source), reason=reason)
        case effects.ProfileChanged(profile=profile, configured=configured, reason=reason):
            log.info("gossip_profile_changed", profile=profile, configured=configured, reason=reason)
        case effects.Isolated(lost=lost, of=of):
            log.warning("gossip_isolated", lost=lost, of=of)
        case effects.IsolationEnded():
            log.info("gossip_isolation_ended")
