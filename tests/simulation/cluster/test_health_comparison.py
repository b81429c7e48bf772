"""The comparison finds the site that misleads node health, and nothing on the ordinary one that looks the same."""

from tests.simulation.cluster.health_comparison import harms
from tests.support.simulated_cluster import bad_links, generate, story
from tests.support.simulated_cluster.run import run_story


def harms_with(behind, *, gateway):
    ip = story.Ip(host=65, mode="layer2", policy="Local", workloads=("dns",))  # n1 wins it.
    layout = story.Layout(nodes=3, recommended=False, ips=(ip,), gateway_behind_uplink=gateway)
    loss = story.LoseOnUplink(nodes=behind, seconds=40, share=0.2)
    told = story.Story(about=bad_links.ABOUT, seed=0, layout=layout, events=(loss,))
    return list(harms(told, run_story(told)))


def test_node_health_harms_a_site_whose_gateway_and_majority_are_behind_the_bad_link():
    move, loss = harms_with(("n2", "n3"), gateway=True)
    assert move == "IPs leave the good link of n1 (the gateway and most nodes are behind the bad link)"
    assert loss.endswith("and 0.0 s without")


def test_node_health_does_no_harm_with_one_bad_cable():
    assert harms_with(("n1",), gateway=False) == []


def test_a_story_about_a_bad_link_can_be_replayed_by_its_name():
    told = bad_links.generate(7)
    assert generate.by_name(generate.name_of(told)) == told
