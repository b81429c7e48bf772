"""The layer 2 demo (`make demo`): a Service gets an external IP, serves traffic and survives a node failure.

The last line is machine-readable: `demo: ok service=<ip> ingress=<ip> failover_s=<seconds>`.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from lab.clients.kubectl import INGRESS_MANIFESTS, TUTORIAL
from lab.cluster.handle import SYSTEM
from lab.demos import direct_return
from lab.demos.runner import Demo, Reporter, StepError, curl_until, install, show_page, show_services
from lab.harness.stage import Stage
from lab.scenarios import node_death
from lab.waiting import until

SERVICE: Final = "nginx-service"
INGRESS_NAMESPACE: Final = "ingress-nginx"
INGRESS_SERVICE: Final = "ingress-nginx-controller"
HOST: Final = "cafe.example.com"
CAFE_MANIFEST: Final = Path(__file__).with_name("ingress.yaml")


async def _run(stage: Stage, reporter: Reporter, keep: bool) -> str:  # noqa: FBT001 - Signature of Demo.run.
    reporter.begin("Install metallb-py, an IPAddressPool, an L2Advertisement and a LoadBalancer Service")
    await install(stage, reporter, TUTORIAL / "iptool.yaml", TUTORIAL / "test_service.yaml", namespace=SYSTEM)
    address = await _show_service(stage, reporter)
    ingress = await _show_ingress(stage, reporter)
    with ExitStack() as stack:
        held = await direct_return.show_shares(stage, reporter, stack)
        death = await _show_failover(stage, reporter, address)
        if held is not None:
            await direct_return.show_survivors(stage, reporter, held, death.owner_before)
    await _show_recovery(stage, reporter, death, keep=keep)
    return f"service={address} ingress={ingress} failover_s={death.outage_s:.3f}"


async def _show_service(stage: Stage, reporter: Reporter) -> str:
    reporter.begin(f"{SERVICE} gets an external IP; the client resolves it with ARP and fetches a page")
    await stage.until_speakers_ready()
    address = await stage.until_external_ip(SERVICE, namespace=SYSTEM)
    show_services(stage, reporter, SYSTEM)
    await show_page(stage, reporter, address)
    neighbour = stage.run("client", "ip", "neigh", "show", address, check=False)
    reporter.print(f"client$ ip neigh show {address}    {neighbour.strip()}")
    owner = await until(lambda: stage.owner_by_mac(stage.client.mac_of(address)), f"the MAC address of a node for {address}")
    reporter.print(f"That MAC address belongs to node {owner}")
    await _show_probe(stage, reporter)
    return address


async def _show_probe(stage: Stage, reporter: Reporter) -> None:
    words = "probe", f"svc/{SERVICE}", "-n", SYSTEM

    def passes() -> str | None:
        done = stage.execute("client", sys.executable, "-m", "lbctl", *words, *stage.lbctl_flags())
        return done.stdout if done.returncode == 0 else None

    reporter.print(f"client$ lbctl {' '.join(words)}")
    reporter.print(await until(passes, "`lbctl probe` to reach the Service"))


async def _show_ingress(stage: Stage, reporter: Reporter) -> str:
    reporter.begin("Expose an ingress controller on a second IP and route two paths to two Services")
    stage.user.apply(INGRESS_MANIFESTS, CAFE_MANIFEST)
    address = await stage.until_external_ip(INGRESS_SERVICE, namespace=INGRESS_NAMESPACE)
    show_services(stage, reporter, INGRESS_NAMESPACE)
    for path, words in (("/coffee", "a cup of coffee"), ("/tea", "a pot of tea")):
        asked = ["--header", f"Host: {HOST}", f"http://{address}{path}"]
        answer = await curl_until(stage, asked, lambda text, words=words: words in text, f"{words!r}")  # type: ignore[misc]
        reporter.print(f"client$ curl -H 'Host: {HOST}' http://{address}{path}    {answer.strip()}")
    asked = ["--header", "Host: nobody.example.com", "--write-out", "\n%{http_code}", f"http://{address}/"]
    await curl_until(stage, asked, lambda text: text.endswith("404") and "404 Not Found" in text, "404 for an unknown host")
    reporter.print(f"client$ curl -H 'Host: nobody.example.com' http://{address}/    404 Not Found")

    def written() -> bool:
        status = stage.user.get("Ingress", "cafe", namespace="default").get("status", {})
        return {"ip": address} in status.get("loadBalancer", {}).get("ingress", [])

    await until(written, f"{address} in the Ingress' status")
    reporter.print(f"ingress/cafe has {address} in its status")
    return address


async def _show_failover(stage: Stage, reporter: Reporter, address: str) -> node_death.NodeDeath:
    owner = await stage.settled_owner(f"{SYSTEM}/{SERVICE}")
    reporter.begin(f"Failover: power off {owner}, which announces {address}, while the client sends 100 requests/s")
    death = await node_death.kill_owner(stage, 1, f"{SYSTEM}/{SERVICE}", address)
    for at, words in death.timeline():
        reporter.print(f"{at * 1000:+9.1f} ms  {words}")
    reporter.print(f"Outage: {death.outage_s * 1000:.0f} ms between successful requests")
    kept = await stage.until_external_ip(SERVICE, namespace=SYSTEM)
    if kept != address:
        raise StepError(f"expected the Service to keep {address}, but its status has {kept}")
    reporter.print(f"The Service's external IP is still {kept}")
    return death


async def _show_recovery(stage: Stage, reporter: Reporter, death: node_death.NodeDeath, *, keep: bool) -> None:
    reporter.begin(f"Power {death.owner_before} back on{'' if keep else ', then clean up'}")
    stage.heal()
    for namespace, name in ((SYSTEM, SERVICE), (INGRESS_NAMESPACE, INGRESS_SERVICE)):
        owned = await stage.until_external_ip(name, namespace=namespace)
        owner = await stage.settled_owner(f"{namespace}/{name}")
        reporter.print(f"{namespace + '/' + name:40} {owned:16} announced by {owner}")


DEMO: Final = Demo("demo", 7, _run)
