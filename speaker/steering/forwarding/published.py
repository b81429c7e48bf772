"""Works out whether this node tells the other speakers that it forwards: NO, LOADING or READY. Only READY earns a share."""

from __future__ import annotations

from speaker.decide.health import Steers
from speaker.decide.world import World
from speaker.steering.forwarding.model.startup import ForwardingPhase
from speaker.steering.forwarding.model.tunnel import TunnelState


def steers(phase: ForwardingPhase, tunnel: TunnelState, world: World) -> Steers:
    """Return what to publish. It stays LOADING while no node has answered a test of the tunnel, and one should."""
    if not phase.can_forward:
        return Steers.NO
    is_unproven = not tunnel.open_to and tunnel.awaited(world.me, world.cluster)
    return Steers.READY if phase.is_ready and not tunnel.problem and not is_unproven else Steers.LOADING


def has_reached_snapshot(world: World) -> bool:
    """Return whether this node's own report, as the snapshot has it, says that it forwards.

    Shares are computed from the reports in the snapshot, and rules from the shares. So until then, the rules may yet change,
    and runner.py does not count them as up to date.
    """
    report = world.cluster.health.get(world.me)
    return report is None or report.steers is not Steers.NO  # Without health reports, nothing depends on what is published.
