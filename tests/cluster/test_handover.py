"""`lbctl handover` with real kube-proxy."""

from lab.cluster.handle import Cluster
from lab.harness import handovers
from tests.support.marks import long


@long
def test_handovers_requested_at_once_lose_no_connection(cluster: Cluster) -> None:
    handovers.deploy(cluster)
    attempts = handovers.measure(cluster, ["cluster", "local-same-nodes"], rounds=1)
    assert [one for one in attempts if not one.good and not one.late] == []
