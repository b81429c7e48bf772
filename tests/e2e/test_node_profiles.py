"""Plain layer 2, traffic steering, direct server return and the gateway, with the profiles of tests/support/networks/.

Each row turns one feature on after the other, in both IP families. The oracle is the same for all:

* Every flow that has worked so far still works, including the node's other traffic. With the gateway, all clients get answers.
* If a client fails, `lbctl doctor` names the interface. It never blames the network, which has no fault.
* A fault of the announcing node moves its IPs, with all features on.

With BGP, the VLAN's gateway is the router. Direct server return must break no flow there either. With and without it,
connections survive a rehash.
"""

import asyncio
import copy
from contextlib import ExitStack, contextmanager
from ipaddress import ip_network
from itertools import chain

import pytest

from config.gateway import GATEWAY
from config.model import EXCLUDE_LABEL
from lab.clients.kubectl import CommandError, basic_documents, custom_resource
from lab.cluster.handle import SYSTEM
from lab.observation import daemons
from lab.routers import fabric
from lab.routers.model import IPV4, IPV6, Kind, Neighbor, Router
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN
from tests.e2e.doctor import an_object, checks, lbctl
from tests.support.labs import running_lab
from tests.support.marks import long
from tests.support.networks import firewalls
from tests.support.networks.vlan_site import (
    GATEWAY_HOST,
    GATEWAYS,
    NEIGHBOR,
    REMOTE,
    VLAN,
    Flow,
    Site,
    all_flows,
    client_flows,
    in_vlan,
    pod_ips,
)

pytestmark = pytest.mark.needs("root", "nft", "iptables")
LOCAL, CLUSTER = in_vlan(21), in_vlan(20)
"""n1 wins the Local Service, which has a Pod on each node. n2 wins the other, whose only Pod is on n3."""
IPS = (*LOCAL, *CLUSTER)
FAULTS = {
    "no-service-rules": (
        "n1",
        f"""nft 'table inet fault {{ chain skip-nat {{ type filter hook prerouting priority raw
            ip daddr {{ {LOCAL[0]}, {CLUSTER[0]} }} notrack; ip6 daddr {{ {LOCAL[1]}, {CLUSTER[1]} }} notrack; }}; }}'""",
    ),
    "port-outside-vlan": ("sw", "ip link set n1-eth1 nomaster"),
    "forwarding-off": ("n1", "echo 0 > /proc/sys/net/ipv4/conf/eth1/forwarding"),
    "stale-dnat": (
        "n1",
        "nft 'table ip fault { chain stale { type nat hook prerouting priority -110; tcp dport 80 dnat to 198.18.1.99; }; }'",
    ),
    "mark-collision": ("n1", "ip rule add fwmark 0x80/0x80 table 7; ip rule add fwmark 0x40/0x40 table 7"),
}
ROWS = [
    ("no-address kubespan ethertype-filter", "no-service-rules"),
    ("bridge vxlan firewalld rp_filter=1 cilium", "forwarding-off"),
    ("no-address ufw rp_filter=2 tailscale", "port-outside-vlan"),
    pytest.param("second-nic", "forwarding-off", marks=long),
    pytest.param("second-nic rpfilter-rule", "no-service-rules", marks=long),
    pytest.param("second-nic pods-in-vlan calico egress-gateway", "stale-dnat", marks=long),
    pytest.param("vxlan-in-vlan raw-rpfilter-rule rp_filter=2 kubespan", "mark-collision", marks=long),
    pytest.param("bridge no-address rpfilter-rule rp_filter=1 ethertype-filter", "port-outside-vlan", marks=long),
    pytest.param("second-nic no-address vxlan firewalld cilium", "no-service-rules", marks=long),
    pytest.param("bridge vxlan-in-vlan ufw rp_filter=1 tailscale", "no-service-rules", marks=long),
]
ROUTED_LOCAL = ("203.0.113.21", "2001:db8:113::21")
ROUTED_CLUSTER = ("203.0.113.20", "2001:db8:113::20")
ROUTED_IPS = (*ROUTED_LOCAL, *ROUTED_CLUSTER)
NODE_NETWORK = ("192.168.20.", "2001:db8:20::")
BGP_ROWS = [
    "bridge vxlan rpfilter-rule rp_filter=1 kubespan ethertype-filter",
    pytest.param("bridge vxlan firewalld rp_filter=1 cilium", marks=long),
    pytest.param("no-address ufw rp_filter=2 tailscale", marks=long),
    pytest.param("second-nic pods-in-vlan calico", marks=long),
    pytest.param("vxlan-in-vlan raw-rpfilter-rule rp_filter=2", marks=long),
]
"""They have every profile but "egress-gateway", whose replies need the gateway annotation of an L2Advertisement."""


def eventually(check, what):
    """Wait until a function's assertions hold."""
    wait_for(lambda: check() or True, what, retry=(AssertionError, CommandError))


def bgp_router(networks, nodes):
    """Return BIRD with multipath, and a session with each node in each IP family."""
    neighbors = []
    for network, family in zip(networks, (IPV4, IPV6), strict=True):
        for node in nodes:
            address = f"{network}1{node[1]}"
            neighbors.append(Neighbor(name=f"{node}-{family}", asn=fabric.SPEAKER_AS, address=address, families=(family,)))
    return Router(kind=Kind.BIRD, asn=fabric.ROUTER_AS, router_id="192.168.20.4", neighbors=tuple(neighbors), paths=8)


def bgp_resources(router_ips):
    documents = [
        custom_resource("IPAddressPool", "routed", addresses=["203.0.113.0/24", "2001:db8:113::/120"]),
        custom_resource("BGPAdvertisement", "routed", ipAddressPools=["routed"]),
    ]
    for router_ip, family in zip(router_ips, (IPV4, IPV6), strict=True):
        spec = {"myASN": fabric.SPEAKER_AS, "peerASN": fabric.ROUTER_AS, "peerAddress": router_ip}
        documents.append(custom_resource("BGPPeer", family, "v1beta2", **spec))
    return documents


def use_all(opened):
    """Send data both ways on open connections. One that is broken raises OSError."""
    for connection in chain.from_iterable(opened.values()):
        connection.exchange()


class Cluster:
    """The lab with the VLAN and both Services. Speakers run only within speakers(), so that no row inherits a verdict."""

    def __init__(self, lab, site):
        self.lab, self.site, self.user = lab, site, lab.user
        self.user.apply_documents(basic_documents(), merged_by_server=True)
        self.user.run("delete", "validatingwebhookconfigurations", "--all")  # A profile's firewall may block them.
        self._stop_speakers()
        self._containers = self.user.get("DaemonSet", "speaker", namespace=SYSTEM)["spec"]["template"]["spec"]["containers"]
        self._apply(custom_resource("IPAddressPool", "vlan", addresses=[f"{net}20-{net}39" for net in VLAN]))
        self._expose("local", LOCAL, site.nodes)
        self._expose("cluster", CLUSTER, ["n3"])

    def _apply(self, document, **metadata):
        document["metadata"] |= metadata
        wait_for(lambda: self.user.apply_documents([document]), f"the {document['kind']}", retry=CommandError)

    def _expose(self, name, ips, nodes):
        spec = {"type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": name.title()}
        service = an_object("Service", name, "default", spec=spec | {"ports": [{"port": 80}]})
        self._apply(service, annotations={"metallb.io/loadBalancerIPs": ",".join(ips)})
        for index, family in enumerate(("IPv4", "IPv6")):
            pods = [{"addresses": [pod_ips(node)[index]], "nodeName": node, "conditions": {"ready": True}} for node in nodes]
            fields = {"addressType": family, "endpoints": pods, "ports": [{"port": 80}]}
            endpoints = an_object("EndpointSlice", f"{name}-{index}", "default", api="discovery.k8s.io/v1", **fields)
            self._apply(endpoints, labels={"kubernetes.io/service-name": name})

    def _change_speakers(self, **changes):
        spec = self.user.get("DaemonSet", "speaker", namespace=SYSTEM)["spec"]
        spec["template"]["spec"] |= changes
        self._apply(an_object("DaemonSet", "speaker", api="apps/v1", spec=spec))

    def _stop_speakers(self):
        self._change_speakers(nodeSelector={"kubernetes.io/os": "none"})
        wait_for(lambda: not self.lab.handle.pods("speaker-"), "the speakers to stop")

    @contextmanager
    def speakers(self, *, steering):
        containers = copy.deepcopy(self._containers)
        if steering:
            containers[0]["args"].append("--traffic-steering")
            containers[0]["securityContext"]["capabilities"]["add"].append("NET_ADMIN")
        self._change_speakers(nodeSelector={"kubernetes.io/os": "linux"}, containers=containers)
        try:
            yield
        except Exception:
            print(*self.findings(), sep="\n")  # noqa: T201 - pytest shows it with the failure.
            raise
        finally:
            self._stop_speakers()

    def configure(self, *, direct_return=False, gateway=False):
        advertisement = custom_resource("L2Advertisement", "vlan", interfaces=["eth1", "eth2"])
        self._apply(advertisement)
        change = f"{GATEWAY}={GATEWAYS}" if gateway else f"{GATEWAY}-"
        self.user.run("annotate", "--overwrite", "l2advertisement/vlan", f"--namespace={SYSTEM}", change)
        self.set_direct_return("local", enabled=direct_return)

    def set_direct_return(self, *services, enabled):
        self.user.run("annotate", "--overwrite", "service", *services, f"{DIRECT_RETURN}={str(enabled).lower()}")

    @contextmanager
    def with_bgp(self, *, over_vlan):
        """Give both Services routed IPs, and advertise them only by BGP: over the VLAN, or over the nodes' own network."""
        networks = VLAN if over_vlan else NODE_NETWORK
        router_ips = [f"{network}{1 if over_vlan else 4}" for network in networks]
        for node in self.site.nodes:  # The router is a stateful firewall, so replies must return on the same link.
            for clients, router_ip in zip(("192.0.2.0/24", "2001:db8:2::/64"), router_ips, strict=True):
                self.site.shell(node, f"ip route add {clients} via {router_ip} proto 99")
        self.lab.handle.set_routers([bgp_router(networks, self.site.nodes)])
        self.user.delete_documents([custom_resource("L2Advertisement", "vlan")])
        self.set_direct_return("local", enabled=False)
        documents = bgp_resources(router_ips)
        try:
            for document in documents:
                self._apply(document)
            self._expose("local", ROUTED_LOCAL, self.site.nodes)
            self._expose("cluster", ROUTED_CLUSTER, ["n3"])
            yield
        finally:
            self.set_direct_return("cluster", enabled=False)
            self._expose("local", LOCAL, self.site.nodes)
            self._expose("cluster", CLUSTER, ["n3"])
            self.user.delete_documents(reversed(documents))
            self.lab.handle.set_routers()

    def wait_for_routes(self, nodes, *, shares):
        """Wait until the router has a next hop for each of these nodes, and with `shares` until they are the servers."""
        router = fabric.running(self.lab.topology)[GATEWAY_HOST]

        def are_settled():
            routes = router.kernel()
            statuses = self.statuses()
            for ip in ROUTED_IPS:
                assert len(routes.get(str(ip_network(ip)), ())) == len(nodes), routes
                if shares:
                    assert daemons.shared_by(statuses, ip, nodes), [status["direct_server_return"] for status in statuses]

        eventually(are_settled, f"routes through {nodes}")

    def findings(self):
        return [finding for result in checks(self.lab) for finding in (*result["findings"], *result["warnings"])]

    def statuses(self):
        return [status for status in asyncio.run(daemons.statuses(self.lab.paths)) if status["component"] == "speaker"]

    def wait_for_owner(self, nodes):
        def is_owner():
            assert daemons.settled_owner(self.statuses(), "default/local", frozenset(self.site.nodes)) in nodes

        eventually(is_owner, f"one of {nodes} to announce")

    def wait_for_steering(self):
        def is_proven():
            reports = [status["steering"] for status in self.statuses()]
            assert [report["problem"] or report["untested"] or report["presumed"] for report in reports] == [""] * 3

        eventually(is_proven, "the tunnel to work")

    def wait_for_forwarding_checks(self):
        def pass_through_n1():
            paths = [path for status in self.statuses() for path in status["probes"]["paths"] if path["node"] == "n1"]
            assert any(path["passes"] and ip_network(path["network"]).version == 4 for path in paths), paths

        eventually(pass_through_n1, "the forwarding checks to pass")

    def wait_for_flows(self, flows):
        def all_work():
            assert not (failing := flows - self.site.working(flows, 6)), sorted(failing)

        eventually(all_work, "the flows")

    def wait_for_shares(self, flows, nodes):
        def are_shared():
            with self.site.connections(flows, 30) as opened:
                for flow, connections in opened.items():
                    assert len(connections) == 30, flow
                    assert {connection.host for connection in connections} == {f"pod-{node}" for node in nodes}, flow

        eventually(are_shared, f"{nodes} to serve")

    def wait_for_diagnosis(self, *, clients_fail):
        def is_right():
            found = [finding for finding in self.findings() if finding["code"] in {"LB074", "LB075", "LB076", "LB130", "LB131"}]
            assert any("eth1" in str(finding) for finding in found) if clients_fail else not found, found

        eventually(is_right, "the diagnosis")

    @contextmanager
    def n1_in_maintenance(self):
        self.user.run("label", "node/n1", f"{EXCLUDE_LABEL}=")
        try:
            yield
        finally:
            self.user.run("label", "node/n1", f"{EXCLUDE_LABEL}-")


@pytest.fixture(scope="module")
def cluster():
    with running_lab("node-profiles") as lab, ExitStack() as stack:
        site = Site(lab.topology, stack)
        asyncio.run(site.build())
        yield Cluster(lab, site)


@pytest.mark.parametrize(("names", "fault"), ROWS)
def test_no_feature_breaks_a_flow_or_hides_a_fault(cluster, names, fault):
    site = cluster.site
    cluster.configure()
    with site.nodes_with(names.split()):
        routes = site.foreign_routes()
        with cluster.speakers(steering=False):
            cluster.wait_for_owner({"n1"})
            if "no-address" not in names:
                cluster.wait_for_flows({flow for flow in client_flows(IPS) if flow.source == NEIGHBOR})
            flows = site.working(all_flows(IPS), 6)
            cluster.wait_for_diagnosis(clients_fail=not client_flows(IPS) <= flows)

        with cluster.speakers(steering=True):
            cluster.wait_for_owner({"n1"})
            cluster.wait_for_steering()
            cluster.wait_for_flows(flows)

            cluster.configure(direct_return=True)
            cluster.wait_for_shares(flows & client_flows(LOCAL), site.nodes)
            cluster.wait_for_flows(flows)

            cluster.configure(direct_return=True, gateway=True)
            cluster.wait_for_shares(client_flows(LOCAL), site.nodes)
            cluster.wait_for_flows(flows | client_flows(IPS))
            assert site.foreign_routes() == routes
            cluster.wait_for_diagnosis(clients_fail=False)

            with site.connections(client_flows(LOCAL), 6) as opened, cluster.n1_in_maintenance():
                cluster.wait_for_owner({"n2", "n3"})
                use_all(opened)
            cluster.wait_for_owner({"n1"})

            cluster.wait_for_forwarding_checks()
            site.shell(*FAULTS[fault])
            cluster.wait_for_owner({"n2", "n3"})
            cluster.wait_for_shares(client_flows(LOCAL), ["n2", "n3"])


@pytest.mark.parametrize("firewall", ["firewalld", "ufw"])
def test_behind_a_closed_tunnel_port_no_new_connection_fails_and_lbctl_names_the_port(cluster, firewall):
    site = cluster.site
    flows = client_flows(IPS)

    def all_nodes_name_the_port():
        assert site.working(flows, 6) == flows
        return all("UDP port 17478" in status["steering"]["problem"] for status in cluster.statuses())

    cluster.configure(direct_return=True, gateway=True)
    with site.nodes_with([]), ExitStack() as stack:
        for node in site.nodes:
            stack.enter_context(firewalls.running(firewall, site.netns(node), opens_tunnel=False))
        with cluster.speakers(steering=True):
            cluster.wait_for_owner({"n1"})
            cluster.wait_for_flows(flows)
            wait_for(all_nodes_name_the_port, "the tests of the tunnel to end")
            (finding,) = [finding for finding in cluster.findings() if finding["code"] == "LB076"]
            assert "UDP port 17478" in finding["finding"]
            assert "UDP port 17478" in str(lbctl(cluster.lab, "explain", "svc/local"))

            with cluster.n1_in_maintenance():
                cluster.wait_for_owner({"n2", "n3"})
                assert site.working(flows, 6) == flows


@long
def test_shares_survive_a_dead_gateway_but_not_a_lost_vlan(cluster):
    site = cluster.site
    cluster.configure(direct_return=True, gateway=True)
    with site.nodes_with(["no-address"]), cluster.speakers(steering=True):
        cluster.wait_for_owner({"n1"})
        cluster.wait_for_shares(client_flows(LOCAL), site.nodes)

        def has_no_fault():
            assert not any(node["faults"] for status in cluster.statuses() for node in status["health"].values())
            return True

        def routes_are_withdrawn():
            return not any("via 198.51.100.1 " in site.shell(node, "ip route show table all") for node in site.nodes)

        site.shell("sw", f"ip link set {GATEWAY_HOST}-eth1 nomaster")
        wait_for(lambda: has_no_fault() and routes_are_withdrawn(), "all nodes to give the gateway up")
        site.shell("sw", f"ip link set {GATEWAY_HOST}-eth1 master vlan")
        cluster.wait_for_shares(client_flows(LOCAL), site.nodes)
        assert has_no_fault()

        site.shell("sw", "ip link set n3-eth1 nomaster")
        cluster.wait_for_shares(client_flows(LOCAL), ["n1", "n2"])
        site.shell("sw", "ip link set n3-eth1 master vlan")
        cluster.wait_for_shares(client_flows(LOCAL), site.nodes)


@pytest.mark.needs("bird")
@pytest.mark.parametrize("names", BGP_ROWS)
def test_bgp_connections_survive_a_rehash(cluster, names):
    site = cluster.site
    remote_flows = {Flow(REMOTE, ip) for ip in ROUTED_IPS}

    def use_connections_through_maintenance(*, shares):
        with site.connections(remote_flows, 15) as opened:
            assert all(opened.values())
            with cluster.n1_in_maintenance():
                cluster.wait_for_routes(["n2", "n3"], shares=shares)
                use_all(opened)
            cluster.wait_for_routes(site.nodes, shares=shares)
            use_all(opened)

    with site.nodes_with(names.split()), cluster.with_bgp(over_vlan="no-address" not in names), cluster.speakers(steering=True):
        cluster.wait_for_routes(site.nodes, shares=False)
        cluster.wait_for_flows(remote_flows)
        flows = site.working(all_flows(ROUTED_IPS), 6)
        cluster.wait_for_steering()
        use_connections_through_maintenance(shares=False)

        cluster.set_direct_return("local", "cluster", enabled=True)
        cluster.wait_for_routes(site.nodes, shares=True)
        cluster.wait_for_shares({Flow(REMOTE, ip) for ip in ROUTED_LOCAL}, site.nodes)
        cluster.wait_for_flows(flows)
        cluster.wait_for_diagnosis(clients_fail=False)
        use_connections_through_maintenance(shares=True)
