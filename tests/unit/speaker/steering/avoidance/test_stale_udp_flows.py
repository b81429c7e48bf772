"""Which UDP flows are deleted after a redirect has changed. A Pod named X-N runs on node N, and node 3 is avoided."""

from ipaddress import ip_address

import msgspec
import pytest

from metallb_py.kernel.netfilter.flows import Flow, Frontend
from speaker.inputs.cache_transform import ENDPOINT_SLICES_WITH_ADDRESSES
from speaker.steering.avoidance.avoider import Avoider
from speaker.steering.avoidance.flows.inherited_udp_flows import translated_flows, udp_ports
from speaker.steering.avoidance.flows.stale_udp_flows import REMEMBER_S, StaleUdpFlows
from speaker.steering.avoidance.redirects import Redirects
from tests.support.builders_speaker import VIP
from tests.unit.speaker.ingress_site import Site, ip
from tests.unit.speaker.peers import a_table

CLUSTER_IP = ip_address("10.96.0.10")
CLIENT = ip_address("192.0.2.9")


class Syslog(Site):
    """The LoadBalancer Service `ingress` has the Pods of `web`."""

    def __init__(self, protocol="UDP"):
        super().__init__()
        self.protocol = protocol
        self.flows = StaleUdpFlows(self)
        self.serve("web-1 web-2 web-3")
        self.load()

    def serve(self, pods):
        ports = [{"protocol": self.protocol, "port": 514}]
        self.put("ingress", pods, port=514, protocol=self.protocol, ports=ports, clusterIP=str(CLUSTER_IP))
        self.flows.changed(["default/ingress"])

    def load(self):
        self.read_pods()
        avoider = Avoider(self, self.table)
        for _ in range(3):
            avoider.step(self.world, a_table(members="2", silent="3"), 0)
        self.flows.follow(avoider.redirects, 0)


def flows_to(pod):
    return {(Frontend(address, "udp", 514), ip(pod)) for address in (VIP, CLUSTER_IP)}


@pytest.mark.parametrize("pods", ["web-1 web-3", "web-1 web-2! web-3"])
def test_the_flows_to_a_gone_backend_are_due_once_the_rules_have_dropped_it(pods):
    site = Syslog()
    site.serve(pods)
    assert site.flows.step(0) == set()
    site.load()
    assert site.flows.step(0) == flows_to("web-2")
    assert site.flows.step(1) == flows_to("web-2")
    site.flows.deleted(flows_to("web-2"))
    assert not site.flows.has_work


def test_a_terminating_pod_keeps_its_flows_for_as_long_as_it_serves():
    site = Syslog()
    site.serve("web-1 web-2! web-3")
    (endpoints,) = site.slices["default/ingress"]
    document = msgspec.to_builtins(endpoints)
    document["endpoints"][1]["conditions"] = {"ready": False, "serving": True, "terminating": True}
    site.slices["default/ingress"] = [ENDPOINT_SLICES_WITH_ADDRESSES.from_mapping(document)]
    site.load()
    assert site.flows.step(0) == set()
    site.serve("web-1 web-2! web-3")
    assert site.flows.step(1) == flows_to("web-2")


def test_tcp_connections_stay():
    site = Syslog("TCP")
    site.serve("web-1 web-3")
    site.load()
    assert site.flows.step(0) == set()


@pytest.mark.parametrize(("learns_at", "is_deleted"), [(45, True), (REMEMBER_S, False)])
def test_the_end_of_a_redirect_deletes_nothing_unless_the_watch_was_behind(learns_at, is_deleted):
    site = Syslog()
    site.flows.follow(Redirects(), 0)
    assert site.flows.step(0) == set()
    assert site.flows.step(learns_at) == set()
    site.serve("web-1 web-3")
    assert site.flows.step(learns_at) == (flows_to("web-2") if is_deleted else set())


def test_after_a_crash_only_translated_udp_flows_to_gone_endpoints_are_due():
    site = Syslog()
    site.serve("web-1")
    found = [
        Flow("udp", "", CLIENT, 1, VIP, 514, str(ip("web-1"))),
        Flow("udp", "", CLIENT, 2, VIP, 514, str(ip("web-2"))),
        Flow("udp", "", CLIENT, 3, CLUSTER_IP, 514, str(ip("web-2"))),
        Flow("udp", "", CLIENT, 4, VIP, 514, str(VIP)),
        Flow("udp", "", CLIENT, 5, VIP, 515, str(ip("web-3"))),
        Flow("tcp", "ESTABLISHED", CLIENT, 6, VIP, 514, str(ip("web-3"))),
    ]
    flows = StaleUdpFlows(site)
    flows.add_former(translated_flows(found, udp_ports(site, site.world)), 0)
    assert flows.step(0) == flows_to("web-2")
