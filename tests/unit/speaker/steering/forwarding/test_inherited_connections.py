"""Which entries of conntrack a starting speaker takes for connections that may have to drain."""

from ipaddress import ip_address, ip_network
from types import SimpleNamespace

import pytest

from metallb_py.kernel.netfilter.flows import Flow
from speaker.steering.forwarding.loading.connections import Connections

OWN_CLIENTS = [ip_network(text) for text in ("192.0.2.3", "198.18.3.0/24", "2001:db8:3::/64")]


@pytest.mark.parametrize(
    ("client", "external_ip", "counts"),
    [
        pytest.param("192.0.2.4", "192.0.2.10", True, id="neighbor"),
        pytest.param("192.0.2.3", "192.0.2.10", False, id="node"),
        pytest.param("192.0.2.10", "192.0.2.10", False, id="node with IPVS"),
        pytest.param("198.18.3.7", "192.0.2.10", False, id="Pod"),
        pytest.param("2001:db8::4", "2001:db8::10", True, id="IPv6 neighbor"),
        pytest.param("2001:db8:3::7", "2001:db8::10", False, id="IPv6 Pod"),
    ],
)
async def test_only_clients_from_outside_the_node_count(client, external_ip, counts):
    address = ip_address(external_ip)

    async def flows_to(_addresses):
        yield [Flow("tcp", "ESTABLISHED", ip_address(client), 40_000, address, 80)]

    in_use = await Connections(None, SimpleNamespace(flows_to=flows_to), OWN_CLIENTS).addresses_in_use([address])
    assert (address in in_use) == counts
