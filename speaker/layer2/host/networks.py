"""Publishes this node's subnets, default gateways and API server IPs to the controller, because only the node knows them.

They go into annotations of this speaker's ConfigurationState. Interfaces that are down or not yet usable count too, so that
an unplugged cable causes no write.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from config import networks
from config.model import InterfaceAddress, InterfaceName
from metallb_py.kube.configuration_state import StateWriter
from speaker.decide import interfaces
from speaker.decide.world import Link
from speaker.layer2.host.links import LinkWatch

MAC_LENGTH: Final = 6
"""Bytes in an Ethernet address."""


def annotation_value(
    links: Sequence[Link], addresses: Mapping[InterfaceName, Sequence[InterfaceAddress]], excluded: re.Pattern[str] | None
) -> str:
    """Return the annotation for these links: the networks of the links that are suitable for announcements."""
    suitable = (
        link
        for link in interfaces.without_excluded(links, excluded)
        if link.broadcast and not link.noarp and not link.master and len(link.mac) == MAC_LENGTH
    )
    return networks.write({link.name: addresses.get(link.name, ()) for link in suitable})


async def run(watch: LinkWatch, state: StateWriter, excluded: re.Pattern[str] | None) -> None:
    """Keep the annotations up to date until cancelled."""
    while True:
        if watch.synced:
            gateways = networks.write_ips(gateway for link in watch.links for gateway in link.gateways)
            state.annotate(
                {
                    networks.NETWORKS: annotation_value(watch.links, watch.addresses, excluded),
                    networks.GATEWAYS: gateways or None,
                    networks.API_IPS: networks.write_ips(watch.api_ips) or None,
                }
            )
        watch.changed.clear()
        await watch.changed.wait()
