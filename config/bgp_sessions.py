"""The annotation in which a speaker publishes the state of its BGP sessions. Pure.

A ServiceBGPStatus lists a Service's configured peers, whatever the session state. The controller and lbctl combine it with this
annotation, so a session flap costs one write instead of one per Service.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from config.model import PeerName
from config.rules import OWN_PREFIX

BGP_SESSIONS: Final = f"{OWN_PREFIX}bgp-sessions"
"""Annotation of a speaker's ConfigurationState: `tor-1=up,tor-2=down`."""
LOST_SESSION: Final = "no session with BGPPeer"
"""How the `not_ready` of a speaker's /status starts once a missing session stops the rollout."""


def write(sessions: Mapping[PeerName, bool]) -> Mapping[str, str | None]:
    """Return the annotations for a node's sessions, given as BGPPeer name → established."""
    entries = []
    for peer, established in sorted(sessions.items()):
        state = "up" if established else "down"
        entries.append(f"{peer}={state}")
    return {BGP_SESSIONS: ",".join(entries)}


def read(annotations: Mapping[str, str]) -> Mapping[str, bool] | None:
    """Return BGPPeer name → established; None for speakers that do not publish it (MetalLB's)."""
    if BGP_SESSIONS not in annotations:
        return None
    entries = (entry.partition("=") for entry in annotations[BGP_SESSIONS].split(",") if entry)
    return {peer: state == "up" for peer, _, state in entries}
