"""Compiles the IPs that an interface owns into classic BPF programs, so that the kernel drops all other frames.

Every speaker receives every broadcast ARP request on its segment. With these filters it wakes only for requests for its own
IPs, and for other hosts' claims of them. sockets.py attaches the programs; the tests run them in a small interpreter.

Linux strips a VLAN tag before a filter sees the frame, but two traces remain. A frame of a VLAN without a local interface is
marked PACKET_OTHERHOST. A frame of a VLAN with one carries that interface's index, although the parent interface receives it
too.

The lookup is a bitmap: a search tree finds the word for the upper 27 bits of an address, and the lower 5 bits select the bit.
So a program can hold every third address out of 16,000. If the addresses are too scattered for that, one bit stands for 2, 4, 8
... adjacent addresses: the program may accept too much, never too little. The responder checks again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple, Self

import msgspec

# Opcodes of linux/bpf_common.h: class | size or operation | mode or source.
LOAD_WORD = 0x20  # BPF_LD | BPF_W | BPF_ABS
LOAD_HALF = 0x28  # BPF_LD | BPF_H | BPF_ABS
LOAD_BYTE = 0x30  # BPF_LD | BPF_B | BPF_ABS
JUMP = 0x05  # BPF_JMP | BPF_JA
JUMP_EQUAL = 0x15  # BPF_JMP | BPF_JEQ | BPF_K
JUMP_GREATER = 0x25  # BPF_JMP | BPF_JGT | BPF_K
JUMP_GREATER_OR_EQUAL = 0x35  # BPF_JMP | BPF_JGE | BPF_K
JUMP_EQUAL_INDEX = 0x1D  # BPF_JMP | BPF_JEQ | BPF_X
JUMP_IF_BIT = 0x45  # BPF_JMP | BPF_JSET | BPF_K
LOAD_IMMEDIATE = 0x00  # BPF_LD | BPF_IMM
LOAD_MEMORY = 0x60  # BPF_LD | BPF_MEM
STORE = 0x02  # BPF_ST
AND = 0x54  # BPF_ALU | BPF_AND | BPF_K
SHIFT = 0x74  # BPF_ALU | BPF_RSH | BPF_K
SHIFT_BY_INDEX = 0x7C  # BPF_ALU | BPF_RSH | BPF_X
TO_INDEX = 0x07  # BPF_MISC | BPF_TAX
RETURN = 0x06  # BPF_RET | BPF_K

PACKET_TYPE = 0xFFFFF000 + 4  # SKF_AD_OFF + SKF_AD_PKTTYPE of linux/filter.h.
INTERFACE = 0xFFFFF000 + 8  # SKF_AD_OFF + SKF_AD_IFINDEX.
VLAN_TAG = 0xFFFFF000 + 44  # SKF_AD_OFF + SKF_AD_VLAN_TAG.
VLAN_TAG_PRESENT = 0xFFFFF000 + 48  # SKF_AD_OFF + SKF_AD_VLAN_TAG_PRESENT.
THIS_HOST = 0  # PACKET_HOST of linux/if_packet.h.
OTHER_HOST = 3  # PACKET_OTHERHOST.
OUTGOING = 4  # PACKET_OUTGOING.
ETHERTYPE_OFFSET = 12
OPCODE_OFFSET = 20
SENDER_OFFSET = 28
TARGET_OFFSET = 38
IPV4_PROTOCOL_OFFSET = 23
IPV4_TARGET_OFFSET = 30
IPV4_ICMP_TYPE_OFFSET = 34
NEXT_HEADER_OFFSET = 20
IPV6_DESTINATION_OFFSET = 38
ICMP_TYPE_OFFSET = 54
IPV6_TARGET_OFFSET = 62

UNICAST = (LOAD_WORD, PACKET_TYPE, THIS_HOST)
"""A check for matching(): the frame is addressed to the interface's own MAC address."""
ACCEPT = 0xFFFF
"""How many octets of an accepted frame the kernel delivers: all of them."""
DROP = 0
MAX_INSTRUCTIONS = 4096
"""BPF_MAXINSNS. Where socket option memory is smaller, the caller passes a lower limit."""
VLAN_INSTRUCTIONS = 10
"""How many instructions restrict_to_vlan() adds."""
MAX_PREFIXES = 32
"""How many different upper 96 bits of IPv6 addresses get a search of their own; with more, only the last 32 bits are
checked."""
_SEARCH_OVERHEAD = 25
"""The maximum number of instructions around a search; mainly the comparison with a prefix."""


class Instruction(NamedTuple):
    """struct sock_filter: opcode, how far to jump if true and if false, operand. A tuple, since thousands are made at once."""

    code: int
    jump_true: int
    jump_false: int
    operand: int


_DROPPED: Final = Instruction(RETURN, 0, 0, DROP)
_ACCEPTED: Final = Instruction(RETURN, 0, 0, ACCEPT)


def has_octets(offset: int, expected: bytes) -> list[tuple[int, int, int]]:
    """Return the checks that a frame has these octets at an offset, one for each four octets."""
    checks = []
    for start in range(0, len(expected), 4):
        word = int.from_bytes(expected[start : start + 4])
        checks.append((LOAD_WORD, offset + start, word))
    return checks


def restrict_to_link(program: Iterable[Instruction], index: int | None = None) -> tuple[Instruction, ...]:
    """Restrict a program to frames that came in on this link itself: on the interface with this index, or on any."""
    arrived = [Instruction(LOAD_WORD, 0, 0, PACKET_TYPE), Instruction(JUMP_EQUAL, 0, 1, OTHER_HOST), _DROPPED]
    if index is not None:
        arrived += _require((LOAD_WORD, INTERFACE, index))
    return _checked([*arrived, *program])


def restrict_to_vlan(program: Iterable[Instruction], vlan: int) -> tuple[Instruction, ...]:
    """Restrict the program of a tap to incoming frames that are untagged or of one VLAN. VLAN 0 is a mere priority tag."""
    return (
        Instruction(LOAD_WORD, 0, 0, PACKET_TYPE),
        Instruction(JUMP_EQUAL, 0, 1, OUTGOING),
        _DROPPED,
        Instruction(LOAD_WORD, 0, 0, VLAN_TAG_PRESENT),
        Instruction(JUMP_EQUAL, 5, 0, 0),  # Untagged: on to the program.
        Instruction(LOAD_WORD, 0, 0, VLAN_TAG),
        Instruction(AND, 0, 0, 0xFFF),  # The VLAN ID.
        Instruction(JUMP_EQUAL, 2, 0, 0),
        Instruction(JUMP_EQUAL, 1, 0, vlan),
        _DROPPED,
        *program,
    )


def arp_filter(owned: Iterable[bytes], limit: int = MAX_INSTRUCTIONS) -> tuple[Instruction, ...]:
    """Return a program that accepts ARP requests for these packed IPv4 addresses, and ARP messages that claim one of them."""
    numbers = [int.from_bytes(address, "big") for address in owned]
    if not numbers:
        return (_DROPPED,)
    (bitmap,) = _fit_bitmaps([numbers], limit // 2)  # It is searched twice.
    program = _require((LOAD_HALF, ETHERTYPE_OFFSET, 0x0806))
    program.append(Instruction(LOAD_WORD, 0, 0, SENDER_OFFSET))
    other_sender = _append_search(program, bitmap)
    _patch_jumps(program, [other_sender])  # No claim, but it may be a request.
    program += _require((LOAD_HALF, OPCODE_OFFSET, 1))
    program.append(Instruction(LOAD_WORD, 0, 0, TARGET_OFFSET))
    _append_search(program, bitmap)
    return _checked(program)


def arp_request_filter(ranges: Sequence[tuple[int, int]], limit: int = MAX_INSTRUCTIONS) -> tuple[Instruction, ...]:
    """Return a program that accepts ARP requests for these inclusive ranges, except gratuitous ones.

    If there are too many ranges for one program, it covers the first ones.
    """
    program = _require((LOAD_HALF, ETHERTYPE_OFFSET, 0x0806), (LOAD_HALF, OPCODE_OFFSET, 1))
    program += [
        Instruction(LOAD_WORD, 0, 0, SENDER_OFFSET),
        Instruction(TO_INDEX, 0, 0, 0),
        Instruction(LOAD_WORD, 0, 0, TARGET_OFFSET),
        Instruction(JUMP_EQUAL_INDEX, 0, 1, 0),
        _DROPPED,  # Gratuitous: the sender is the target.
    ]
    ranges_max = (limit - _SEARCH_OVERHEAD) // 3
    for first, last in ranges[:ranges_max]:
        program += [
            Instruction(JUMP_GREATER_OR_EQUAL, 0, 2, first),
            Instruction(JUMP_GREATER, 1, 0, last),
            _ACCEPTED,
        ]
    return _checked([*program, _DROPPED])


def any_arp() -> tuple[Instruction, ...]:
    """Return a program that accepts every ARP frame, for moments when the owned addresses change all the time."""
    return (*_require((LOAD_HALF, ETHERTYPE_OFFSET, 0x0806)), _ACCEPTED)


def any_ndp() -> tuple[Instruction, ...]:
    """Return a program that accepts every Neighbor Solicitation and Advertisement."""
    return (*_neighbour_discovery(), _ACCEPTED)


def _neighbour_discovery() -> list[Instruction]:
    return [
        *_require((LOAD_HALF, ETHERTYPE_OFFSET, 0x86DD), (LOAD_BYTE, NEXT_HEADER_OFFSET, 58)),
        Instruction(LOAD_BYTE, 0, 0, ICMP_TYPE_OFFSET),
        Instruction(JUMP_EQUAL, 2, 0, 135),  # Neighbor Solicitation.
        Instruction(JUMP_EQUAL, 1, 0, 136),  # Neighbor Advertisement.
        _DROPPED,
    ]


def echo_filter(owned: Iterable[bytes], limit: int = MAX_INSTRUCTIONS) -> tuple[Instruction, ...]:
    """Return a program that accepts echo requests to one of these packed IPv4 addresses, in packets without IP options."""
    numbers = [int.from_bytes(address, "big") for address in owned]
    if not numbers:
        return (_DROPPED,)
    program = _require((LOAD_HALF, ETHERTYPE_OFFSET, 0x0800), (LOAD_BYTE, ETHERTYPE_OFFSET + 2, 0x45))
    program += _require((LOAD_BYTE, IPV4_PROTOCOL_OFFSET, 1), (LOAD_BYTE, IPV4_ICMP_TYPE_OFFSET, 8))
    program.append(Instruction(LOAD_WORD, 0, 0, IPV4_TARGET_OFFSET))
    (bitmap,) = _fit_bitmaps([numbers], limit)
    _append_search(program, bitmap)
    return _checked(program)


def echo6_filter(owned: Iterable[bytes], limit: int = MAX_INSTRUCTIONS) -> tuple[Instruction, ...]:
    """Return a program that accepts echo requests to one of these packed IPv6 addresses."""
    head = _require(
        (LOAD_HALF, ETHERTYPE_OFFSET, 0x86DD), (LOAD_BYTE, NEXT_HEADER_OFFSET, 58), (LOAD_BYTE, ICMP_TYPE_OFFSET, 128)
    )
    return _ipv6_filter(head, IPV6_DESTINATION_OFFSET, owned, limit)


def tcp_filter(ports: Iterable[bytes], _limit: int = MAX_INSTRUCTIONS) -> tuple[Instruction, ...]:
    """Return a program that accepts IPv4 TCP segments to a few local ports, and ICMP Destination Unreachable."""
    return _tcp_responses(ports, IPV4_PROTOCOL_OFFSET, (1, 3), IPV4_ICMP_TYPE_OFFSET)


def tcp6_filter(ports: Iterable[bytes], _limit: int = MAX_INSTRUCTIONS) -> tuple[Instruction, ...]:
    """Return the same program for IPv6."""
    return _tcp_responses(ports, NEXT_HEADER_OFFSET, (58, 1), ICMP_TYPE_OFFSET)


def _tcp_responses(
    ports: Iterable[bytes], protocol: int, unreachable: tuple[int, int], payload: int
) -> tuple[Instruction, ...]:
    """Return a TCP response filter, given the offsets of the protocol field and of the IP payload.

    `unreachable` is the protocol number of ICMP, and the type of Destination Unreachable.
    """
    numbers = [int.from_bytes(port, "big") for port in ports]
    if not numbers:
        return (_DROPPED,)
    icmp_protocol, icmp_type = unreachable
    port_checks = [Instruction(JUMP_EQUAL, len(numbers) - place, 0, number) for place, number in enumerate(numbers)]
    tcp_part = [
        Instruction(LOAD_HALF, 0, 0, payload + 2),  # The destination port.
        *port_checks,
        _DROPPED,
        _ACCEPTED,
    ]
    program = [
        Instruction(LOAD_BYTE, 0, 0, protocol),
        Instruction(JUMP_EQUAL, 0, len(tcp_part), 6),  # Other protocols skip the part for TCP.
        *tcp_part,
        Instruction(JUMP_EQUAL, 0, 3, icmp_protocol),
        Instruction(LOAD_BYTE, 0, 0, payload),
        Instruction(JUMP_EQUAL, 0, 1, icmp_type),
        _ACCEPTED,
        _DROPPED,
    ]
    return _checked(program)


def ndp_filter(owned: Iterable[bytes], limit: int = MAX_INSTRUCTIONS) -> tuple[Instruction, ...]:
    """Return a program that accepts Neighbor Solicitations and Advertisements for one of these packed IPv6 addresses."""
    return _ipv6_filter(_neighbour_discovery(), IPV6_TARGET_OFFSET, owned, limit)


def _ipv6_filter(program: list[Instruction], offset: int, owned: Iterable[bytes], limit: int) -> tuple[Instruction, ...]:
    """Extend a program to accept only frames with one of these packed addresses at an offset."""
    suffixes_by_prefix: dict[int, list[int]] = {}
    for address in owned:
        number = int.from_bytes(address, "big")
        suffixes_by_prefix.setdefault(number >> 32, []).append(number & 0xFFFFFFFF)
    if not suffixes_by_prefix:
        return (_DROPPED,)
    checked_words = 3
    if len(suffixes_by_prefix) > MAX_PREFIXES:
        checked_words = 0
        all_suffixes = [suffix for suffixes in suffixes_by_prefix.values() for suffix in suffixes]
        suffixes_by_prefix = {0: all_suffixes}
    bitmaps = _fit_bitmaps(list(suffixes_by_prefix.values()), limit)
    for prefix, bitmap in zip(suffixes_by_prefix, bitmaps, strict=True):
        mismatches: list[int] = []
        for word in range(checked_words):
            shift = 32 * (2 - word)
            expected = (prefix >> shift) & 0xFFFFFFFF
            program.append(Instruction(LOAD_WORD, 0, 0, offset + 4 * word))
            program.append(Instruction(JUMP_EQUAL, 1, 0, expected))
            mismatches.append(len(program))
            program.append(_DROPPED)
        program.append(Instruction(LOAD_WORD, 0, 0, offset + 12))
        _append_search(program, bitmap)
        _patch_jumps(program, mismatches)
    program.append(_DROPPED)
    return _checked(program)


def _checked(program: Sequence[Instruction]) -> tuple[Instruction, ...]:
    assert len(program) <= MAX_INSTRUCTIONS, f"{len(program)} instructions"
    return tuple(program)


def _require(*checks: tuple[int, int, int]) -> list[Instruction]:
    """Return instructions that drop a frame unless the load at each offset gives the expected value."""
    program: list[Instruction] = []
    for load, offset, value in checks:
        program += [Instruction(load, 0, 0, offset), Instruction(JUMP_EQUAL, 1, 0, value), _DROPPED]
    return program


def _patch_jumps(program: list[Instruction], placeholders: Iterable[int]) -> None:
    """Replace the instructions at these indexes by jumps to the current end of the program."""
    for at in placeholders:
        program[at] = Instruction(JUMP, 0, 0, len(program) - at - 1)


class Bitmap(msgspec.Struct, frozen=True):
    """A set of 32-bit numbers. `words` are sorted pairs (position, 32 bits). One bit stands for 2 ** `grain` numbers."""

    words: tuple[tuple[int, int], ...]
    grain: int

    @classmethod
    def of(cls, numbers: Iterable[int], grain: int) -> Self:
        """Return the bitmap that contains all these numbers."""
        words: dict[int, int] = {}
        for number in numbers:
            place = number >> grain
            position = place >> 5
            bit = 1 << (place & 31)
            words[position] = words.get(position, 0) | bit
        return cls(tuple(sorted(words.items())), grain)

    @property
    def cost(self) -> int:
        """The most instructions that a search in it needs."""
        adjacent_pairs = sum(following == position + 1 for (position, _), (following, _) in pairwise(self.words))
        return 6 * len(self.words) - 2 * adjacent_pairs


def _fit_bitmaps(groups: Sequence[Sequence[int]], limit: int) -> list[Bitmap]:
    """Return the finest bitmaps of these numbers whose searches fit into `limit` instructions together."""
    room = limit - _SEARCH_OVERHEAD * (len(groups) + 1)
    for grain in range(32):
        bitmaps = [Bitmap.of(numbers, grain) for numbers in groups]
        if sum(bitmap.cost for bitmap in bitmaps) <= room:
            return bitmaps
    raise AssertionError(f"{len(groups)} searches do not fit")


def _append_search(program: list[Instruction], bitmap: Bitmap) -> int:
    """Append a search that accepts the loaded number if it is in the bitmap, and else drops. Return the drop's index."""
    if bitmap.grain:
        program.append(Instruction(SHIFT, 0, 0, bitmap.grain))
    program += [
        Instruction(STORE, 0, 0, 0),
        Instruction(AND, 0, 0, 31),  # The lower 5 bits, which select the bit, go to the index register.
        Instruction(TO_INDEX, 0, 0, 0),
        Instruction(LOAD_MEMORY, 0, 0, 0),
        Instruction(SHIFT, 0, 0, 5),  # The rest is the position of the word.
    ]
    hits: list[int] = []
    misses: list[int] = []
    _append_tree(program, bitmap.words, -1, 1 << 32, hits, misses)
    _patch_jumps(program, hits)
    program += [Instruction(SHIFT_BY_INDEX, 0, 0, 0), Instruction(JUMP_IF_BIT, 0, 1, 1), _ACCEPTED]
    _patch_jumps(program, misses)
    program.append(_DROPPED)
    return len(program) - 1


def _append_tree(
    program: list[Instruction], words: Sequence[tuple[int, int]], above: int, below: int, hits: list[int], misses: list[int]
) -> None:
    """Append a search tree for the loaded position, which is known to lie between `above` and `below`.

    It loads the word at that position and notes the jumps for hits and misses. Conditional jumps reach only 255 instructions,
    so forks use the long jump.
    """
    if len(words) == 1:
        ((place, word),) = words
        is_only_possibility = above == place - 1 and below == place + 1
        if not is_only_possibility:
            program.append(Instruction(JUMP_EQUAL, 1, 0, place))
            misses.append(len(program))
            program.append(_DROPPED)  # A placeholder, replaced when the length of the jump is known.
        program.append(Instruction(LOAD_IMMEDIATE, 0, 0, word))
        hits.append(len(program))
        program.append(_DROPPED)
        return
    middle = len(words) // 2
    place = words[middle][0]
    program.append(Instruction(JUMP_GREATER_OR_EQUAL, 0, 1, place))
    fork = len(program)
    program.append(_DROPPED)
    _append_tree(program, words[:middle], above, place, hits, misses)
    _patch_jumps(program, [fork])
    _append_tree(program, words[middle:], place - 1, below, hits, misses)


def matching(*checks: tuple[int, int, int]) -> tuple[Instruction, ...]:
    """Return a program that accepts the frames in which each (load, offset, value) matches."""
    return (*_require(*checks), _ACCEPTED)


def in_range(load: int, offset: int, lowest: int, highest: int) -> tuple[Instruction, ...]:
    """Return a program that accepts the frames in which one field has a value in this range."""
    return (
        Instruction(load, 0, 0, offset),
        Instruction(JUMP_GREATER_OR_EQUAL, 0, 2, lowest),
        Instruction(JUMP_GREATER_OR_EQUAL, 1, 0, highest + 1),
        _ACCEPTED,
        _DROPPED,
    )
