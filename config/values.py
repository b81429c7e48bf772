"""Parses IP addresses, ranges, durations and communities from resources and Service annotations.

It rejects ambiguous input that other programs may read differently: leading zeros, whitespace around a CIDR, and ranges that
mix families.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, summarize_address_range
from typing import Final

from config.model import AddressRange, Community, CommunityPattern, IPAddress
from config.text import TextError, check_length, quoted, user_text

PREFIX_LENGTH: Final = re.compile(r"[0-9]{1,3}", re.ASCII)

ADDRESSES_PATTERN: Final = r"^([0-9A-Fa-f:.]+/[0-9]{1,3}|\s*[0-9A-Fa-f:.]+\s*-\s*[0-9A-Fa-f:.]+\s*)$"
"""A pattern for the API server: it accepts everything that parse_range accepts, and no obvious nonsense."""


ADDRESS_REMEDY: Final = "use an address such as 192.0.2.10 or 2001:db8::10"
ADDRESS_MAX: Final = 64
"""Longer than any address, with room for a zone, so that the message can name it."""
RANGE_MAX: Final = 256
"""Two addresses, with spaces around them."""
RANGES_MAX: Final = 5000
DASHES: Final = frozenset("\u2010\u2011\u2012\u2013\u2014\u2212\uff0d")
"""Dashes that word processors and web pages put in place of a hyphen."""


def parse_address(text: str) -> IPAddress:
    """Return the address in `text`, which must have no spaces, leading zeros or zone.

    An IPv4-mapped IPv6 address counts as the IPv4 address in it.

    Raises:
        TextError: the text is not an address.
    """
    check_length(text, ADDRESS_MAX, ADDRESS_REMEDY)
    try:
        return IPv4Address(text)
    except ValueError as problem:
        reason = str(problem)
    if ":" not in text:
        hint = "use octets without leading zeros" if "Leading zeros" in reason else ADDRESS_REMEDY
        raise TextError(f"invalid IP {quoted(text)}", hint)
    try:
        address = IPv6Address(text)
    except ValueError:
        raise TextError(f"invalid IP {quoted(text)}", ADDRESS_REMEDY) from None
    if address.scope_id is not None:
        raise TextError(f"invalid IP {quoted(text)}: zones are not allowed", f"use {str(address).partition('%')[0]}")
    return address.ipv4_mapped or address


def parse_range(text: str) -> AddressRange:
    """Parse a pool entry: a CIDR (host bits are ignored) or first-last.

    Raises:
        TextError: neither of the two, a last address before the first, or two families in one range.
    """
    check_length(text, RANGE_MAX, "use a CIDR (192.0.2.0/24), or first-last")
    if DASHES & set(text):
        raise TextError(f"invalid IP range {quoted(text)}: the dash is not an ASCII hyphen", "use - between the addresses")
    return _dashed(text) if "-" in text else _cidr(text)


@lru_cache(maxsize=64)  # Otherwise every change of another object would parse a long list again.
def parse_ranges(text: str) -> tuple[AddressRange, ...]:
    """Return the ranges in a comma-separated list, whose entries may be single addresses too, with spaces around them.

    Raises:
        TextError: an entry is none of these, or there are too many.
    """
    overflow = overflow_message(text, RANGES_MAX)
    if overflow:
        raise TextError(f"the list {overflow}", "use ranges instead of single IPs")
    return tuple(_range_or_address(entry) for entry in split_list(text, RANGES_MAX))


def _range_or_address(entry: str) -> AddressRange:
    is_range = "-" in entry or "/" in entry
    return parse_range(entry if is_range else f"{entry}-{entry}")


def _cidr(text: str) -> AddressRange:
    if text != text.strip():
        raise TextError(f"invalid CIDR {quoted(text)}: leading or trailing whitespace", f"use {quoted(text.strip())}")
    address_text, slash, length_text = text.partition("/")
    if not slash:
        raise TextError(
            f"invalid CIDR {quoted(text)}: no prefix length",
            "use a CIDR (192.0.2.0/24), or first-last; for a single IP, add /32 or /128",
        )
    address = parse_address(address_text)
    is_ipv4_mapped = address.version == 4 and ":" in address_text
    if is_ipv4_mapped:
        raise TextError(f"invalid CIDR {quoted(text)}", "use IPv4 notation")
    longest = address.max_prefixlen
    if not PREFIX_LENGTH.fullmatch(length_text) or int(length_text) > longest:
        remedy = f"a prefix length is a number from 0 to {longest}"
        raise TextError(f"invalid CIDR {quoted(text)}: bad prefix length {quoted(length_text)}", remedy)
    network_type = IPv4Network if address.version == 4 else IPv6Network
    network = network_type((int(address), int(length_text)), strict=False)
    return AddressRange(network[0], network[-1])


def without_host_bits(entry: str) -> str:
    """Return the CIDR that a valid pool entry such as 192.0.2.200/28 stands for; empty if the entry has no host bits."""
    address_text, slash, _ = entry.partition("/")
    addresses = parse_range(entry)
    if slash and parse_address(address_text) != addresses.first:
        return show_range(addresses)
    return ""


def _dashed(text: str) -> AddressRange:
    first_text, _, last_text = text.partition("-")
    first = parse_address(first_text.strip())
    last = parse_address(last_text.strip())
    if first.version != last.version:
        raise TextError(f"invalid IP range {quoted(text)}: mixes IPv4 and IPv6", "use one entry per family")
    if int(first) > int(last):
        raise TextError(f"invalid IP range {quoted(text)}: start is after end", f"use {last}-{first}")
    return AddressRange(first, last)


def widest_cidr(span: AddressRange) -> IPv4Network | IPv6Network:
    """Return the first of the widest CIDRs that make up a range."""
    networks: Iterable[IPv4Network | IPv6Network] = summarize_address_range(span.first, span.last)
    return min(networks, key=lambda network: network.prefixlen)


def show_range(span: AddressRange) -> str:
    """Return the range as a CIDR if it is one, otherwise as first-last."""
    widest = widest_cidr(span)
    is_cidr = widest[0] == span.first and widest[-1] == span.last
    return str(widest) if is_cidr else f"{span.first}-{span.last}"


DURATION_PART: Final = re.compile(r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h)", re.ASCII)
UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
DURATION_MAX: Final = 64
DURATION_LONGEST_S: Final = 2**63 / 1e9
"""Go counts nanoseconds in 64 bits."""
DURATION_REMEDY: Final = "use a number with a unit, such as 90s or 1m30s"


def parse_duration(text: str) -> float:
    """Return the seconds in a duration as Go writes it: 90s, 1m30s, 1.5h, 0.

    Raises:
        TextError: it is not a duration.
    """
    check_length(text, DURATION_MAX, DURATION_REMEDY)
    is_negative = text.startswith("-")
    body = text[1:] if is_negative else text.removeprefix("+")
    if body == "0":
        return 0.0
    parts = DURATION_PART.findall(body)
    understood = "".join(number + unit for number, unit in parts)
    if not parts or understood != body:
        raise TextError(f"invalid duration {quoted(text)}", DURATION_REMEDY)
    seconds = sum(float(number) * UNITS_S[unit] for number, unit in parts)
    if seconds > DURATION_LONGEST_S:
        raise TextError(f"invalid duration {quoted(text)}: out of range", "use less than 292 years")
    return -seconds if is_negative else seconds


LEGACY_PARTS: Final = 2
LARGE_PARTS: Final = 4  # The word "large" and three numbers.
WILDCARD: Final = "*"
COMMUNITY_REMEDY: Final = "use 65000:100 (two numbers up to 65535) or large:65000:1:2 (three numbers up to 4294967295)"
COMMUNITY_MAX: Final = 64


class CommunityFormatError(TextError):
    """The string does not look like a community; in an advertisement it may be an alias."""


def parse_community(text: str) -> Community:
    """Parse a community: two numbers (RFC 1997), or `large:` and three numbers (RFC 8092).

    Raises:
        CommunityFormatError: it does not have two or four parts.
        TextError: a part is wrong.
    """
    parts = text.split(":") if len(text) <= COMMUNITY_MAX else []
    if len(parts) == LEGACY_PARTS:
        return Community(tuple(_section(part, 65535, text) for part in parts))
    if len(parts) != LARGE_PARTS:
        raise CommunityFormatError(f"invalid community format: {user_text(text)}", COMMUNITY_REMEDY)
    if parts[0] != "large":
        raise TextError(
            "invalid community value: expected community to be of format large:<number>:<number>:<number>, "
            f"is {user_text(text)}",
            COMMUNITY_REMEDY,
        )
    return Community(tuple(_section(part, 4294967295, text) for part in parts[1:]))


def parse_community_pattern(text: str) -> CommunityPattern:
    """Parse a community pattern: `*` stands for any number, or on its own for any community.

    Raises:
        CommunityFormatError: it does not have two or four parts; it may be the name of a community.
        TextError: a part is wrong.
    """
    if text == WILDCARD:
        return CommunityPattern(())
    parts = text.split(":", LARGE_PARTS)
    # With zeros for the wildcards, the pattern must be a valid community.
    with_zeros = ["0" if part == WILDCARD else part for part in parts]
    community = parse_community(":".join(with_zeros))
    number_texts = parts[-len(community.parts) :]  # Without the word "large".
    pattern: list[int | None] = []
    for part, number in zip(number_texts, community.parts, strict=True):
        pattern.append(None if part == WILDCARD else number)
    return CommunityPattern(tuple(pattern))


ENTRIES_MAX: Final = 1000
"""One BGP message has room for this many communities; longer lists are of no use."""


def split_list(value: str, most: int = ENTRIES_MAX) -> tuple[str, ...]:
    """Return the first entries of a comma-separated list; spaces around them are ignored."""
    entries = value.split(",", most)[:most]
    stripped = (entry.strip() for entry in entries)
    return tuple(entry for entry in stripped if entry)


def overflow_message(value: str, most: int = ENTRIES_MAX) -> str:
    """Return the error for a list with more entries than `split_list` reads; empty if it reads all."""
    count = value.count(",") + 1
    return f"has {count} entries, of which only the first {most} are read" if count > most else ""


def _section(part: str, highest: int, text: str) -> int:
    is_number = part.isascii() and part.isdigit()
    if not is_number or int(part) > highest:
        raise TextError(f'invalid community value: invalid section "{user_text(part)}" of {user_text(text)}', COMMUNITY_REMEDY)
    return int(part)
