"""The BGP demo (`make demo-bgp`): two routers learn a Service's route.

Then open connections survive a node's maintenance, a node fails, and the speakers restart.
The last line is machine-readable: `demo-bgp: ok service=<ip> withdrawn_s=<seconds> restart_failed=<requests>`.
"""

from __future__ import annotations

from typing import Final

from lab.clients.kubectl import TUTORIAL
from lab.demos import direct_return
from lab.demos.runner import Demo, Reporter, StepError, install, show_page, show_services
from lab.harness.peering import behind_routers
from lab.harness.stage import Stage
from lab.routers.model import Kind
from lab.scenarios import bgp

SERVICE: Final = "web"
NAMESPACE: Final = "default"
SUMMARY: Final = {Kind.FRR: "show bgp ipv4 unicast summary", Kind.BIRD: "show protocols"}


async def _run(stage: Stage, reporter: Reporter, keep: bool) -> str:  # noqa: FBT001 - Signature of Demo.run.
    reporter.begin("Start two routers; the client uses both as default gateways (ECMP)")
    async with behind_routers(stage, keep=keep):
        for name, router in stage.routers.daemons.items():
            reporter.print(f"{name} {stage.topology.machine(name).ip} runs {router.router.kind} in AS {router.router.asn}")
        reporter.begin("Install metallb-py, an IPAddressPool, a BGPAdvertisement, BGPPeers and a Service")
        await install(stage, reporter, TUTORIAL / "bgp.yaml", TUTORIAL / "bgp_service.yaml")
        address = await _show_routes(stage, reporter)
        await direct_return.show_maintenance(stage, reporter)
        death = await _show_failover(stage, reporter, address)
        restart = await _show_restart(stage, reporter, address)
    return f"service={address} withdrawn_s={death.seconds:.3f} restart_failed={len(restart.failed)}"


async def _show_routes(stage: Stage, reporter: Reporter) -> str:
    reporter.begin(f"{SERVICE} gets an external IP; every node advertises it and both routers install an ECMP route")
    await stage.until_speakers_ready()
    address = await stage.until_external_ip(SERVICE, namespace=NAMESPACE)
    show_services(stage, reporter, NAMESPACE)
    await stage.routers.settled(address)
    for name, router in stage.routers.daemons.items():
        reporter.print(f"{name}# {SUMMARY[router.router.kind]}\n{router.query(SUMMARY[router.router.kind]).strip()}")
        route = stage.run(name, "ip", "route", "show", address, check=False)
        reporter.print(f"{name}$ ip route show {address}\n{route}")
    await show_page(stage, reporter, address)
    return address


async def _show_failover(stage: Stage, reporter: Reporter, address: str) -> bgp.NodeDeath:
    node = stage.topology.nodes[0]
    reporter.begin(f"Failover: power off {node.name} while the client sends 200 requests/s; BFD detects the failure")
    async with bgp.under_load(stage, address):
        death = await bgp.kill_node(stage, address, 1)
    reporter.print(str(death))
    return death


async def _show_restart(stage: Stage, reporter: Reporter, address: str) -> bgp.RollingUpdate:
    reporter.begin("Rolling restart of the speakers; each withdraws its routes before it exits")
    async with bgp.under_load(stage, address):
        restart = await bgp.restart_speakers(stage, address, 1)
    reporter.print(str(restart))
    if restart.failed:
        raise StepError(f"{len(restart.failed)} of {restart.requests} requests failed; expected none")
    return restart


DEMO: Final = Demo("demo-bgp", 7, _run)
