"""The page about running Traefik in a new cluster, followed with the real program."""

from __future__ import annotations

import pytest

from lab.clients.kubectl import TUTORIAL, documents
from lab.cluster import binaries
from tests.e2e.ingress.shop import Shop, section
from tests.support.manual.pages import ROOT, unchecked
from tests.support.marks import long
from tests.support.programs import skip_if_missing

PAGE = "traefik.md"


def remove_namespace(shop: Shop) -> None:
    """Wait until it is gone. Another test uses it too, and nothing can be created in one that terminates."""
    shop.lab.user.run("delete", "namespace", "traefik", "--ignore-not-found")


@long
@pytest.mark.needs("root", "nft", "curl")
def test_the_documented_host_answers_at_the_published_ip(shop: Shop) -> None:
    with skip_if_missing():
        binaries.traefik()
    remove_namespace(shop)
    shop.lab.user.apply(TUTORIAL / "iptool.yaml")
    shop.follow(section(PAGE, "Install it"))
    shop.follow([*unchecked("cd"), *section(PAGE, "Publish a host")])
    shop.lab.user.delete_documents(documents([ROOT / "docs" / "examples" / "traefik-plain.yaml"]))
    remove_namespace(shop)
