"""Parses the reserved-for annotation, which reserves pool IPs for certain Services. Pure.

As with the reserved annotation, these IPs are allocated only on explicit request.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from config.check import show
from config.model import IPAddress, Pool, Requirement, Reservation, Selector, ServiceKey
from config.problem import Finding
from config.selectors import check_labels, matches
from config.text import TextError, quoted
from config.values import overflow_message, parse_ranges, split_list

RESERVED_FOR: Final = "lb.metallb-py.io/reserved-for"
"""Entries such as `192.0.2.1 shop/web`, `192.0.2.2-192.0.2.9 shop/*` and `192.0.2.10 tier=gold`, with commas between them."""
REMEDY: Final = "use an IP or range, a space, and the owner: shop/web, shop/* or tier=gold"


def read(annotations: Mapping[str, str]) -> tuple[Reservation, ...]:
    """Parse the annotation.

    Raises:
        TextError: an entry is malformed, or there are too many.
    """
    text = annotations.get(RESERVED_FOR, "")
    overflow = overflow_message(text)
    if overflow:
        raise TextError(f"the list {overflow}", "use ranges instead of single IPs")
    return tuple(_parse_entry(entry) for entry in split_list(text))


def findings(annotations: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the annotation's errors."""
    try:
        read(annotations)
    except TextError as problem:
        path = f'metadata.annotations["{RESERVED_FOR}"]'
        yield Finding(path, "format", problem.message, problem.remedy, show(annotations[RESERVED_FOR]))


def _parse_entry(entry: str) -> Reservation:
    words = entry.split()
    owner = words.pop()
    if not words:
        raise TextError(f"{quoted(entry)} has no owner", REMEDY)
    (addresses,) = parse_ranges("".join(words))
    label, equals, value = owner.partition("=")
    if equals:
        for problem in check_labels({label: value}, "label"):
            raise TextError(f"{quoted(owner)}: {problem.message}", REMEDY)
        requirement = Requirement(label, "In", frozenset((value,)))
        return Reservation(addresses, labels=Selector((requirement,)))
    namespace, _, name = owner.partition("/")
    if not namespace or not name or "/" in name:
        raise TextError(f"{quoted(owner)} is neither a Service nor a label", REMEDY)
    return Reservation(addresses, namespace, "" if name == "*" else name)


def admits(pool: Pool, address: IPAddress, service: ServiceKey, labels: Mapping[str, str]) -> bool:
    """Whether the IP has no reservation, or one that matches this Service."""
    reservations = [reservation for reservation in pool.reservations if address in reservation.addresses]
    if not reservations:
        return True
    return any(_matches_service(reservation, service, labels) for reservation in reservations)


def _matches_service(reservation: Reservation, service: ServiceKey, labels: Mapping[str, str]) -> bool:
    namespace, _, name = service.partition("/")
    return reservation.namespace in {"", namespace} and reservation.name in {"", name} and matches(reservation.labels, labels)
