"""Gives the real cluster a service VLAN in which the nodes have no address, and puts the client behind a stateful firewall."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from config.gateway import GATEWAY
from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.waiting import wait_for
from tests.cluster.steering import expose
from tests.support.networks.dmz import STATEFUL
from tests.support.networks.hosts import ip, nft

FIREWALL, ROUTER_IP = "r1", "198.51.100.1"


@contextmanager
def service_vlan(cluster: Cluster) -> Iterator[None]:
    """Its pool and L2Advertisement are called dmz. The firewall is also the switch, with the port `to-NAME` for each node."""
    netns = cluster.topology.netns
    with ExitStack() as undo:
        ip(
            netns(FIREWALL),
            f"""link add dmz up address 02:00:00:00:51:01 type bridge; address add {ROUTER_IP}/24 dev dmz
            link add office up type veth peer name office netns {netns("client")}; address add 203.0.113.1/24 dev office""",
        )
        undo.callback(ip, netns(FIREWALL), "link delete dmz; link delete office")
        ip(
            netns("client"),
            "link set office up; address add 203.0.113.3/24 dev office; route add 198.51.100.0/24 via 203.0.113.1",
        )
        cluster.run(
            FIREWALL, "sh", "-c", "for one in /proc/sys/net/bridge/bridge-nf-call-*; do echo 0 > $one; done", check=False
        )
        nft(netns(FIREWALL), STATEFUL)
        undo.callback(nft, netns(FIREWALL), "delete table inet firewall")
        for node in cluster.nodes:
            ip(netns(FIREWALL), f"link add to-{node} up master dmz type veth peer name eth1 netns {netns(node)}")
            undo.callback(cluster.run, FIREWALL, "ip", "link", "delete", f"to-{node}", check=False)
            ip(netns(node), "link set eth1 up")
        cluster.apply(
            custom_resource("IPAddressPool", "dmz", addresses=["198.51.100.20-198.51.100.39"], autoAssign=False),
            custom_resource("L2Advertisement", "dmz", ipAddressPools=["dmz"], interfaces=["eth1"]),
        )
        undo.callback(cluster.kubectl, "delete", "l2advertisement", "-n", SYSTEM, "dmz")
        yield


def annotate(cluster: Cluster, value: str | None = ROUTER_IP) -> None:
    change = f"{GATEWAY}-" if value is None else f"{GATEWAY}={value}"
    cluster.kubectl("annotate", "--overwrite", "l2advertisement", "-n", SYSTEM, "dmz", change)


def expose_in_vlan(cluster: Cluster, name: str, annotations: dict[str, str] | None = None, **spec: object) -> str:
    return expose(cluster, name, {"metallb.io/address-pool": "dmz", **(annotations or {})}, **spec)


def vlan_owner(cluster: Cluster, address: str, *, other_than: str = "") -> str:
    """Wait until the client gets an answer; return the node that the firewall sends to."""
    netns = cluster.topology.netns
    macs = {node: ip(netns(node), "link show eth1", "-brief").split()[2] for node in cluster.nodes if node != other_than}

    def found() -> str | None:
        entry = ip(netns(FIREWALL), f"neighbor show {address}") if cluster.curl(address) else ""
        return next((node for node, mac in macs.items() if mac in entry), None)

    return wait_for(found, f"an owner of {address}", retry=CommandError)
