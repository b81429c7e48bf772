"""explain, doctor and probe judge the same replies to ARP in the same way."""

import json

import pytest

from tests.support.lbctl.clusters import ADDRESS, endpoints
from tests.unit.lbctl.situation_runs import run_doctor, run_explain, run_probe
from tests.unit.lbctl.situations import Row, arp, from_node, owner, tcp

SAID = {"accepted": "accepted", "refused": "refused", "silent": "nothing"}


def judgements(hosts, outcome, facts, capsys):
    """Yield the level, the message and the remedy of LB071 from each command."""
    client = arp(*(f"mac-{host}" for host in hosts)) | tcp(outcome)
    row = Row("", "", facts, client, from_node(SAID[outcome], *hosts))
    for run in (run_probe, run_doctor, run_explain):
        run(row)
        printed = json.loads(capsys.readouterr().out)
        results = printed if isinstance(printed, list) else [printed]
        yield [
            (level, finding["finding"].removeprefix("default/web: "), finding["remedy"])
            for result in results
            for level in ("findings", "warnings")
            for finding in result[level]
            if finding["code"] == "LB071"
        ]


@pytest.mark.parametrize(
    ("hosts", "outcome", "level", "advice"),
    [
        (["n3"], "accepted", "findings", "Only nodes answer"),
        (["n1", "n3"], "accepted", "findings", "Only nodes answer"),
        (["n1", "nas"], "accepted", "findings", "Remove the IP"),
        (["n3", "nas"], "refused", "findings", "Remove the IP"),
        (["nas"], "accepted", "warnings", "proxy ARP"),
        (["nas"], "refused", "findings", "proxy ARP"),
        (["nas"], "silent", "findings", "proxy ARP"),
        (["nas", "printer"], "accepted", "warnings", "interfaces of one node"),
    ],
)
def test_the_same_replies_give_the_same_level_cause_and_remedy(hosts, outcome, level, advice, capsys):
    (from_client,), *from_nodes = judgements(hosts, outcome, owner(), capsys)
    assert from_client[0] == level
    assert advice in from_client[2]
    for ((other_level, text, remedy),) in from_nodes:
        assert (other_level, text) == from_client[:2]
        assert remedy.endswith(from_client[2])  # A node's warning first asks for a probe from a client.


def test_every_command_leaves_the_api_server_its_ip(capsys):
    api_servers = endpoints("kubernetes") | {"endpoints": [{"addresses": [ADDRESS]}]}
    for ((_, _, remedy),) in judgements(["n1", "n3"], "accepted", owner(api_servers), capsys):
        assert remedy.startswith("This is the API server's IP")
