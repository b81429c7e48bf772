"""When the conntrack entries of a Pod redirect are deleted. This node is 1, and a Pod named X-N runs on node N."""

import pytest

from metallb_py.kernel.netfilter.flows import Frontend, Translation
from speaker.decide.world import Node
from speaker.steering.avoidance.flows.stale_pod_flows import StalePodFlows
from speaker.steering.avoidance.redirects import PodRedirects
from tests.support.builders_speaker import a_world
from tests.unit.speaker.ingress_site import Site, ip
from tests.unit.speaker.peers import a_table

LOST = Frontend(ip("web-3"), "tcp", 80)
BOTH = {(LOST, ip("web-1")), (LOST, ip("web-2"))}
REDIRECTED = Translation(str(ip("web-3")), 80, str(ip("web-2")))


@pytest.fixture
def site():
    return Site()


def test_the_flows_to_every_replacement_are_due_once_the_redirect_has_ended(site):
    flows = StalePodFlows(site)
    flows.follow(site.redirects())
    site.put("web", "web-1! web-2 web-3")
    flows.follow(site.redirects())
    assert not flows.due(site.world, a_table(members="23"))
    flows.follow(PodRedirects())
    assert flows.due(site.world, a_table(members="23")) == BOTH
    flows.forget(BOTH)
    assert flows.is_empty


@pytest.mark.parametrize(
    ("peers", "pod", "nodes", "due"),
    [
        pytest.param({"members": "2", "silent": "3"}, "web-3", "1 2 3", set(), id="silent"),
        pytest.param({"members": "2"}, "web-3!", "1 2 3", set(), id="long dead"),
        pytest.param({"members": "2", "answering": "3"}, "web-3!", "1 2 3", BOTH, id="answers"),
        pytest.param({"members": "23"}, "", "1 2 3", BOTH, id="rebooted"),
        pytest.param({"members": "2"}, "web-3", "1 2 3", BOTH, id="back without a speaker"),
        pytest.param({"members": "2"}, "", "1 2", BOTH, id="deleted"),
    ],
)
def test_connections_keep_their_replacement_for_as_long_as_the_node_is_away(site, peers, pod, nodes, due):
    flows = StalePodFlows(site)
    flows.follow(site.redirects())
    flows.follow(PodRedirects())
    site.put("web", f"web-1 web-2 {pod}")
    assert flows.due(a_world(nodes, me="1"), a_table(**peers)) == due


def test_a_redirect_that_begins_again_during_the_deletion_is_remembered(site):
    flows = StalePodFlows(site)
    flows.follow(site.redirects())
    flows.forget(BOTH)
    flows.follow(PodRedirects())
    assert flows.due(site.world, a_table(members="23")) == BOTH


def test_a_new_speaker_takes_over_only_translations_between_the_pods_of_one_service(site):
    flows = StalePodFlows(site)
    foreign = [
        REDIRECTED._replace(port=81),
        REDIRECTED._replace(endpoint=str(ip("ingress-2"))),
        REDIRECTED._replace(address="10.96.0.80"),
    ]
    flows.inherit([REDIRECTED, *foreign], site.world)
    assert flows.due(site.world, a_table(members="23")) == {(LOST, ip("web-2"))}


def test_a_new_speaker_leaves_the_translations_of_a_nodes_or_a_services_ip_alone(site):
    flows = StalePodFlows(site)
    flows.inherit([REDIRECTED], a_world("1 2 3", me="1", node={"3": Node("3", addresses=(LOST.address,))}))
    site.put("other", "other-2", clusterIP=REDIRECTED.address)
    flows.inherit([REDIRECTED], site.world)
    assert flows.is_empty
