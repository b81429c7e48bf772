"""The speakers of a cluster announce its Services by BGP to the lab's routers, FRR and BIRD, which forward by what they hear.

The sessions have a password out of a Secret. One lab and two routers for all tests.
"""

from __future__ import annotations

import asyncio
import base64
import os
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import suppress
from typing import Any

import pytest

from lab.cluster.handle import SYSTEM
from lab.faults.model import ApiStop
from lab.harness import events
from lab.harness.peering import peered
from lab.harness.stage import BACKENDS, NAMESPACE, Stage
from lab.observation import daemons
from lab.routers import fabric as routers
from lab.routers.model import Bfd
from lab.routers.watch import watching
from lab.scenarios import bgp
from lab.supervision import control
from lab.waiting import until
from metallb_py.kube.auth import SERVICE_ACCOUNT
from metallb_py.kube.errors import NotFound
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import NODES, SECRETS, SERVICE_BGP_STATUSES, SERVICE_L2_STATUSES, SERVICES, resource_of
from speaker.processes.spawner import CONFIGURATION
from tests.e2e.installed import Installed, addresses, opened
from tests.e2e.processes import exabgp_of, of_process
from tests.support.labs import Lab
from tests.support.marks import long

parity = pytest.mark.parity

pytestmark = [pytest.mark.needs("root", "nginx", "nft", "bird", "vtysh", "tshark")]

PASSWORD, SECRET = "lab's;{secret", "router-password"
ENCODED = base64.b64encode(PASSWORD.encode()).decode()
"""As Secrets and the file of ExaBGP have it."""
PEERS = ["r1", "r2"]
PEER: Mapping[str, Any] = {"myASN": routers.SPEAKER_AS, "peerASN": routers.ROUTER_AS, "dualStackAddressFamily": True}
NODES_ = ("n1", "n2", "n3")
EXCLUDE = "node.kubernetes.io/exclude-from-external-load-balancers"
POOL = ("203.0.113.0/28", "2001:db8:113::/124")
DUAL: Mapping[str, Any] = {"ipFamilyPolicy": "RequireDualStack"}


class Fabric:
    """The product with a pool that is announced by BGP, and the routers."""

    def __init__(self, user: Installed) -> None:
        self.user, self.routers = user, routers.running(user.lab.topology)

    async def service(self, name: str = "web", **spec: Any) -> str:
        """A Service in front of the lab's web servers; its first address."""
        return (await self.served(name, **spec))[0]

    async def served(self, name: str, **spec: Any) -> tuple[str, ...]:
        """A Service in front of the lab's web servers; its addresses."""
        await self.user.service(name, namespace=NAMESPACE, **{"selector": {"app": BACKENDS}, **spec})

        async def given() -> tuple[str, ...]:
            return addresses(await self.user.get(name, NAMESPACE))

        return await until(given, f"an address for {name}")

    async def routed(self, prefix: str, *nodes: str) -> None:
        """Until both routers have a prefix from exactly these nodes."""

        async def so() -> bool:
            heard = (router.routes().get(prefix, ()) for router in self.routers.values())
            return all([one.neighbor for one in paths] == sorted(nodes) for paths in heard)

        await until(so, f"{prefix} from {nodes}")

    async def statuses(self, name: str = "web") -> dict[str, list[str]]:
        """Node → peers, by the ServiceBGPStatus objects of a Service."""
        found, _ = await self.user.kube.list(SERVICE_BGP_STATUSES, namespace=SYSTEM)
        every = [one.document.get("status") or {} for one in found if isinstance(one, RawObject)]
        return {one["node"]: one["peers"] for one in every if one.get("serviceName") == name}

    async def announced_to(self, expected: dict[str, list[str]], *names: str) -> None:
        """Until the status objects of these Services, by default of web, say so."""

        async def so() -> bool:
            return all([await self.statuses(name) == expected for name in names or ("web",)])

        await until(so, f"ServiceBGPStatus {expected}")

    async def answers(self, address: str) -> None:
        """Until the client gets something from an address by HTTP."""
        host = f"[{address}]" if ":" in address else address

        async def so() -> str:
            return self.user.lab.run_on(
                "client", "curl", "-s", "--connect-timeout", "0.5", "--max-time", "3", f"http://{host}/"
            ).stdout

        await until(so, f"an answer from {address}")


@pytest.fixture(scope="module")
def routed(lab: Lab) -> Iterator[Lab]:
    """The session's lab with the product and web servers in it; the routers are stopped afterwards."""

    async def prepare() -> None:
        async with Stage.opened(lab.paths) as stage:
            await stage.install_basic()
            await stage.deploy_backends()

    asyncio.run(prepare())
    try:
        yield lab
    finally:
        control.call(lab.paths, "routers")


@pytest.fixture
async def fabric(routed: Lab) -> AsyncIterator[Fabric]:
    if not routers.running(routed.topology):  # The scenarios stop them.
        control.call(routed.paths, "routers", routers=routers.configurations(routed.topology, password=PASSWORD))
    async with opened(routed) as user:
        secret = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": SECRET},
            "type": "kubernetes.io/basic-auth",
            "data": {"username": "", "password": ENCODED},
        }
        with suppress(NotFound):
            await user.kube.delete(SECRETS, SECRET, namespace=SYSTEM)
        await user.kube.create(SECRETS, secret, namespace=SYSTEM)
        await user.pool("outside", *POOL)
        for router in routed.topology.routers:
            await user.write("BGPPeer", router.name, peerAddress=str(router.ip), passwordSecret={"name": SECRET}, **PEER)
        await user.write("BGPAdvertisement", "all", ipAddressPools=["outside"])
        try:
            yield Fabric(user)
        finally:
            for node in NODES_:
                await user.kube.patch(NODES, node, {"metadata": {"labels": {EXCLUDE: None}}})
            await user.kube.delete(SECRETS, SECRET, namespace=SYSTEM)


async def test_a_service_is_routed_to_all_nodes_answers_and_is_withdrawn(fabric: Fabric) -> None:
    address = await fabric.service()
    await fabric.routed(f"{address}/32", *NODES_)
    await fabric.announced_to(dict.fromkeys(NODES_, PEERS))
    await fabric.answers(address)
    speakers = [one for one in await daemons.statuses(fabric.user.lab.paths) if one.get("component") == "speaker"]
    assert [one["bgp"]["peers"][peer]["up"] for one in speakers for peer in PEERS] == [True] * 6
    assert PASSWORD not in str(speakers)
    await fabric.user.kube.delete(SERVICES, "web", namespace=NAMESPACE)
    await fabric.routed(f"{address}/32")
    await fabric.announced_to({})


async def test_a_node_that_is_excluded_withdraws_and_one_that_is_not_selected_has_no_session(fabric: Fabric) -> None:
    prefix = f"{await fabric.service()}/32"
    await fabric.routed(prefix, *NODES_)
    await fabric.user.kube.patch(NODES, "n2", {"metadata": {"labels": {EXCLUDE: ""}}})
    await fabric.routed(prefix, "n1", "n3")
    await fabric.announced_to({"n1": PEERS, "n3": PEERS})
    selected = [{"matchLabels": {"kubernetes.io/hostname": "n1"}}]
    for peer in PEERS:
        await fabric.user.kube.patch(resource_of("BGPPeer"), peer, {"spec": {"nodeSelectors": selected}}, namespace=SYSTEM)
    await fabric.routed(prefix, "n1")
    await fabric.announced_to({"n1": PEERS})


async def another_exabgp(lab: Lab, node: str, before: int) -> int:
    """The process id of the ExaBGP on a node, once it is not that one. How soon the next one comes is nobody's to wait for."""

    async def found() -> int:
        with suppress(AssertionError):
            if (pid := exabgp_of(lab, node)) != before:
                return pid
        return 0

    return await until(found, f"another ExaBGP on {node}")


async def test_the_routes_are_there_again_after_exabgp_or_its_container_was_killed(fabric: Fabric) -> None:
    prefix, lab = f"{await fabric.service()}/32", fabric.user.lab
    await fabric.routed(prefix, *NODES_)
    assert "established" in await fabric.user.told("r1", "SessionUp", SYSTEM, resource_of("BGPPeer"))
    speakers = lab.pids("speaker-", "speaker")
    os.kill(first := exabgp_of(lab, "n1"), signal.SIGKILL)
    second = await another_exabgp(lab, "n1", first)
    await fabric.routed(prefix, *NODES_)
    assert 'on node "n1": the session was lost' in await fabric.user.told("r1", "SessionDown", SYSTEM, resource_of("BGPPeer"))
    lab.handle.kill_container("n1", "bgp")
    await another_exabgp(lab, "n1", second)
    await fabric.routed(prefix, *NODES_)
    assert lab.pids("speaker-", "speaker") == speakers


async def test_a_pod_that_is_deleted_takes_leave_of_the_routers_although_both_containers_are_told_to_end(
    fabric: Fabric,
) -> None:
    prefix, lab = f"{await fabric.service()}/32", fabric.user.lab
    await fabric.routed(prefix, *NODES_)
    pod = next(pod["name"] for pod in lab.status()["pods"] if pod["name"].startswith("speaker-") and pod["node"] == "n1")
    await asyncio.to_thread(events.replace_speaker, lab.handle, "n1")
    (log,) = lab.paths.logs.glob(f"*_{pod}_speaker.log")
    ends = [line for line in log.read_text(encoding="utf-8").splitlines() if "BGP session lost" in line]
    assert ["notification sent (6,2)" in line for line in ends[-2:]] == [True, True]
    await fabric.routed(prefix, *NODES_)


async def test_sigterm_without_pod_deletion_withdraws_despite_graceful_restart(fabric: Fabric) -> None:
    """BIRD, on r2, is a graceful restart helper by default."""
    lab = fabric.user.lab
    await fabric.user.kube.delete(resource_of("BGPPeer"), "r2", namespace=SYSTEM)
    address = str(lab.topology.routers[1].ip)
    await fabric.user.write("BGPPeer", "graceful", peerAddress=address, password=PASSWORD, enableGracefulRestart=True, **PEER)
    prefix = f"{await fabric.service()}/32"
    await fabric.announced_to({node: ["graceful", "r1"] for node in NODES_})
    await fabric.routed(prefix, *NODES_)
    await until(lambda: len(fabric.routers["r2"].kernel().get(prefix, ())) == len(NODES_), "all next hops")
    async with watching(lab.topology.netns("r2")) as table:
        await asyncio.to_thread(events.stop_speaker, lab.handle, "n1")
        await until(lambda: any(len(change.hops) < len(NODES_) for change in table.changes), "the withdrawal")
    await fabric.routed(prefix, *NODES_)


async def test_exabgp_is_nobody_without_any_right_and_alone_reads_its_file(fabric: Fabric) -> None:
    address = await fabric.service()
    await fabric.routed(f"{address}/32", *NODES_)
    exabgp = exabgp_of(fabric.user.lab, "n1")
    found = of_process(exabgp)
    assert (found["Uid"], found["Gid"], found["NoNewPrivs"]) == (" ".join(["65534"] * 4), " ".join(["65534"] * 4), "1")
    assert {found[f"Cap{name}"] for name in ("Inh", "Prm", "Eff", "Bnd", "Amb")} == {"0" * 16}

    def inside(*words: str) -> str:  # Links in there lead to other places for whoever looks from here.
        enter = ("nsenter", f"--target={exabgp}", "--mount", "--root")
        return subprocess.run([*enter, *words], capture_output=True, text=True, check=True).stdout

    file = f"/run/bgp/exabgp/{CONFIGURATION}"
    assert inside("stat", "--format=%a %u", file) == "600 65534\n"
    assert ENCODED in inside("cat", file)
    assert not inside("ls", "-A", str(SERVICE_ACCOUNT))


CLUSTER = "BGP > A service of protocol load balancer should work with ETP=cluster"


@parity(
    f"{CLUSTER} > IPV4",
    f"{CLUSTER} > IPV6",
    f"{CLUSTER} > DUALSTACK",
    f"{CLUSTER} > IPV4 - request IPv4 via custom annotation",
    f"{CLUSTER} > DUALSTACK - request Dual Stack via custom annotation",
)
async def test_services_of_either_family_and_both_are_routed_to_all_nodes_and_answer(fabric: Fabric) -> None:
    wanted = {"metallb.io/loadBalancerIPs": "203.0.113.9,2001:db8:113::9"}
    served = [
        *await fabric.served("four"),
        *await fabric.served("six", ipFamilies=["IPv6"]),
        *await fabric.served("both", **DUAL),
        *await fabric.served("four-wanted", annotations={"metallb.io/loadBalancerIPs": "203.0.113.8"}),
        *await fabric.served("both-wanted", annotations=wanted, **DUAL),
    ]
    assert {"203.0.113.8", "203.0.113.9", "2001:db8:113::9"} < set(served)
    assert len(served) == 7
    for address in served:
        await fabric.routed(f"{address}/{128 if ':' in address else 32}", *NODES_)
        await fabric.answers(address)


RANGES = "BGP > validate different AddressPools for type=Loadbalancer > set different AddressPools ranges modes"
POOLS = {
    "IPV4 - test AddressPool defined by address range": ["198.51.100.0-198.51.100.7"],
    "IPV4 - test AddressPool defined by network prefix": ["198.51.100.8/29"],
    "IPV6 - test AddressPool defined by address range": ["2001:db8:100::-2001:db8:100::7"],
    "IPV6 - test AddressPool defined by network prefix": ["2001:db8:100::8/125"],
    "DUALSTACK - test AddressPool defined by address range": [
        "198.51.100.16-198.51.100.23",
        "2001:db8:100::10-2001:db8:100::17",
    ],
    "DUALSTACK - test AddressPool defined by network prefix": ["198.51.100.24/29", "2001:db8:100::18/125"],
}


@parity(*(f"{RANGES} > {name}" for name in POOLS))
async def test_pools_may_be_ranges_or_networks(fabric: Fabric) -> None:
    await fabric.user.write("BGPAdvertisement", "rest")
    families: Mapping[str, Mapping[str, Any]] = {"IPV4": {}, "IPV6": {"ipFamilies": ["IPv6"]}, "DUALSTACK": DUAL}
    every: list[str] = []
    for number, (name, ranges) in enumerate(POOLS.items()):
        await fabric.user.pool(f"pool-{number}", *ranges)
        chosen = {"metallb.io/address-pool": f"pool-{number}"}
        served = await fabric.served(f"web-{number}", annotations=chosen, **families[name.partition(" ")[0]])
        assert len(served) == len(ranges)
        every += served
    for address in every:
        await fabric.routed(f"{address}/{128 if ':' in address else 32}", *NODES_)
        await fabric.answers(address)


@parity(*(f"BGP > ServiceBGPStatus > {family}" for family in ("IPV4", "IPV6", "DUALSTACK")), "Speaker > ServiceBGPStatus")
async def test_status_objects_follow_peers_selectors_and_services(fabric: Fabric) -> None:
    user, names = fabric.user, ("four", "six", "both")
    await fabric.served("four")
    await fabric.served("six", ipFamilies=["IPv6"])
    await fabric.served("both", **DUAL)
    await user.write("BGPPeer", "second", peerAddress="192.0.2.77", **PEER)
    await fabric.announced_to({node: [*PEERS, "second"] for node in NODES_}, *names)
    await user.kube.patch(
        resource_of("BGPAdvertisement"), "all", {"spec": {"peers": [*PEERS, "second", "nobody"]}}, namespace=SYSTEM
    )
    await user.kube.delete(resource_of("BGPPeer"), "second", namespace=SYSTEM)
    await fabric.announced_to(dict.fromkeys(NODES_, PEERS), *names)
    for one in (await user.kube.list(SERVICE_BGP_STATUSES, namespace=SYSTEM))[0]:  # By hand, which does not last.
        await user.kube.patch(
            SERVICE_BGP_STATUSES, one.metadata.name, {"status": {"peers": ["odd"]}}, namespace=SYSTEM, subresource="status"
        )
    await fabric.announced_to(dict.fromkeys(NODES_, PEERS), *names)
    selected = [{"matchLabels": {"kubernetes.io/hostname": "n2"}}]
    await user.kube.patch(resource_of("BGPAdvertisement"), "all", {"spec": {"nodeSelectors": selected}}, namespace=SYSTEM)
    await fabric.announced_to({"n2": PEERS}, *names)
    for name in names:
        await user.kube.delete(SERVICES, name, namespace=NAMESPACE)
    await fabric.announced_to({}, *names)


@parity(
    *(f"BGP > A service of protocol load balancer should work with two protocols > {family}" for family in ("IPV4", "IPV6"))
)
async def test_an_address_is_announced_by_both_protocols(fabric: Fabric) -> None:
    await fabric.user.write("L2Advertisement", "all", ipAddressPools=["outside"])
    for address in await fabric.served("web", **DUAL):
        await fabric.routed(f"{address}/{128 if ':' in address else 32}", *NODES_)
        await fabric.answers(address)
        assert not fabric.user.lab.run_on("client", "ip", "route", "add", address, "dev", "eth0").returncode
        try:
            await fabric.answers(address)  # Now without a router, by ARP or NDP.
        finally:
            fabric.user.lab.run_on("client", "ip", "route", "delete", address)

    async def owned() -> bool:
        found, _ = await fabric.user.kube.list(SERVICE_L2_STATUSES, namespace=SYSTEM)
        return [one.document.get("status", {}).get("serviceName") for one in found if isinstance(one, RawObject)] == ["web"]

    await until(owned, "one node that answers for the address")


@long  # For the scenarios of the BGP demo. tests/e2e/everyday covers these events.
async def test_no_request_fails_while_speakers_are_restarted_and_a_dead_node_is_soon_left_out(routed: Lab) -> None:
    """BFD is patient here: on a busy machine a process may be silent for a second, and routers would leave its node out."""
    patient = Bfd(interval_ms=300, multiplier=20)
    async with (
        Stage.opened(routed.paths) as stage,
        peered(stage, bfd=patient),
        bgp.service_under_load(stage, "restarted") as address,
    ):
        restart = await bgp.restart_speakers(stage, address, 1)
        assert restart.requests > 10
        assert restart.failed == ()
        death = await bgp.kill_node(stage, address, 1)
        assert death.routed.keys() == {"r1", "r2"}
        assert death.failed < death.requests


@long
async def test_routes_stay_and_return_without_the_api_server(fabric: Fabric) -> None:
    lab = fabric.user.lab
    prefix = f"{await fabric.service()}/32"
    await fabric.routed(prefix, *NODES_)
    lab.handle.inject(ApiStop())
    try:
        await asyncio.sleep(10)
        assert [len(router.routes()[prefix]) for router in fabric.routers.values()] == [len(NODES_)] * 2
        killed = exabgp_of(lab, "n1")
        os.kill(killed, signal.SIGKILL)
        await another_exabgp(lab, "n1", killed)
        await fabric.routed(prefix, *NODES_)
    finally:
        lab.handle.heal()
