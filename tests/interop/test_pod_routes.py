"""The Pods' networks are read from the real kernel's routes, as CNIs make them."""

import pytest

from metallb_py.kernel.host import LINUX
from speaker.steering.rule_loading.pod_routes import PodRoutes
from tests.support.marks import core
from tests.support.networks.cable import a_cable
from tests.support.networks.hosts import ip

pytestmark = [core, pytest.mark.needs("root")]

SET_UP = """
    link add cni0 up type bridge
    address add 10.244.1.1/24 dev cni0
    link add br0 up type bridge
    address add 10.50.0.1/24 dev br0
    route add 10.60.0.0/16 via 10.50.0.2
    link add cali0a up type veth peer name pod
    link set pod up
    route add 10.70.0.3 dev cali0a
    route add fd00:70::3 dev cali0a
    route add blackhole 10.70.0.0/26
    link add cilium_host up type veth peer name cilium_net
    link set cilium_net up
    address add 10.80.0.9/32 dev cilium_host
    route add 10.80.0.9 dev cilium_host
    route add 10.80.0.0/24 via 10.80.0.9 dev cilium_host
    route add default via 10.80.0.9 dev cilium_host table 2005
"""


async def test_the_routes_of_a_bridge_of_calico_and_of_cilium_lead_to_pods():
    async with a_cable() as wire:
        ip(wire.speaker, SET_UP)
        networks = await PodRoutes(LINUX, uplinks=tuple).networks()
    assert list(map(str, networks)) == ["10.70.0.3/32", "10.80.0.0/24", "10.244.1.0/24", "fd00:70::3/128"]
