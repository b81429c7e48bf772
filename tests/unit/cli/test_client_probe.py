"""How many connections `lbctl probe` makes, and its input checks. Its verdicts are in situations.py."""

from __future__ import annotations

import socket
from ipaddress import ip_address

import pytest

from cli.__main__ import main
from cli.client_probe.model import Outcome
from cli.client_probe.observe import CONNECTIONS_MAX, connect
from cli.client_probe.target import Port, Target
from cli.client_probe.verdict import judge


@pytest.mark.parametrize("endpoints", [2, 3, 10, 72])
def test_one_dead_endpoint_is_missed_at_most_once_in_a_thousand_probes(endpoints):
    connections = min(Port(paths=endpoints).connections, CONNECTIONS_MAX)
    assert (1 - 1 / endpoints) ** connections <= 0.001


def test_probe_reports_reaching_its_limit():
    address, port = ip_address("127.0.0.1"), Port(paths=100)
    with socket.create_server((str(address), 0), backlog=1024) as server:
        number = server.getsockname()[1]
        seen = connect(address, {number: port.connections}, 60)
    assert seen.ports == {number: (Outcome.ACCEPTED,) * CONNECTIONS_MAX}
    verdict = judge(seen, Target(address, ports={number: port}))
    assert verdict.status == "WARN"
    assert "over the limit" in verdict.skipped[0]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("127.0.0.1:80", "--port"),
        ("127.0.0.0/30", "one IP"),
        ("::", "unicast"),
        ("web -p 0", "65535"),
        ("web --timeout nan", "--timeout"),
        ("svc/web", "name its IP"),
    ],
)
def test_bad_input_is_an_error_with_a_remedy(words, message, tmp_path, capsys):
    assert main(["probe", *words.split(), f"--kubeconfig={tmp_path}/none"]) == 2
    assert message in capsys.readouterr().err
