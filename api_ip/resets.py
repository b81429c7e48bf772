"""Ends the connections that a move of the IP leaves without a server, and reports if the kernel cannot list or abort them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from api_ip import connections
from api_ip.clients import OwnClients, StrandedClients
from api_ip.heartbeat import Client, capacity
from api_ip.reporting import Reporter
from api_ip.settings import Settings
from config.api_ip import Problem


class Resets:
    """The connections on the IP. No method raises, because the IP works without sock_diag."""

    def __init__(self, settings: Settings, reporter: Reporter) -> None:
        self.stranded = StrandedClients()
        self.own = OwnClients()
        self._ip = settings.ip
        self._port = settings.api_port
        self._reporter = reporter
        self._listing_error = ""
        self._unaborted: set[connections.Socket] = set()

    def next_page(self, now: float) -> tuple[Client, ...]:
        """Return the clients for a heartbeat."""
        return self.own.next_page(now, self._clients(), capacity(self._ip))

    def reset_stranded(self, now: float) -> None:
        """Reset some of the previous holder's clients."""
        if due := self.stranded.due(now):
            with suppress(OSError):  # The address is not usable yet. Each client gets several attempts.
                connections.reset(self._ip, self._port, due)
                self._reporter.status.resets += len(due)

    def abort_local(self) -> None:
        """Abort this node's connections from and to the IP."""
        with self._listing():
            self._unaborted = connections.involving(self._ip)
        self.retry()

    def retry(self) -> None:
        """Repeat what has failed. That concerns only the same sockets, because newer connections to the IP are healthy."""
        if self._listing_error:
            self._clients()  # Only to learn whether listing works again.
        errors = connections.abort(self._unaborted)
        self._unaborted = set(errors)
        first_error = next(iter(errors.values()), self._listing_error)
        self._reporter.problem(Problem.CONNECTIONS, first_error)

    def _clients(self) -> list[Client]:
        with self._listing():
            return connections.clients(self._ip, self._port)
        return []

    @contextmanager
    def _listing(self) -> Iterator[None]:
        self._listing_error = ""
        try:
            yield
        except OSError as error:
            self._listing_error = str(error)
