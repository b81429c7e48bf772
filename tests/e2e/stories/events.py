"""Plays the events of a story with those of the harness, as tests/support/simulated_cluster/events.py does in the model."""

from __future__ import annotations

import inspect
import time
from collections.abc import Callable
from typing import Final

from msgspec.structs import asdict, replace

from lab.harness import events
from lab.harness.client import Client
from lab.harness.overlap import NotPlayableError, alone
from tests.e2e.stories.site import Site
from tests.support.simulated_cluster import plan, story
from tests.support.simulated_cluster.kubelet import GRACE_S
from tests.support.simulated_cluster.pods import SPEAKER
from tests.support.simulated_cluster.story import Event

ONLY_SIMULATED: Final = tuple(kind for kind in story.AnyEvent.__args__ if events.name_of(kind) in events.ONLY_SIMULATED)


def playable(told: story.Story) -> story.Story:
    """Return an overlapping story without what only the simulation can play."""
    kept = []
    for event in told.events:
        if isinstance(event, story.Downtime):
            kept.append(replace(event, first_sync_s=0, routes_late_s=0))
        elif isinstance(event, story.AddPeer):
            kept.append(replace(event, refuses=True))
        elif not isinstance(event, ONLY_SIMULATED):
            kept.append(event)
    ips = tuple(ip for ip in told.layout.ips if plan.INGRESS not in ip.workloads)
    layout = replace(told.layout, ips=ips, absent=(), inside_clients=(), pod_cidr_unused=False, control_plane=(), watched="")
    return replace(told, layout=layout, events=tuple(kept))


class Player:
    """`note` is told when an event begins, is skipped and ends."""

    def __init__(self, site: Site, client: Client, note: Callable[[str], None]) -> None:
        self._site = site
        self._lab = site.with_patient_user()
        self._client = client
        self._note = note
        self._renumbered: set[str] = set()

    def play(self, event: Event) -> None:
        """Begin an event now, and return when it has ended. Each needs a thread of its own."""
        self._note(f"EVENT {event}")
        try:
            self._play(event)
        except NotPlayableError:
            self._note(f"SKIPPED {event}")
        self._note(f"END OF {event}")

    def _play(self, event: Event) -> None:
        """The cases translate a story's names for pools and IPs."""
        lab = self._lab
        match event:
            case story.StopSpeaker():
                events.stop_speaker(lab, event.node, event.seconds, grace_s=GRACE_S[SPEAKER])
            case story.KillController():
                self._kill_controller(event)
            case story.RefuseSession():
                self._refuse_session(event)
            case story.TogglePolicy():
                service, *sharers = self._site.services_on(event.host)
                if sharers:
                    raise NotPlayableError("the IP is shared")
                events.toggle_policy(lab, service.name)
            case story.ToggleDirect():
                for service in self._site.services_on(event.host):
                    events.toggle_direct(lab, service.name)
            case story.ChangePrefix():
                self._change_prefix(event)
            case story.Deselect():
                kind = plan.advertisement(event.mode, self._site.layout)["kind"]
                with events.deselect(lab, event.node, event.mode, kind):
                    time.sleep(event.seconds)
            case _:
                self._play_by_name(event)

    def _play_by_name(self, event: Event) -> None:
        play = getattr(events, events.name_of(type(event)))
        parameters = inspect.signature(play).parameters
        lasting = play(self._lab, **{name: value for name, value in asdict(event).items() if name in parameters})
        if hasattr(lasting, "__enter__"):
            with lasting:
                time.sleep(event.seconds)

    def _kill_controller(self, event: story.KillController) -> None:
        """This site's controller is no Pod."""
        with alone(self._lab, "an outage of the controller"):
            self._site.kill_controller()
            time.sleep(event.seconds)
            self._site.start_controller()

    def _refuse_session(self, event: story.RefuseSession) -> None:
        peer = plan.MODES[event.mode].peer
        if peer is None:
            raise NotPlayableError("the pool has no router")
        address = plan.network_of(event.mode, self._site.layout).address(event.node, peer.ip_version)
        ends_at = time.monotonic() + event.seconds
        with events.refuse_session(self._lab, peer.router, str(address)):
            time.sleep(event.seconds / 2)
            if event.replaces_speaker:
                self.play(story.ReplaceSpeaker(node=event.node, seconds=0))
            time.sleep(max(0, ends_at - time.monotonic()))

    def _change_prefix(self, event: story.ChangePrefix) -> None:
        self._lab.user.list("IPAddressPool")  # The clients keep their IPs while the API server is down.
        self._renumbered ^= {event.mode}
        renumbered = event.mode in self._renumbered
        for service in self._site.services:
            if service.ip.mode == event.mode:
                service.addresses[:] = map(str, plan.external_ips(service.ip, renumbered=renumbered))
                self._client.follow(service.target)
        events.change_prefix(self._lab, event.mode, plan.pool_ranges(event.mode, renumbered=renumbered))
