"""The page about running ingress-nginx, from the manual's pool to TCP and UDP ports."""

from __future__ import annotations

import pytest

from lab.waiting import wait_for
from tests.e2e.ingress.shop import Shop, section
from tests.e2e.workloads import ask_udp, curl
from tests.support.manual.examples import code_block
from tests.support.manual.pages import ROOT, unchecked
from tests.support.marks import long

IP = "192.168.20.20"


@long
@pytest.mark.needs("root", "nft", "nginx", "/usr/lib/nginx/modules/ngx_stream_module.so", "curl")
def test_the_documented_host_and_ports_answer_after_the_bundle_is_applied_again(shop: Shop) -> None:
    pool = code_block("how-to/addresses.md", "yaml", "kind: L2Advertisement")
    (shop.home / "pool.yaml").write_text(pool)
    (shop.home / "manifests").symlink_to(ROOT / "manifests")
    todo = unchecked(
        "cd",
        "kubectl run echo --image=registry.k8s.io/e2e-test-images/agnhost -- netexec",
        "kubectl expose pod echo --name=git --port=22 --target-port=8080",
        "kubectl expose pod echo --name=dns --port=53 --target-port=8081 --protocol=UDP",
    )
    for heading in ("Install it", "A host with TLS", "TCP and UDP ports", "Updates"):
        todo += section("ingress-nginx.md", heading)
    shop.follow(todo)
    wait_for(lambda: curl(shop.lab, "client", f"http://{IP}:2222/hostname") == "echo", "TCP")
    wait_for(lambda: ask_udp(shop.lab, "client", IP, 53, "hostname").strip() == "echo", "UDP")
    shop.lab.user.run("delete", "pod/echo", "service/git", "service/dns")
