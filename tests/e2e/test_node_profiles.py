"""Plain layer 2, traffic steering, direct server return and the gateway, on nodes with the profiles of tests/networks/profiles.py.

Each row turns one feature on after the other, in both IP families. The oracle is the same for all:

* Every flow that has worked so far still works, including the node's other traffic. With the gateway, all clients get answers.
* If a client fails, `lbctl doctor` names the interface. It never blames the network, which has no fault.
* A fault of the announcing node moves its IPs, with all features on.
"""

import asyncio
import copy
from contextlib import ExitStack, contextmanager
from ipaddress import ip_network
from itertools import chain

import pytest

from config.gateway import GATEWAY
from config.model import EXCLUDE_LABEL
from lab.clients.kubectl import MANIFESTS, CommandError, custom_resource
from lab.observation import daemons
from lab.scenarios.stage import SYSTEM
from lab.waiting import wait_for
from speaker.decide.shares import DIRECT_RETURN
from tests.e2e.conftest import running_lab
from tests.e2e.doctor import an_object, checks
from tests.marks import long
from tests.networks.vlan_site import GATEWAY_HOST, GATEWAYS, NEIGHBOR, VLAN, Site, all_flows, client_flows, in_vlan, pod_ips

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


def eventually(check, what):
    """Wait until a function's assertions hold."""
    wait_for(lambda: check() or True, what, retry=(AssertionError, CommandError))


class Cluster:
    """The lab with the VLAN and both Services. Speakers run only within speakers(), so that no row inherits a verdict."""

    def __init__(self, lab, site):
        self.lab, self.site, self.user = lab, site, lab.user
        self.user.send(*MANIFESTS)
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
            self.wait_for_owner({"n1"})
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
        self.user.run("annotate", "--overwrite", "service/local", f"{DIRECT_RETURN}={str(direct_return).lower()}")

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
            assert [report["problem"] or report["untested"] for report in reports] == [""] * 3

        eventually(is_proven, "the steering probes to pass")

    def wait_for_data_path_probes(self):
        def pass_through_n1():
            paths = [path for status in self.statuses() for path in status["probes"]["paths"] if path["node"] == "n1"]
            assert any(path["passes"] and ip_network(path["network"]).version == 4 for path in paths), paths

        eventually(pass_through_n1, "the data path probes to pass")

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
            self.wait_for_owner({"n2", "n3"})
            yield
        finally:
            self.user.run("label", "node/n1", f"{EXCLUDE_LABEL}-")
        self.wait_for_owner({"n1"})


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
            if "no-address" not in names:
                cluster.wait_for_flows({flow for flow in client_flows(IPS) if flow.source == NEIGHBOR})
            flows = site.working(all_flows(IPS), 6)
            cluster.wait_for_diagnosis(clients_fail=not client_flows(IPS) <= flows)

        with cluster.speakers(steering=True):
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
                for connection in chain.from_iterable(opened.values()):
                    connection.exchange()

            cluster.wait_for_data_path_probes()
            site.shell(*FAULTS[fault])
            cluster.wait_for_owner({"n2", "n3"})
            cluster.wait_for_shares(client_flows(LOCAL), ["n2", "n3"])


@long
def test_a_dead_gateway_moves_nothing_and_a_node_outside_the_vlan_loses_its_share(cluster):
    site = cluster.site
    cluster.configure(direct_return=True, gateway=True)
    with site.nodes_with(["no-address"]), cluster.speakers(steering=True):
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
