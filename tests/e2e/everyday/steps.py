"""The harness's events as a site meets them.

Each function leaves all nodes working, and a step in `site.during()` is judged by itself.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from lab.cluster.handle import SYSTEM
from lab.cluster.host import Service
from lab.harness import events
from lab.waiting import wait_for
from tests.e2e.everyday.oracle import PAUSE_S, Event
from tests.e2e.everyday.site import OTHER, VICTIM, EverydaySite
from tests.support.losses.setups import DNS, MAIL

KUBE_PROXY_LATE_S: Final = 10.0
"""After the speaker is ready. It is longer than a new owner waits for its kube-proxy."""


def update_deployment(site: EverydaySite) -> None:
    with site.during(Event.DEPLOYMENT_UPDATE):
        for node in (OTHER, VICTIM):
            site.update(MAIL, node)
            nodes = site.nodes_of(MAIL)
            assert nodes == [node], f"the Pod should have moved to {node}, but there are Pods on {nodes}"


def update_daemon_set(site: EverydaySite) -> None:
    with site.during(Event.DAEMON_SET_UPDATE):
        site.update(DNS)
        site.wait_until_settled()


def crash_pods(site: EverydaySite) -> None:
    with site.during(Event.POD_CRASH):
        for workload in (MAIL, DNS):
            events.crash_pod(site, workload.name, VICTIM)
        site.wait_until_settled()


def drain(site: EverydaySite, node: str = VICTIM) -> None:
    _start_maintenance(site, node)
    _stop_maintenance(site, node)


def drain_and_reboot(site: EverydaySite) -> None:
    _start_maintenance(site, VICTIM)
    with _downtime(site, Event.REBOOT) as downtime, site.during(Event.REBOOT):
        downtime.close()
        site.wait_for_pods(SYSTEM)
        site.wait_for_pods()
    _stop_maintenance(site, VICTIM)


def shut_down(site: EverydaySite) -> None:
    with _downtime(site, Event.SHUTDOWN) as downtime:
        _boot_with_late_kube_proxy(site, downtime)


def cut_power(site: EverydaySite) -> None:
    with _downtime(site, Event.POWER_CUT) as downtime:
        _boot_with_late_kube_proxy(site, downtime)


def replace_speaker(site: EverydaySite) -> None:
    with site.during(Event.SPEAKER_REPLACED):
        events.replace_speaker(site, VICTIM)
        site.wait_until_settled()


def kill_speaker(site: EverydaySite) -> None:
    with site.during(Event.SPEAKER_KILLED):
        events.kill_speaker(site, VICTIM)
        site.wait_until_settled()


def pause(site: EverydaySite) -> None:
    with site.during(Event.PAUSE):
        with events.pause(site, VICTIM):
            time.sleep(PAUSE_S)
        site.wait_until_settled()


def _start_maintenance(site: EverydaySite, node: str) -> None:
    """Take the steps of docs/how-to/maintenance.md."""
    with site.during(Event.DRAIN):
        site.lbctl("maintenance", "start", node, check=True)
    with site.during(Event.DRAIN):
        site.user.run("drain", node, "--ignore-daemonsets", "--delete-emptydir-data")
        site.lbctl("maintenance", "start", node, check=True)


def _stop_maintenance(site: EverydaySite, node: str) -> None:
    with site.during(Event.RETURN):
        site.user.run("uncordon", node)
        site.lbctl("maintenance", "stop", node, check=True)
        site.wait_until_settled()


@contextmanager
def _downtime(site: EverydaySite, event: Event) -> Iterator[ExitStack]:
    """Take the victim down, and yield the stack whose end boots it.

    The lab boots in no time, so this first waits until Kubernetes has noticed that the Pods are gone.
    """

    def nodes_with_endpoints() -> set[str | None]:
        slices = site.user.list("EndpointSlice", namespace="default")
        endpoints = [endpoint for document in slices for endpoint in document["endpoints"] or ()]
        return {endpoint.get("nodeName") for endpoint in endpoints if endpoint["conditions"]["ready"]}

    with ExitStack() as downtime:
        with site.during(event):
            downtime.enter_context(events.reboot(site, VICTIM, gracefully=event is not Event.POWER_CUT))
            wait_for(lambda: VICTIM not in nodes_with_endpoints(), "the stopped Pods to leave their Services")
        yield downtime


def _boot_with_late_kube_proxy(site: EverydaySite, downtime: ExitStack) -> None:
    with site.during(Event.COLD_BOOT):
        with Service(site.hosts[VICTIM], "kube-proxy").disabled():
            downtime.close()
            site.wait_for_pods(SYSTEM)
            time.sleep(KUBE_PROXY_LATE_S)
        site.wait_until_settled()
