"""The annotation in which speakers report pool IPs that foreign hosts use. Pure.

A speaker records conflicts on its ConfigurationState and probes them again later.
Until they clear, the controller does not allocate these IPs.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Final

from config.model import IPAddress
from config.rules import OWN_PREFIX
from config.text import TextError
from config.values import parse_address

TAKEN_ADDRESSES: Final = f"{OWN_PREFIX}taken-addresses"
"""Annotation of a speaker's ConfigurationState."""
MAX_ADDRESSES: Final = 2048
"""The annotations of an object are limited to 256 KiB in total."""


def write(taken: Mapping[IPAddress, bytes]) -> str:
    """Return the annotation value for IPs and the MAC addresses that claim them: `192.0.2.7=02:00:00:00:00:99,...`."""
    return ",".join(f"{address}={mac.hex(':')}" for address, mac in islice(taken.items(), MAX_ADDRESSES))


def read(text: str) -> frozenset[IPAddress]:
    """Return the IPs in an annotation value, skipping malformed entries."""
    bounded = text[: MAX_ADDRESSES * 64]  # No entry is longer.
    addresses: set[IPAddress] = set()
    for entry in islice(bounded.split(","), MAX_ADDRESSES):
        address, _, _ = entry.partition("=")
        try:
            addresses.add(parse_address(address))
        except TextError:
            continue
    return frozenset(addresses)
