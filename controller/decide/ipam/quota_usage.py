"""Counts each namespace's IPs, for its quota. Pure.

The ledger adds a reference for each Service that holds an IP, and for each deleted Service for
which an IP is retained. An IP with several references in a namespace counts once.
"""

from __future__ import annotations

from collections import Counter

from config.model import IPAddress

_NO_REFERENCES: Counter[IPAddress] = Counter()


class NamespaceUsage:
    """Reference counts of IPs by namespace. `changed` has the namespaces whose set of IPs changed."""

    def __init__(self) -> None:
        self.changed: set[str] = set()
        self._references: dict[str, Counter[IPAddress]] = {}

    def add(self, namespace: str, address: IPAddress) -> None:
        """Add a reference to the IP."""
        references = self._references.setdefault(namespace, Counter())
        references[address] += 1
        if references[address] == 1:
            self.changed.add(namespace)

    def remove(self, namespace: str, address: IPAddress) -> None:
        """Remove a reference to the IP."""
        references = self._references[namespace]
        references[address] -= 1
        if not references[address]:
            del references[address]
            self.changed.add(namespace)
        if not references:
            del self._references[namespace]

    def has(self, namespace: str, address: IPAddress) -> bool:
        """Whether the namespace has the address."""
        return address in self._references.get(namespace, _NO_REFERENCES)

    def count(self, namespace: str, own_retained: tuple[IPAddress, ...] = ()) -> int:
        """Return how many distinct IPs a namespace has.

        `own_retained` are the IPs retained for the Service that asks. Its references to them do
        not count, because it either gets these IPs back or releases them.
        """
        references = self._references.get(namespace, _NO_REFERENCES)
        only_own = [address for address in own_retained if references[address] == 1]
        return len(references) - len(only_own)

    def count_more(
        self,
        namespace: str,
        addresses: tuple[IPAddress, ...],
        own_retained: tuple[IPAddress, ...] = (),
    ) -> int:
        """Return by how much count() would grow if a Service got these IPs.

        For example, a namespace has only 10.0.0.1, retained for a Service that is now recreated.
        count() leaves that IP out and returns 0. This returns 1, whether the Service gets 10.0.0.1
        back or another IP. So the Service is charged once.
        """
        references = self._references.get(namespace, _NO_REFERENCES)
        additional = 0
        for address in addresses:
            own_references = 1 if address in own_retained else 0
            already_counted = references[address] > own_references
            if not already_counted:
                additional += 1
        return additional

    def check(self, expected: dict[str, Counter[IPAddress]]) -> None:
        """Compare with a recount; for tests and simulation."""
        assert expected == self._references, (expected, self._references)
