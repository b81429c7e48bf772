"""One replica moves between two nodes behind FRR and BIRD, often enough to show a race, and with a short preStop sleep."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import nullcontext

import pytest

from lab.harness import events
from lab.harness.site import BASIC, apply_manifests
from lab.waiting import wait_for
from tests.e2e.everyday.oracle import Event
from tests.e2e.everyday.site import OTHER, VICTIM, EverydaySite
from tests.support.labs import Lab, running_lab
from tests.support.losses import objects
from tests.support.losses.setups import BGP, BGP_RECOMMENDED, MAIL
from tests.support.marks import long

pytestmark = [long, pytest.mark.needs("root", "nft", "bird", "vtysh")]

PRE_STOP_S = 5


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with running_lab("repeated-updates") as made:
        apply_manifests(made.handle, *BASIC)
        yield made


@pytest.fixture(scope="module")
def site(lab: Lab) -> EverydaySite:
    made = EverydaySite(lab.paths, (BGP, BGP_RECOMMENDED), [("Local", (MAIL,))], recommended=False)
    made.build()
    return made


def move_pod(site: EverydaySite, node: str, kube_proxy_delay_s: int) -> None:
    with events.stall_kube_proxy(site, node) if kube_proxy_delay_s else nullcontext():
        site.user.apply_documents([objects.workload(MAIL, node, grace_period_s=PRE_STOP_S + kube_proxy_delay_s)])
        wait_for(lambda: any(pod["ready"] and pod["node"] == node for pod in site.pods(MAIL.name)), f"a ready Pod on {node}")
        time.sleep(kube_proxy_delay_s)
    site.wait_for_pods()


@pytest.mark.parametrize("kube_proxy_delay_s", [4, 0])  # The longer first: a test starts with the previous one's Pod.
def test_twenty_rolling_updates_fail_no_connection(site: EverydaySite, kube_proxy_delay_s: int) -> None:
    with site.traffic(), site.during(Event.DEPLOYMENT_UPDATE):
        for node in [OTHER, VICTIM] * 10:
            move_pod(site, node, kube_proxy_delay_s)
    assert site.violations == []
