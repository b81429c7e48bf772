"""Which address memberlist uses when the node's addresses and links change."""

from ipaddress import ip_address, ip_interface

import pytest

from speaker.decide.world import Node
from speaker.gossip.own_address import OwnAddress, own_address
from tests.support.builders_speaker import a_link, a_world

OLD, NEW, EXTERNAL = "192.0.2.1", "192.0.2.101", "198.51.100.1"
GONE = f"its address {OLD} is on no interface"
UNPLUGGED = f"its address {OLD} is on eth0, which has no carrier"


@pytest.mark.parametrize(
    ("eth0", "carrier", "wlan0", "listed", "address", "lost"),
    [
        pytest.param(OLD, True, NEW, [NEW], OLD, "", id="the configured address works"),
        pytest.param(NEW, True, None, [OLD], OLD, GONE, id="the kubelet has not noticed a new lease"),
        pytest.param(NEW, True, None, ["2001:db8::1", NEW, EXTERNAL], NEW, "", id="it has"),
        pytest.param(NEW, True, None, [], OLD, GONE, id="the Node has no address"),
        pytest.param(OLD, False, NEW, [OLD], OLD, UNPLUGGED, id="Wi-Fi stays"),
        pytest.param(OLD, False, NEW, [NEW], NEW, "", id="the Node moves to Wi-Fi"),
        pytest.param(None, False, EXTERNAL, [OLD, EXTERNAL], OLD, GONE, id="an ExternalIP is no substitute"),
        pytest.param(None, False, None, [OLD], OLD, "", id="no client reaches the node either"),
    ],
)
def test_a_speaker_uses_its_configured_address_until_the_node_has_replaced_it(eth0, carrier, wlan0, listed, address, lost):
    links = (a_link(carrier=carrier), a_link("wlan0", 3, carrier=wlan0 is not None))
    addresses = {name: [ip_interface(f"{one}/24")] for name, one in (("eth0", eth0), ("wlan0", wlan0)) if one}
    world = a_world(links=links, node={"a": Node("a", addresses=tuple(map(ip_address, listed)))})
    assert own_address(ip_address(OLD), world, links, addresses) == OwnAddress(ip_address(address), lost)
