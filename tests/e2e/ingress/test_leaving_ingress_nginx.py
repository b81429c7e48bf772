"""The page about leaving ingress-nginx, followed to its last step with the real Traefik, while clients use the IP."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from lab.clients.kubectl import INGRESS_MANIFESTS, TUTORIAL, Kubectl, documents
from lab.cluster import binaries
from lab.waiting import wait_for
from tests.e2e.ingress.shop import Shop, failures, section
from tests.support.manual.pages import ROOT, Step
from tests.support.marks import long
from tests.support.programs import skip_if_missing

pytestmark = pytest.mark.needs("root", "nft", "conntrack", "nginx", "curl")

PAGE = "leave-ingress-nginx.md"
TRAEFIK = ROOT / "docs" / "examples" / "traefik.yaml"
IP = "192.168.20.20"
BASIC_INSTALL_WARNING = "warning: the IP may move to another node, ... n1, n2, n3 cannot forward them\n"
STATUS_IPS = r'--output=jsonpath={.status.loadBalancer.ingress[*].ip}{"\n"}'


def wait_until_published(user: Kubectl, ingress: str) -> None:
    wait_for(lambda: user.run("get", "ingress", ingress, STATUS_IPS).strip() == IP, f"the IP in the status of {ingress}")


@contextmanager
def published_ips(user: Kubectl) -> Iterator[set[str]]:
    """Yield a set that afterwards has every status which the shop's Ingress had within the context."""
    statuses: set[str] = set()
    command = [user.kubectl, "get", "ingress", "shop", "--watch", STATUS_IPS]
    with subprocess.Popen(command, env=user.env, stdout=subprocess.PIPE, text=True) as watch:
        try:
            yield statuses
        finally:
            watch.kill()
        statuses.update(watch.stdout.read().splitlines())


def with_short_readiness_delay(step: Step) -> Step:
    """No node boots here, so the test need not wait as long as the example does."""
    shortened = f"{TRAEFIK.name} | sed 's/initialDelaySeconds: 35/initialDelaySeconds: 5/' |"
    return Step(step.command.replace(f"{TRAEFIK.name} |", shortened), step.promised)


def assert_migration_loses_nothing(shop: Shop, warning: str = "") -> None:
    def steps(title: str) -> list[Step]:
        """`lbctl handover` prints the warning before what the page shows."""
        shown = map(with_short_readiness_delay, section(PAGE, title))
        return [Step(step.command, warning * step.command.startswith("lbctl handover") + step.promised) for step in shown]

    with skip_if_missing():
        binaries.traefik()
    user = shop.lab.user
    shop.publish()
    user.apply(INGRESS_MANIFESTS)
    shop.wait_for_controller()
    user.apply(TUTORIAL / "iptool.yaml")
    shop.wait_for_owner()
    wait_until_published(user, "shop")

    with published_ips(user) as statuses, shop.traffic(IP) as traffic:
        for step in steps("Step by step"):
            shop.follow([step])
            if step.command.startswith("lbctl handover"):
                shop.follow([*steps("Rollback"), step])
                traffic.enough_downloads.set()  # Later ones would not touch ingress-nginx.
        user.run("create", "ingress", "later", "--class=nginx", "--rule=later.example.com/*=shop:80")
        wait_until_published(user, "later")
    assert failures(traffic.requests) == []
    assert failures(traffic.downloads) == []
    assert statuses == {IP}
    assert not shop.controller_pods()
    assert shop.fetch(IP)
    plain_http = f"curl -s -o /dev/null -w '%{{http_code}}' http://{IP}/ -H"
    shop.follow([Step(f"{plain_http} Host:later.example.com", "200"), Step(f"{plain_http} Host:shop.example.com", "308")])
    user.delete("Ingress", "later", namespace="default")


def test_documented_migration_loses_no_request(shop: Shop) -> None:
    assert_migration_loses_nothing(shop, BASIC_INSTALL_WARNING)
    shop.lab.user.delete_documents(documents([TRAEFIK]))


@long
@pytest.mark.parametrize("own_lab", [(3,)], ids=["recommended"], indirect=True)
def test_the_migration_and_an_update_of_traefik_lose_nothing(own_shop: Shop) -> None:
    assert_migration_loses_nothing(own_shop)
    user = own_shop.lab.user
    with own_shop.traffic(IP) as traffic:
        user.run("rollout", "restart", "daemonset/traefik", "--namespace=traefik")
        user.run("rollout", "status", "daemonset/traefik", "--namespace=traefik")
    assert failures(traffic.requests) == []
    assert failures(traffic.downloads) == []
