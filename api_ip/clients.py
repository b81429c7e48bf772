"""Tracks the connections that must be reset when the IP moves. Pure.

An idle watch sends nothing, so its client does not notice that the server has lost power. The next holder of the IP can
reset the connection, but only if it knows the client's IP and port. A client therefore passes through these steps:

    listed       the holder names it in a heartbeat, in turn with its other clients (OwnClients)
    remembered   the other nodes have heard that (StrandedClients)
    due          one of them has become the holder, and tries ATTEMPTS times to reset the connection
    forgotten    the attempts are used up, or it has not been listed for REMEMBER_S
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from ipaddress import ip_address
from itertools import islice
from math import inf
from typing import Final

from api_ip.heartbeat import INTERVAL_S, Client
from config.model import IPAddress

MAX_CLIENTS: Final = 4096
REMEMBER_S: Final = 60.0
"""Longer than the holder needs to list MAX_CLIENTS."""
RESETS_PER_INTERVAL: Final = 256
ATTEMPTS: Final = 3


class OwnClients:
    """Takes turns among this node's clients, because a heartbeat is a single frame."""

    def __init__(self) -> None:
        self.has_new_client = False  # Whether one has connected between the last two pages.
        self._first_page = True
        self._listed_at: dict[Client, float] = {}

    def next_page(self, now: float, connected: Iterable[Client], size: int) -> tuple[Client, ...]:
        """Return the clients for a heartbeat: new ones first, then those that were listed longest ago."""
        known = self._listed_at
        self._listed_at = {client: known.get(client, -inf) for client in islice(connected, MAX_CLIENTS)}
        new_clients = self._listed_at.keys() - known.keys()
        self.has_new_client = bool(new_clients) and not self._first_page  # A restarted process finds old connections.
        self._first_page = False
        longest_ago_first = sorted(self._listed_at, key=self._listed_at.__getitem__)
        page = tuple(longest_ago_first[:size])
        self._listed_at.update(dict.fromkeys(page, now))
        return page


class StrandedClients:
    """The clients of other holders. Their lists are untrusted, so both memory and the rate of resets are bounded."""

    def __init__(self) -> None:
        self._queue: OrderedDict[Client, tuple[float, int]] = OrderedDict()  # Expiry and attempts left; the last goes first.
        self._next_at = -inf

    def remember(self, now: float, clients: Iterable[Client]) -> None:
        """Take the clients from a heartbeat."""
        for client in clients:
            self._queue[client] = now + REMEMBER_S, ATTEMPTS
            self._queue.move_to_end(client)
        while len(self._queue) > MAX_CLIENTS:
            self._queue.popitem(last=False)

    def due(self, now: float) -> list[Client]:
        """Return the clients that this node, as the holder, resets now."""
        if now < self._next_at:
            return []
        self._next_at = now + INTERVAL_S
        due = []
        for _ in range(min(len(self._queue), RESETS_PER_INTERVAL)):
            client, (expiry, attempts) = self._queue.popitem()
            client_ip = ip_address(client[:-2])  # Without the port.
            if now < expiry and is_remote_unicast(client_ip):
                due.append(client)
                if attempts > 1:
                    self._queue[client] = expiry, attempts - 1
                    self._queue.move_to_end(client, last=False)
        return due


def is_remote_unicast(ip: IPAddress) -> bool:
    """Return whether an IP can be one end of a connection between two hosts."""
    return not (ip.is_multicast or ip.is_loopback or ip.is_unspecified or ip.is_link_local or ip.is_reserved)
