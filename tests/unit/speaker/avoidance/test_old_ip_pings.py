"""The pings that end the redirect of an old Pod IP."""

import asyncio
from ipaddress import ip_address

from speaker.avoidance.old_ip_pings import PINGS_MAX, READ_S, READS_PER_PING, OldIpPings
from speaker.decide.peer_table import PeerTable
from tests.unit.speaker.peers import join


class Unanswered:
    def senders(self):
        return []

    def close(self):
        pass


async def test_an_ip_beyond_the_limit_of_pings_counts_as_in_use():
    """Nobody would notice when another Pod gets it, so its redirect must end."""
    peers = PeerTable("a")
    join(peers, "b", "c", "d")
    addresses = [ip_address("10.0.3.0") + number for number in range(PINGS_MAX // 4 + 5)]
    pinged = set()

    def ping(address):
        pinged.add(address)
        return Unanswered()

    pings = OldIpPings(ping, peers, changed=lambda: None)
    pings.follow(dict.fromkeys(addresses, "c"), {"c"})
    running = asyncio.create_task(pings.run())
    await asyncio.sleep(2 * READS_PER_PING * READ_S)
    running.cancel()
    assert len(pinged) == PINGS_MAX // 4
    assert pings.in_use == set(addresses) - pinged
