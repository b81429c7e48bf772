"""The election results of all Services on one IP, indexed so that many Services cost no more to check than one. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from config.model import InterfaceName, IPAddress, NodeName, ServiceKey
from speaker.decide.plan import Decision
from speaker.decide.reason import Reason


class Elections:
    """The election results of all Services on one IP.

    Most IPs have one Service, so the indexes exist only from the second on.
    """

    __slots__ = ("_by_service", "_index", "_ip")

    def __init__(self, ip: IPAddress) -> None:
        self._ip = ip
        self._by_service: dict[ServiceKey, Decision] = {}
        self._index: _Index | None = None

    @property
    def services(self) -> Collection[ServiceKey]:
        """The Services on the IP."""
        return self._by_service.keys()

    def put(self, election: Decision) -> bool:
        """Store a Service's election; return whether it has changed."""
        before = self._by_service.get(election.service)
        if before == election:
            return False
        self._by_service[election.service] = election
        if self._index is not None:
            self._index.remove(before)
            self._index.add(election)
        elif len(self._by_service) > 1:
            self._index = _Index(self._ip)
            for known in self._by_service.values():
                self._index.add(known)
        return True

    def remove(self, service: ServiceKey) -> None:
        """Forget a Service's election, if there is one."""
        before = self._by_service.pop(service, None)
        if self._index is not None:
            self._index.remove(before)

    def examples(self) -> list[Decision]:
        """Return a few representative election results: the first, one with endpoints, one with a winner, and one won here.

        They suffice to decide whether this node may announce the IP.
        """
        tables = [self._by_service]
        if self._index is not None:
            tables += [self._index.with_endpoints, self._index.with_winner, self._index.won]
        return [next(iter(table.values())) for table in tables if table]

    def winner(self) -> NodeName | None:
        """Return the winner of any of the elections."""
        winners = (election.winner for election in self.examples())
        return next(filter(None, winners), None)

    def won(self) -> Collection[ServiceKey]:
        """Return the Services for which this node has won the IP."""
        if self._index is not None:
            return self._index.won.keys()
        return [key for key, election in self._by_service.items() if election.announces(self._ip)]

    def interfaces(self) -> frozenset[InterfaceName]:
        """Return the interfaces of all elections that this node has won."""
        if self._index is not None:
            return frozenset[InterfaceName]().union(*self._index.interfaces)
        announcements = [election.announce for election in self._by_service.values()]
        return frozenset(name for announce in announcements if announce for name in announce.interfaces)


class _Index:
    """The elections on a shared IP by their outcome, and how many of those won here use each set of interfaces."""

    def __init__(self, ip: IPAddress) -> None:
        self._ip = ip
        self.with_endpoints: dict[ServiceKey, Decision] = {}
        self.with_winner: dict[ServiceKey, Decision] = {}
        self.won: dict[ServiceKey, Decision] = {}
        self.interfaces: Counter[frozenset[InterfaceName]] = Counter()

    def add(self, election: Decision) -> None:
        if election.reason is not Reason.NO_READY_ENDPOINT:
            self.with_endpoints[election.service] = election
        if election.winner is not None:
            self.with_winner[election.service] = election
        if election.announces(self._ip):
            self.won[election.service] = election
        if election.announce is not None:
            self.interfaces[election.announce.interfaces] += 1

    def remove(self, election: Decision | None) -> None:
        if election is None:
            return
        for table in (self.with_endpoints, self.with_winner, self.won):
            table.pop(election.service, None)
        if election.announce is not None:
            self.interfaces -= Counter([election.announce.interfaces])
