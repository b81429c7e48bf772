"""What a draining node reads from conntrack."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from metallb_py.kernel.netfilter import flows
from metallb_py.kernel.netfilter.flows import Flow
from tests.support.builders_speaker import VIP

FLOW = Flow("tcp", "ESTABLISHED", ip_address("203.0.113.1"), 40_001, VIP, 80, "198.18.0.2")


def parse(text):
    return list(flows.parse(text.encode(), {str(VIP).encode(): VIP}))


def test_only_flows_to_the_ips_are_read():
    line = "{} 6 99 {}src=203.0.113.1 dst={} sport=40001 dport=80 src=198.18.0.2 dst=203.0.113.1 sport=80 dport=40001\n"
    entries = [("tcp", "ESTABLISHED ", VIP), ("tcp", "TIME_WAIT ", VIP), ("udp", "", VIP), ("udp", "", "192.0.2.11")]
    connection, closed, udp_flow = parse("".join(line.format(*entry) for entry in entries))
    assert closed.ended
    assert connection == FLOW
    assert udp_flow == replace(FLOW, protocol="udp", state="")


def test_a_bucket_follows_from_the_clients_port_or_else_its_ip():
    assert FLOW.bucket(by_client=False) == 40_001 % 256
    assert FLOW.bucket(by_client=True) == 1
    assert replace(FLOW, protocol="udp").bucket(by_client=False) == 1


@pytest.mark.parametrize("columns", ["431999 ESTABLISHED ", "ESTABLISHED ", ""])
def test_a_connection_counts_as_open_while_it_is_offloaded_to_a_flowtable(columns):
    (flow,) = parse(
        f"tcp      6 {columns}src=203.0.113.1 dst={VIP} sport=40001 dport=80 src=198.18.0.2 dst=203.0.113.1 [OFFLOAD]"
    )
    assert not flow.ended
