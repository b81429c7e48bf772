"""The time limits that the manual guarantees, and the timeouts that are derived from them.

docs/explanation/disruptions.md states the promises for users. To change one, change it here.
"""

from __future__ import annotations

from typing import Final

# A pause of a node is harmless.

PAUSE_S: Final = 2.0
"""A node may be silent for this long, as in a live migration, without losing a connection."""
PATIENCE_S: Final = PAUSE_S + 0.5
"""How long a link or a speaker may be silent before others act without it."""
ANSWER_S: Final = PAUSE_S + 1.0
"""How long a request and its answer may take if either node pauses."""
FORWARD_TO_LOST_S: Final = PAUSE_S - 0.2
"""How long packets still go to a node that is lost.

With the time to detect the loss, it outlasts a pause. It ends before TCP retransmits at 3 s, for the next attempt is at 6.2 s.
"""
KEEP_UDP_FLOWS_S: Final = PAUSE_S + 1.0
"""How long the UDP flows to a silent node's Pods are kept."""

# A planned move makes before it breaks.

PLANNED_MOVE_WAIT_S: Final = 10.0
"""How long a node that still serves an IP waits for its successor. A Pod's `preStop` sleep should be as long."""
READY_WAIT_S: Final = PLANNED_MOVE_WAIT_S - 3.0
"""How long the successor may wait until it can serve. Even with a last health check, that is less than PLANNED_MOVE_WAIT_S."""

# A node's return costs nothing.

PREEMPT_DELAY_S: Final = 35
"""How long a booted node waits before it takes IPs back.

A Pod that has dialed the API server before kube-proxy had rules hangs for 30 s, although it may be ready.
"""

# A dead node is found before Kubernetes finds it.

KUBERNETES_NOTICES_S: Final = 60.0
"""The time within which Kubernetes sets the Pods of a dead node to not ready."""
CATCH_UP_S: Final = 60.0
"""How long a redirect outlasts its endpoints. client-go replaces the connection of a watch that hangs after 45 s."""
API_BACKOFF_S: Final = 120.0
"""How long client-go may take to list again after an outage of the API server: it waits twice for up to a minute."""
SHUTDOWN_S: Final = 120.0
"""How long a host may answer after its containers have stopped. systemd waits 90 s for a unit that ignores SIGTERM."""

# A speaker's restart costs nothing.

REPLACEMENT_S: Final = 60.0
"""How long a node keeps its layer 2 IPs without a speaker, which includes the pull of an image."""
GRACEFUL_RESTART_S: Final = 120
"""How long a router keeps a node's routes without a speaker (RFC 4724 section 3). It is FRR's default."""
RULES_LEASE_S: Final = GRACEFUL_RESTART_S + 15
"""How long the forwarding rules stay in effect without a speaker. The routes must go first, and a router may be late."""
