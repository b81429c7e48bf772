"""A node in its preempt delay offers backup routes, unless no other node has a better one."""

import pytest
from msgspec.structs import replace

from speaker.bgp.advertising.routes import decide
from speaker.decide.health import NodeHealth, PreemptDelay, PreemptState, Restart, Steers
from tests.unit.speaker.bgp.builders import ME, ONE, a_cluster, an_ad, web

SETTLED = NodeHealth(bgp=True)
WAITING = NodeHealth(bgp=True, preempt_delay=PreemptDelay(PreemptState.AFTER_BOOT, covers_routes=True))
WITHOUT_SESSION = NodeHealth(bgp=False)


@pytest.mark.parametrize(
    ("other_node", "is_backup"),
    [(SETTLED, True), (WAITING, False), (WITHOUT_SESSION, False)],
    ids=["settled", "waiting", "without a session"],
)
def test_a_waiting_node_yields_only_to_a_node_that_advertises_and_does_not_wait(other_node, is_backup):
    cluster = a_cluster(an_ad(), health={ME: WAITING, "b": other_node})
    cluster = replace(cluster, config=replace(cluster.config, peers=(ONE,)))
    (offer,) = decide(web(), cluster, ME).offers
    assert offer.is_backup is is_backup


@pytest.mark.parametrize(
    ("direct_return", "steers", "is_backup"),
    [("true", Steers.READY, False), ("true", Steers.LOADING, True), ("", Steers.READY, True)],
    ids=["a share", "no rules for a share", "no shares"],
)
def test_a_waiting_node_yields_an_ip_with_shares_only_to_a_node_that_has_loaded_its_rules(direct_return, steers, is_backup):
    loading = NodeHealth(bgp=True, restart=Restart(loads_rules=True))
    cluster = a_cluster(an_ad(), health={ME: replace(WAITING, steers=steers), "b": loading})
    cluster = replace(cluster, config=replace(cluster.config, peers=(ONE,)))
    (offer,) = decide(replace(web(), direct_return=direct_return), cluster, ME).offers
    assert offer.is_backup is is_backup
