"""What a standby says about a host that answers for the IP."""

import pytest

from api_ip.election import Election
from api_ip.heartbeat import Flaw, Heartbeat, State
from api_ip.interface import Snapshot
from api_ip.rank import Rank
from api_ip.reporting import Reporter
from tests.support.wires import Lines

OWN, OTHER = b"\2local", b"\2other"
TIMEOUT_S = 2.5


@pytest.mark.parametrize("is_holders_nic", [False, True])
def test_an_answer_right_after_the_start_is_a_foreign_hosts_only_if_no_node_introduces_that_nic(is_holders_nic):
    log, rank = Lines(), Rank()
    reporter = Reporter("192.0.2.1", log)
    election = Election(OWN, TIMEOUT_S, 0, 0, bound=False, rank=rank)
    link = Snapshot(**dict.fromkeys(Snapshot.__struct_fields__, False) | {"mac": OWN, "fault": ""})
    election.on_answer(0.1, OTHER)
    reporter.election(0.1, election, rank, link)
    if is_holders_nic:
        election.on_heartbeat(1, Heartbeat(OTHER, State.OTHER_NIC, flaw=Flaw.NONE), copy=True)
    reporter.election(TIMEOUT_S, election, rank, link)
    assert ("foreign_host_has_ip" in log.events()) != is_holders_nic
