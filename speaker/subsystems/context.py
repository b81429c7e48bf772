"""What all subsystems of a speaker share."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from prometheus_client import CollectorRegistry

from metallb_py.kube.error_isolation import Failures
from metallb_py.telemetry.log import get_logger
from speaker.decide.plan import Plan
from speaker.edges import Edges
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.host.links import LinkWatch
from speaker.reporting.metrics import Metrics
from speaker.settings import Settings

type Tasks = dict[str, Callable[[], Awaitable[object]]]
"""Long-running tasks by name. The name appears in logs and as the `task` label of the restart metric."""


class Context:
    """The settings, I/O interfaces and state that the speaker's subsystems share."""

    def __init__(self, settings: Settings, edges: Edges, namespace: str) -> None:
        self.settings = settings
        self.me = settings.node_name
        self.edges = edges
        self.client = edges.api
        self.namespace = namespace
        self.log = get_logger("speaker")
        self.registry = CollectorRegistry()
        self.metrics = Metrics(self.registry, self.me)
        self.failures = Failures(self.log)
        """Records the objects whose processing raised an exception."""
        self.dirty = asyncio.Event()
        """Set this after any change, to wake the reconcile loop."""
        self.links = LinkWatch(self.dirty, self.log, edges.links)
        """Follows this node's network interfaces and their addresses."""
        self.arp_budget = ArpBudget()
        self.plan = Plan()
        """The layer 2 decisions in effect."""
