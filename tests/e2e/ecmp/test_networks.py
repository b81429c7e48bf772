"""Other networks: with FRR, a filter, or two racks. Each has its own lab, because it exists before metallb-py."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from lab.cluster.handle import SYSTEM
from lab.routers.model import Kind
from tests.e2e.ecmp import network
from tests.e2e.ecmp.site import ALL, OWN_IPS, EcmpSite
from tests.support.labs import Lab, running_lab
from tests.support.marks import long

pytestmark = [long, pytest.mark.needs("root", "nft", "conntrack", "bird")]


@pytest.fixture
def lab() -> Iterator[Lab]:
    with running_lab("ecmp-networks") as made:
        yield made


@pytest.mark.needs("vtysh")
def test_planned_work_breaks_no_flow_with_frr(lab: Lab) -> None:
    site = EcmpSite(lab.paths, OWN_IPS)
    site.build(router=Kind.FRR)
    site.wait_for_shares(ALL)

    with site.measure("maintenance with FRR") as losses:
        site.start_maintenance()
    losses.assert_no_flow_broke()

    with site.measure("end of maintenance with FRR") as losses:
        site.stop_maintenance()
        site.wait_for_shares(ALL)
    losses.assert_no_flow_broke()

    containers = site.speaker_containers()
    containers[0]["env"].append({"name": "UPDATED", "value": "true"})
    with site.measure("rolling update of the speakers with FRR") as losses:
        site.set_speaker_containers(containers, "RollingUpdate")
        site.wait_for_pods(SYSTEM)
        site.wait_for_routes(ALL)
        site.wait_for_shares(ALL)
    losses.assert_no_flow_broke()


def test_nodes_share_behind_a_source_ip_filter(lab: Lab) -> None:
    site = EcmpSite(lab.paths, OWN_IPS)
    with network.source_ip_filter(site):
        site.build()
        site.annotate(site.annotated, on=False)
        with site.measure("annotation added behind a source IP filter") as losses:
            site.annotate(site.annotated, on=True)
            site.wait_for_shares(ALL)
        losses.assert_no_flow_broke()
        losses.assert_outage_within(0)

        with site.measure("speaker restart behind a source IP filter") as losses:
            site.replace_speaker()
        losses.assert_no_flow_broke()
        losses.assert_outage_within(0)


def test_nodes_share_only_within_their_rack(lab: Lab) -> None:
    site = EcmpSite(lab.paths, OWN_IPS)
    site.build(two_racks=True)
    first_rack = ("n1", "n2")
    site.wait_for_shares(first_rack, seen_by=first_rack)
    site.wait_for_explanation("off on n3")

    with site.measure("maintenance in one of two racks") as losses:
        site.start_maintenance()
    losses.assert_on_is_no_worse()

    with site.measure("end of maintenance in one of two racks") as losses:
        site.stop_maintenance()
        site.wait_for_shares(first_rack, seen_by=first_rack)
    losses.assert_on_is_no_worse()
