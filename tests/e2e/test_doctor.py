"""`lbctl doctor` in the lab: nothing on a healthy one, and each fault by its name while it is there.

FAULTS has a row for each: how it comes and goes, the code that doctor must give it, and what the sentence must name.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any

import pytest

from lab.cluster.handle import SYSTEM
from lab.faults.model import Partition
from lab.harness.stage import BACKENDS, NAMESPACE, Stage
from lab.supervision import control
from lab.waiting import WaitTimeoutError, wait_for
from tests.e2e.doctor import an_object, configured, doctor, lbctl
from tests.e2e.installed import clear, install
from tests.e2e.workloads import AGNHOST
from tests.support.labs import Lab

pytestmark = [pytest.mark.needs("root", "nginx", "nft")]

EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"
NODES = ("n1", "n2", "n3")
CLIENT = "192.168.20.3"
"""A machine without a router."""


def until_well(lab: Lab) -> None:
    found: list[Any] = []

    def is_well() -> bool:
        found[:] = doctor(lab) or [warning for warning in doctor(lab, "warnings") if warning["code"] in WARNINGS]
        return not found

    try:
        wait_for(is_well, "nothing wrong")
    except WaitTimeoutError:
        raise AssertionError(f"a healthy lab, and doctor says {found}") from None


@pytest.fixture(scope="module")
def healthy(lab: Lab) -> Iterator[Lab]:
    """The lab with the product, and one Service that works."""

    async def prepare() -> None:
        async with Stage.set(lab.paths) as stage:
            await stage.create_service("web")

    install(lab)
    clear(lab)
    asyncio.run(prepare())
    until_well(lab)
    yield lab
    clear(lab)


Fault = Callable[[Lab], AbstractContextManager[None]]


def a_pool(*addresses: str, **spec: Any) -> dict[str, Any]:
    return configured("IPAddressPool", "another", addresses=list(addresses), **spec)


ADVERTISED = configured("L2Advertisement", "another", ipAddressPools=["another"])


def a_service(name: str = "another", app: str = BACKENDS, **spec: Any) -> dict[str, Any]:
    whole = {"type": "LoadBalancer", "ports": [{"port": 80}], "selector": {"app": app}, **spec}
    return an_object("Service", name, NAMESPACE, spec=whole)


def from_another_pool(service: dict[str, Any]) -> dict[str, Any]:
    return service | {"metadata": service["metadata"] | {"annotations": {"metallb.io/address-pool": "another"}}}


def a_peer(**spec: Any) -> dict[str, Any]:
    return configured("BGPPeer", "router", api="v1beta2", myASN=64512, peerASN=64513, peerAddress=CLIENT, **spec)


def a_stranger(image: str, *ports: int) -> dict[str, Any]:
    """A Pod of another product on a node's own network. The lab has no such image, so it only wants to run."""
    container = {"name": "c", "image": image, "ports": [{"containerPort": port} for port in ports]}
    return an_object("Pod", "stranger", NAMESPACE, spec={"hostNetwork": True, "containers": [container]})


def with_objects(*documents: dict[str, Any]) -> Fault:
    """Objects that somebody created."""

    @contextmanager
    def made(lab: Lab) -> Iterator[None]:
        lab.user.apply_documents(documents)
        try:
            yield
        finally:
            lab.user.delete_documents(reversed(documents))

    return made


def labelled(value: str | None) -> list[dict[str, Any]]:
    return [{"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {EXCLUDED: value}}} for name in NODES]


@contextmanager
def every_node_excluded(lab: Lab) -> Iterator[None]:
    lab.user.apply_documents(labelled(""))
    try:
        yield
    finally:
        lab.user.apply_documents(labelled(None))


@contextmanager
def a_cut(lab: Lab) -> Iterator[None]:
    """A firewall between the nodes."""
    control.call(lab.paths, "inject", fault=Partition((("n1",), ("n2", "n3"))))
    try:
        yield
    finally:
        control.call(lab.paths, "heal")


@contextmanager
def no_controller(lab: Lab) -> Iterator[None]:
    scale = ("scale", "deployment/controller", f"--namespace={SYSTEM}")
    lab.user.run(*scale, "--replicas=0")
    try:
        yield
    finally:
        lab.user.run(*scale, "--replicas=1")
        install(lab)  # Waits for the webhooks.


def address_of_web(lab: Lab) -> str:
    service = lab.user.get("Service", "web", namespace=NAMESPACE)
    return str(service["status"]["loadBalancer"]["ingress"][0]["ip"])


@contextmanager
def a_machine_with_the_address(lab: Lab) -> Iterator[None]:
    """The client has the address of the Service, too."""
    words = f"{address_of_web(lab)}/32", "dev", "eth0"
    lab.run_on("client", "ip", "address", "add", *words)
    try:
        yield
    finally:
        lab.run_on("client", "ip", "address", "delete", *words)


@contextmanager
def a_machine_that_uses_the_address(lab: Lab) -> Iterator[None]:
    """Its ARP request for an unused IP tells everybody that it has the address of the Service."""
    with a_machine_with_the_address(lab):
        send = (
            f"socket.socket(type=socket.SOCK_DGRAM); s.bind(('{address_of_web(lab)}', 0)); s.sendto(b'', ('192.168.20.250', 9))"
        )
        done = lab.run_on("client", sys.executable, "-c", f"import socket; s = {send}")
        assert done.returncode == 0, done.stderr
        yield


@contextmanager
def a_switch_that_drops_arp(lab: Lab) -> Iterator[None]:
    """What is said about the address of the Service reaches no node."""
    rules = f"""table netdev deaf {{
        chain in {{ type filter hook ingress device eth0 priority 0; arp saddr ip {address_of_web(lab)} drop; }}
    }}"""
    for node in NODES:
        done = lab.run_on(node, "nft", rules)
        assert done.returncode == 0, done.stderr
    try:
        yield
    finally:
        for node in NODES:
            lab.run_on(node, "nft", "delete table netdev deaf")


WARNINGS = {"LB008", "LB030", "LB054", "LB060", "LB061", "LB064", "LB070"}
"""In these rows, nothing shows that a client is harmed."""
FAULTS: dict[str, tuple[str, str, Fault]] = {
    "kube-proxy answers ARP": (
        "LB060",
        "strictARP",
        with_objects(
            an_object("ConfigMap", "kube-proxy", "kube-system", data={"config.conf": "mode: ipvs\nipvs: {strictARP: false}"})
        ),
    ),
    "another program has port 7946": ("LB061", "7946", with_objects(a_stranger("docker/swarm", 7946))),
    "k3s has its own load balancer": ("LB062", "k3s", with_objects(a_stranger("rancher/klipper-lb:v0.4"))),
    "a pool has the addresses of nodes": ("LB008", "node n1", with_objects(a_pool("192.168.20.11-192.168.20.12"), ADVERTISED)),
    "a pool has the API server": ("LB008", "API server", with_objects(a_pool("192.168.20.2/32", autoAssign=False), ADVERTISED)),
    "a pool has cluster IPs": ("LB063", "another", with_objects(a_pool("10.96.0.0/16"), ADVERTISED)),
    "the ConfigMap of MetalLB 0.12 is still there": (
        "LB064",
        "config",
        with_objects(an_object("ConfigMap", "config", data={"config": ""})),
    ),
    "every node is excluded": ("LB065", "all 3 nodes", every_node_excluded),
    "a node has no speaker that works": (
        "LB054",
        "n9",
        with_objects({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n9"}}),
    ),
    "the controller is gone": ("LB050", "no controller", no_controller),
    "the nodes cannot reach each other": ("LB055", "n2", a_cut),
    "a router does not answer": ("LB042", CLIENT, with_objects(a_peer())),
    "an object names another that there is not": ("LB051", "fast", with_objects(a_peer(bfdProfile="fast"))),
    "a pool is full": (
        "LB002",
        "another",
        with_objects(a_pool("198.51.100.7/32"), ADVERTISED, *(from_another_pool(a_service(name)) for name in ("a", "b"))),
    ),
    "nobody advertises a pool": ("LB030", "another", with_objects(a_pool("198.51.100.0/28"))),
    "no Pod belongs to a Service": ("LB012", "another", with_objects(a_service(app="nobody"))),
    "another machine has the address": ("LB071", "2 hosts answer", a_machine_with_the_address),
    "a speaker sees another machine use the address": ("LB020", "foreign host", a_machine_that_uses_the_address),
    "nobody hears who has the address": ("LB070", "got no reply", a_switch_that_drops_arp),
    "nothing listens on the port": ("LB072", "port 81 refuses", with_objects(a_service(ports=[{"port": 81}]))),
    "nothing listens on the second port": (
        "LB072",
        "port 81 refuses",
        with_objects(a_service(ports=[{"name": "a", "port": 80}, {"name": "b", "port": 81}])),
    ),
    "no Pod has the named port": ("LB067", '"htpp"', with_objects(a_service(ports=[{"port": 80, "targetPort": "htpp"}]))),
    "a Service asks for an address of no pool": ("LB005", "192.0.2.1", with_objects(a_service(loadBalancerIP="192.0.2.1"))),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_fault_is_reported_only_while_present(healthy: Lab, fault: str) -> None:
    code, named, made = FAULTS[fault]
    found: list[dict[str, str]] = []

    def is_found() -> bool:
        found[:] = doctor(healthy, "warnings" if code in WARNINGS else "findings")
        return any(one["code"] == code and named in one["finding"] for one in found)

    with made(healthy):
        try:
            wait_for(is_found, fault)
        except WaitTimeoutError:
            raise AssertionError(f"{fault}: no {code} with {named!r} in {found}") from None
    until_well(healthy)


def sharing(name: str, port: int) -> dict[str, Any]:
    service = a_service(name, loadBalancerIP="192.168.20.200", ports=[{"port": port, "targetPort": 80}])
    service["metadata"]["annotations"] = {"metallb.io/allow-shared-ip": "key"}
    return service


def complaints(lab: Lab, name: str) -> list[dict[str, Any]]:
    """The hops of a Service at which `lbctl explain` warns or fails, and the node's hop until that has passed."""
    hops = lbctl(lab, "explain", f"{NAMESPACE}/{name}")["hops"]
    unannounced = [hop for hop in hops if hop["hop"] == "node" and hop["state"] != "OK"]
    return unannounced or [hop for hop in hops if hop["state"] in {"WARN", "FAIL"}]


def test_unusual_but_working_services_get_no_warning(healthy: Lab) -> None:
    container = {"name": "c", "image": AGNHOST, "args": ["netexec"], "ports": [{"containerPort": 8081, "protocol": "UDP"}]}
    udp_server = an_object("Pod", "udp", NAMESPACE, spec={"containers": [container]})
    udp_server["metadata"]["labels"] = {"app": "udp"}
    backend = next(pod for pod in healthy.status()["pods"] if pod["name"].startswith(BACKENDS) and pod["ready"])
    endpoints = [{"addresses": [backend["ip"]], "conditions": {"ready": True}}]
    own_slice = an_object("EndpointSlice", "manual", NAMESPACE, api="discovery.k8s.io/v1")
    own_slice |= {"addressType": "IPv4", "ports": [{"name": "", "port": 80}], "endpoints": endpoints}
    own_slice["metadata"]["labels"] = {"kubernetes.io/service-name": "manual"}
    services = [
        sharing("shared", 80),
        sharing("shared-too", 81),
        a_service("udp", app="udp", ports=[{"port": 8081, "protocol": "UDP"}]),
        a_service("restricted", loadBalancerSourceRanges=[f"{CLIENT}/32"]),
        a_service("manual", selector={}),
    ]

    def has_no_complaint(name: str) -> bool:
        assert complaints(healthy, name) == []
        return True

    with with_objects(udp_server, own_slice, *services)(healthy):
        for service in services:
            name = service["metadata"]["name"]
            wait_for(partial(has_no_complaint, name), f"no complaint about {name}", retry=AssertionError)
        until_well(healthy)
    until_well(healthy)
