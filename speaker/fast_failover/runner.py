"""Runs fast failover in a speaker: connects quorum.py to memberlist, the host probes and the marker, and reports what was done.

The controller takes no part, so it does not matter where it runs. While all members respond, a speaker only checks that it
could act.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from config.model import NodeName
from memberlist.effects import Member
from metallb_py.kernel.timer import wait_until
from metallb_py.kube import node_events, rbac
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.objects import Pod
from metallb_py.kube.store import Store
from metallb_py.status.health import SelfCheck
from metallb_py.telemetry.log import get_logger
from speaker.decide.failover_scope import Scope
from speaker.fast_failover.marker import Marker, Outcome, check_permission
from speaker.fast_failover.quorum import Effect, Mark, Quorum
from speaker.gossip.hosts.host_watch import SendToMembers
from speaker.gossip.hosts.runner import Hosts
from speaker.gossip.membership import Membership
from speaker.gossip.messages import Vote
from speaker.inputs.observe import Observer
from speaker.lost_pods import PodSelection
from speaker.reporting.metrics import FailoverMetrics

PODS_SHOWN: Final = 3
SELF_CHECK_S: Final = 30.0


class FastFailover:
    """Votes with the other speakers on dead nodes, and sets their Pods to not ready.

    Keep run() running.
    """

    def __init__(
        self,
        client: KubeClient,
        observer: Observer,
        speaker_pods: Store[Pod],
        recorder: EventRecorder,
        metrics: FailoverMetrics,
        *,
        membership: Membership,
        hosts: Hosts,
        namespace: str,
        lb_class: str,
        scope: Scope,
    ) -> None:
        self._client = client
        self._observer = observer
        self._stores = observer.stores
        self._speaker_pods = speaker_pods
        self._recorder = recorder
        self._metrics = metrics
        self._namespace = namespace
        self._lb_class = lb_class
        self._scope = scope
        self._log = get_logger("speaker")
        self._now = asyncio.get_running_loop().time
        self._membership = membership
        self._hosts = hosts
        self._quorum = Quorum(hosts.watch, self._speaker_nodes, lambda: membership.patient)
        self._pending: list[Effect] = []
        self._wake = asyncio.Event()
        self._joined = asyncio.Event()
        self._permitted: bool | None = None
        self._unanswered: set[str] | None = None

    def wake(self) -> None:
        """Vote again after a finding about a host."""
        self._wake.set()

    def receive(self, vote: Vote) -> None:
        """Count another speaker's vote."""
        replies = self._quorum.receive(vote, self._now())
        if replies is not None:
            self._pending += replies
            self._wake.set()

    def forget_votes(self, member: Member) -> None:
        """Discard the votes on a member that is back."""
        self._quorum.forget(NodeName(member.name))

    def member_joined(self, member: Member) -> None:
        """Discard the votes on a new member, and check again that live hosts answer probes."""
        self.forget_votes(member)
        self._joined.set()

    async def run(self) -> None:
        """Send votes on dead nodes, and set their Pods not ready when a majority agrees, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._check_permission(), name="check fast failover RBAC")
            group.create_task(self._check_probes(), name="check host probes")
            while True:
                self._wake.clear()
                due = self._pending + self._quorum.tick(self._now())
                self._pending = []
                for effect in due:
                    if isinstance(effect, SendToMembers):
                        for to in effect.to:
                            self._membership.send(to, effect.payload)
                    else:
                        group.create_task(self._mark(effect), name="mark Pods")
                await wait_until(self._wake, self._quorum.wake_at())

    def _speaker_nodes(self) -> set[str] | None:
        pods = self._speaker_pods.snapshot().values()
        nodes = {pod.spec.node_name for pod in pods if pod.spec.node_name}
        return nodes if self._speaker_pods.synced else None

    def report(self) -> SelfCheck:
        """Return, for /status, whether this speaker may patch Pod statuses, and which live hosts ignore its probes."""
        controls = {control.name for control in self._hosts.watch.controls()}
        unanswered = None if self._unanswered is None else sorted(self._unanswered & controls)
        return SelfCheck(self._permitted, unanswered)

    async def _check_permission(self) -> None:
        """Check that this speaker may patch Pod statuses, at startup and until it may.

        After that only coordinators repeat the check, since each is a write in the audit log.
        """
        check = partial(check_permission, self._client, self._namespace)
        while True:
            if not self._permitted or self._quorum.coordinates():
                with suppress(KubeError):  # The API server is unavailable; the last result stands.
                    already_warned = self._permitted is False
                    forbidden = await rbac.lacks_permission(self._client, self._namespace, check)
                    self._permitted = not forbidden
                    if forbidden and not already_warned:
                        self._log.warning(
                            "fast_failover_forbidden",
                            consequence="Pods of a dead node stay ready until Kubernetes marks them",
                            remedy="grant get and patch on pods/status with the fast-failover component or Helm value",
                        )
            await asyncio.sleep(SELF_CHECK_S)

    async def _check_probes(self) -> None:
        """Check periodically that live hosts answer this speaker's probes. Without such replies it would abstain from votes."""
        while True:
            self._joined.clear()
            controls = self._hosts.watch.controls()
            replies = await asyncio.gather(*map(self._hosts.replies, controls))
            self._unanswered = {control.name for control, replied in zip(controls, replies, strict=True) if not replied}
            await wait_until(self._joined, self._now() + SELF_CHECK_S)
            await asyncio.sleep(1)  # Members join in bursts.

    async def _mark(self, mark: Mark) -> None:
        def still_dead() -> bool:
            return bool(self._quorum.majority(mark.node, self._now()))

        complete = False
        deferred = False
        try:
            services = self._stores.services.snapshot()
            slices = self._stores.slices.snapshot().values()
            unreachable = self._quorum.unreachable(self._now())
            selection = PodSelection(mark.node, unreachable, services, self._observer.world, self._lb_class)
            marker = Marker(self._client, selection, mark, still_dead)
            outcome = await marker.run(slices, self._scope)
            complete = not outcome.errors
            deferred = outcome.deferred
            self._record(mark, outcome)
        finally:
            self._quorum.marked(self._now(), complete=complete, deferred=deferred)
            self._wake.set()

    def _record(self, mark: Mark, outcome: Outcome) -> None:
        node = mark.node
        if outcome.marked:
            self._metrics.marked.inc(len(outcome.marked))
            self._log.warning("pods_marked_not_ready", dead_node=node, votes=mark.votes, pods=outcome.marked)
            note = (
                f"{mark.votes} of {mark.speakers} speakers cannot reach this node. "
                f"Marked not ready: {_summarize(outcome.marked)}"
            )
            node_events.warn(self._recorder, node, "PodsMarkedNotReady", note)
        if outcome.errors:
            self._metrics.errors.inc()
            if mark.attempt == 1:
                self._log.warning("fast_failover_failed", dead_node=node, errors=_summarize(outcome.errors))
                node_events.warn(self._recorder, node, "FastFailoverFailed", f"Will retry: {_summarize(outcome.errors)}")
        elif outcome.skipped and not outcome.deferred:
            self._log.info("pods_left_ready", dead_node=node, pods=outcome.skipped)
            note = _summarize(f"{pod}: {why}" for pod, why in outcome.skipped.items())
            node_events.warn(self._recorder, node, "FastFailoverSkipped", f"Left to Kubernetes: {note}")


def _summarize(items: Iterable[str]) -> str:
    ordered = sorted(items)
    more = len(ordered) - PODS_SHOWN
    shown = "; ".join(ordered[:PODS_SHOWN])
    return f"{shown}; and {more} more" if more > 0 else shown
