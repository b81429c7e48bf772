"""explain and doctor name the same cause, for each IP, family and port, with advice that fits the Service."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from cli.analysis.checks import CheckResult
from cli.analysis.findings import Finding
from cli.commands import doctor, explain
from cli.network_probes import Probed
from config.networks import NETWORKS
from speaker.decide.reason import Reason
from tests.unit.cli.clusters import (
    ADDRESS,
    HOME,
    a_cluster,
    a_pod,
    a_pool,
    a_service,
    an_advertisement,
    an_object,
    announced,
    endpoints,
)
from tests.unit.cli.faults import FAULTS, cluster_with
from tests.unit.cli.statuses import UP, bgp, controller, speaker

SIX = "2001:db8::10"
POOL = a_pool("public", "192.0.2.10-192.0.2.20", "2001:db8::/64")
LAYER2 = POOL, an_advertisement()
LOCAL = {"externalTrafficPolicy": "Local", "selector": {"app": "web"}}
ETH = {"mac": "", "carrier": True, "rp_filter": 0, "subnets": ["192.0.2.0/24"], "routed_elsewhere": []}
FORBIDDEN = {"default/web": {"failures": 7, "error": "services/status is forbidden"}}


def dual(**spec):
    service = a_service(
        clusterIPs=["10.96.0.1", "fd00::1"], ipFamilies=["IPv4", "IPv6"], ipFamilyPolicy="RequireDualStack", **spec
    )
    service["status"]["loadBalancer"]["ingress"].append({"ip": SIX})
    return service


def pods(family, *nodes, ready=True, **fields):
    part = endpoints("web", *nodes, ready=ready) | {"addressType": family} | fields
    for one in part["endpoints"]:
        one["targetRef"] = {"kind": "Pod", "name": f"web-{one['nodeName']}"}
    return part


BOTH = pods("IPv4"), pods("IPv6")


def routed(*more, prefixes=(f"{ADDRESS}/32",), detail="", session=None, dual_stack=False, queried=True):
    spec = {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1", "holdTime": "9s", "dualStackAddressFamily": dual_stack}
    peer = {"apiVersion": "metallb.io/v1beta2"} | an_object("BGPPeer", "router", spec=spec)
    status = bgp("n1", UP | (session or {}), prefixes=prefixes)
    status["bgp"]["services"]["default/web"]["router"]["detail"] = detail
    return a_cluster(POOL, peer, an_advertisement("all", "BGPAdvertisement"), *BOTH, *more, statuses=(status,) * queried)


def owner(*documents, owned=(ADDRESS,), detail="n1 is first", **status):
    one = speaker("n1", announcing=True, winner="n1", reason="WON_ELECTION", detail=detail) | status
    one["plan"]["owned"] = {ip: ["eth0"] for ip in owned}
    return cluster_with(POOL, *documents, statuses=(one,))


def state(*subnets):
    metadata = {"labels": {"metallb.io/node-name": "n1"}, "annotations": {NETWORKS: json.dumps({"eth0": subnets})}}
    return an_object("ConfigurationState", "speaker-n1", metadata=metadata)


def event(kind, namespace, name, reason, message):
    return an_object(
        "Event", "e", involvedObject={"kind": kind, "namespace": namespace, "name": name}, reason=reason, message=message
    )


def only_six():
    return a_service(address=SIX, clusterIPs=["fd00::1"], ipFamilies=["IPv6"])


REFUSED = {"unsendable": [f"{SIX}/128"], "families": ["ipv4 unicast"]}
CASES = {
    "BGP only, in the nodes' subnet": (0, "LB047", "L2Advertisement", routed(a_service(), state("192.0.2.0/24"))),
    "dual-stack over an IPv4 peer": (1, "LB043", "dualStackAddressFamily: true", routed(dual())),
    "IPv6 over an IPv4 peer, without /status": (1, "LB043", "dualStackAddressFamily: true", routed(only_six(), queried=False)),
    "the router refuses one family": (
        1,
        "LB043",
        "On the router",
        routed(dual(), prefixes=(f"{ADDRESS}/32", f"{SIX}/128"), session=REFUSED, dual_stack=True),
    ),
    "the router refuses the only family": (
        1,
        "LB043",
        "On the router",
        routed(only_six(), prefixes=(f"{SIX}/128",), session=REFUSED, dual_stack=True),
    ),
    "no IPv6 next hop": (
        1,
        "LB043",
        "Give the nodes an IPv6",
        routed(dual(), detail=Reason.NO_NEXT_HOP.sentence, dual_stack=True),
    ),
    "a rejected status": (
        1,
        "LB024",
        "is forbidden",
        a_cluster(*LAYER2, a_service(address=""), statuses=(controller() | {"pending_writes": FORBIDDEN},)),
    ),
    "a rejected status, without /status": (
        1,
        "LB024",
        "is forbidden",
        a_cluster(*LAYER2, a_service(address=""), event("Service", "default", "web", "StatusWriteFailed", "is forbidden")),
    ),
    "a speaker's rejected write": (0, "LB024", "speaker on n1", owner(pending_requests={"l2_statuses": FORBIDDEN})),
    "Pod Security rejects the speakers": (
        1,
        "LB056",
        "privileged",
        a_cluster(
            *LAYER2,
            a_service(),
            endpoints(),
            a_pod("controller", "n1"),
            event("DaemonSet", HOME, "speaker", "FailedCreate", "violates PodSecurity"),
        ),
    ),
    "the Pod's node has no speaker": (
        1,
        "LB054",
        "n3 has no speaker",
        a_cluster(*LAYER2, a_service(**LOCAL), pods("IPv4", "n3"), a_pod("controller", "n1"), a_pod("speaker", "n1")),
    ),
    "the announcing node lacks the port": (
        1,
        "LB067",
        "no endpoint on n1",
        owner(a_service(**LOCAL), pods("IPv4", "n1", ports=[]), pods("IPv4", "n2")),
    ),
    "no IPv6 endpoint": (1, "LB069", SIX, owner(dual(), pods("IPv4"), owned=(ADDRESS, SIX))),
    "no local IPv6 endpoint": (
        1,
        "LB069",
        "on n1",
        owner(dual(**LOCAL), pods("IPv4"), pods("IPv6", "n2"), owned=(ADDRESS, SIX)),
    ),
    "the speaker leaves one IP out": (
        1,
        "LB038",
        "eth0 has no IPv6",
        owner(dual(), *BOTH, detail=f"n1 is first; {SIX} is not announced: eth0 has no IPv6 link-local address"),
    ),
    "forwarding is off": (
        0,
        "LB089",
        "conf.eth0.forwarding",
        owner(interfaces={"eth0": ETH | {"forwarding": {"ipv4": False}}}),
    ),
    "rp_filter without an address": (
        0,
        "LB074",
        "rp_filter=2",
        owner(interfaces={"eth0": ETH | {"rp_filter": 2, "subnets": []}}),
    ),
    "strict rp_filter beside the default route": (
        0,
        "LB074",
        "default route on wan",
        owner(interfaces={"eth0": ETH | {"rp_filter": 1}, "wan": ETH | {"default_routes": [4]}}),
    ),
    "a speaker sees that strictARP is off": (0, "LB060", "n1", owner(strict_arp_off=True)),
    "a second load balancer": (0, "LB062", "k3s", FAULTS["k3s brought its own load balancer"][1]),
    "no selector": (1, "LB012", "Provide an EndpointSlice", a_cluster(*LAYER2, a_service())),
    "no Pod matches": (1, "LB012", "app=web", a_cluster(*LAYER2, a_service(**LOCAL))),
    "a Pod is not ready": (
        1,
        "LB012",
        "describe pod web-n2",
        a_cluster(*LAYER2, a_service(**LOCAL), pods("IPv4", "n2", ready=False)),
    ),
    "the old pool annotation": (
        1,
        "LB003",
        "remove metallb.universe.tf/",
        a_cluster(*LAYER2, a_service(address="", annotations={"metallb.universe.tf/address-pool": "x"})),
    ),
    "an IP of no pool": (
        1,
        "LB005",
        "Set spec.loadBalancerIP",
        a_cluster(*LAYER2, a_service(address="", loadBalancerIP="198.51.100.1")),
    ),
    "another namespace": (
        1,
        "LB050",
        "-n lb`",
        replace(a_cluster(a_service(address=""), a_pod("speaker", "n1")), lb_namespace="lb"),
    ),
}
HARMLESS = {
    "BGP only, in another subnet": routed(a_service(), state("198.51.100.0/24")),
    "BGP and layer 2": routed(a_service(), state("192.0.2.0/24"), announced("n2")),
    "both families are advertised": routed(dual(), prefixes=(f"{ADDRESS}/32", f"{SIX}/128"), dual_stack=True),
    "another node has the port, with Cluster": owner(pods("IPv4", "n1", ports=[]), pods("IPv4", "n2")),
    "strict rp_filter on the only interface": owner(interfaces={"eth0": ETH | {"rp_filter": 1, "default_routes": [4]}}),
    "forwarding is off in the other family": owner(interfaces={"eth0": ETH | {"forwarding": {"ipv4": True, "ipv6": False}}}),
    "a write failed once": owner(pending_requests={"l2_statuses": {"default/web": {"failures": 1, "error": "no"}}}),
    "another node has no speaker": FAULTS["a node has no speaker"][1],
}


def explained(facts, capsys, probed=()):
    return explain.render(facts, "web", "default", "json", probed), json.loads(capsys.readouterr().out)


@pytest.mark.parametrize("case", CASES)
def test_explain_and_doctor_name_the_cause(case, capsys):
    expected, code, words, facts = CASES[case]
    status, said = explained(facts, capsys)
    doctor.render(facts, "json", before=False)
    for results in ([said], json.loads(capsys.readouterr().out)):
        found = [one for result in results for one in result["findings"] + result["warnings"]]
        assert any(one["code"] == code and words in one["finding"] + one["remedy"] for one in found), found
    assert status == expected


@pytest.mark.parametrize("case", HARMLESS)
def test_what_does_not_harm_the_service_is_not_reported(case, capsys):
    status, said = explained(HARMLESS[case], capsys)
    assert (status, said["findings"], said["warnings"]) == (0, [], [])


@pytest.mark.parametrize(("slices", "fact"), [(BOTH, "2 ready on n1, n2"), (BOTH[:1], "2 ready on n1, n2; none for IPv6")])
def test_a_dual_stack_pod_counts_once(slices, fact, capsys):
    _, said = explained(cluster_with(dual(), *slices), capsys)
    assert [one["fact"] for one in said["chain"] if one["what"] == "endpoints"] == [fact]


@pytest.mark.parametrize(("accepted", "expected"), [([], 1), ([SIX], 1), ([ADDRESS], 0)])
def test_a_failed_probe_fails_explain_unless_another_port_works(accepted, expected, capsys):
    probed = Probed(
        CheckResult("", "", (Finding("LB072", f"default/web: {ADDRESS} port 80 times out"),)), accepted=frozenset(accepted)
    )
    status, said = explained(cluster_with(), capsys, probed.causes)
    assert (status, said["sentence"].endswith(f": {ADDRESS} port 80 times out.")) == (expected, True)
