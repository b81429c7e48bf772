"""Go's compress/lzw as memberlist uses it: least significant bit first, 8-bit literals.

Go members compress by default. Compression here is opt-in and produces exactly Go's bytes. Decompression takes a size limit,
because a few bytes can expand to megabytes.
"""

from __future__ import annotations

from typing import Final

from memberlist.errors import DecodeError

_LITERAL_BITS: Final = 8
_CLEAR: Final = 1 << _LITERAL_BITS
_END: Final = _CLEAR + 1
_WIDTH_MAX: Final = 12
_CODES_MAX: Final = 1 << _WIDTH_MAX


def compress(data: bytes) -> bytes:
    """Return the LZW stream of the data: a clear code, the data, an end code."""
    output = bytearray()
    bits = _CLEAR
    width = _LITERAL_BITS + 1
    bit_count = width
    last_code = _END
    widen_at = 1 << width
    table: dict[tuple[int, int], int] = {}  # The code of each string, by the code of its prefix and its last byte.
    prefix = -1  # The code of the longest match so far; -1 before the first byte.
    for byte in data:
        if prefix < 0:
            prefix = byte
            continue
        known = table.get((prefix, byte))
        if known is not None:
            prefix = known
            continue
        bits |= prefix << bit_count
        bit_count += width
        last_code += 1
        if last_code == widen_at:
            width += 1
            widen_at <<= 1
        if last_code == _CODES_MAX - 1:  # The table is full: send a clear code and start a new one.
            bits |= _CLEAR << bit_count
            bit_count += width
            width = _LITERAL_BITS + 1
            last_code = _END
            widen_at = 1 << width
            table.clear()
        else:
            table[prefix, byte] = last_code
        prefix = byte
        whole_bytes, bit_count = divmod(bit_count, 8)
        whole_bits = 8 * whole_bytes
        complete = bits & ((1 << whole_bits) - 1)
        output += complete.to_bytes(whole_bytes, "little")
        bits >>= whole_bits
    if prefix >= 0:
        bits |= prefix << bit_count
        bit_count += width
        last_code += 1
        if last_code == widen_at:
            width += 1
        if last_code == _CODES_MAX - 1:
            bits |= _CLEAR << bit_count
            bit_count += width
            width = _LITERAL_BITS + 1
    bits |= _END << bit_count
    bit_count += width
    remaining_bytes = (bit_count + 7) // 8
    output += bits.to_bytes(remaining_bytes, "little")
    return bytes(output)


def decompress(data: bytes, *, limit: int) -> bytes:
    """Return the data of an LZW stream; bytes after its end code are ignored.

    Raises DecodeError when the stream ends early, uses a code that is not in the table, or would give more than `limit` bytes.
    """
    output = bytearray()
    table: list[bytes] = []
    previous = b""
    width = _LITERAL_BITS + 1
    bits = 0
    bit_count = 0
    for byte in data:
        bits |= byte << bit_count
        bit_count += 8
        if bit_count < width:
            continue
        code = bits & ((1 << width) - 1)
        bits >>= width
        bit_count -= width
        if code == _END:
            return bytes(output)
        if code == _CLEAR:
            table.clear()
            previous = b""
            width = _LITERAL_BITS + 1
            continue
        entry = _entry(code, table, previous)
        output += entry
        if len(output) > limit:
            raise DecodeError(f"decompressed data exceeds {limit} bytes")
        next_code = _END + 1 + len(table)
        if previous and next_code < _CODES_MAX:
            table.append(previous + entry[:1])
            next_code += 1
        previous = entry
        if next_code >= 1 << width and width < _WIDTH_MAX:
            width += 1
    raise DecodeError("compressed data ends before its end code")


def _entry(code: int, table: list[bytes], previous: bytes) -> bytes:
    if code < _CLEAR:
        return bytes([code])
    index = code - _END - 1
    if index < len(table):
        return table[index]
    if index == len(table) and previous:
        return previous + previous[:1]  # The code that this step defines.
    raise DecodeError(f"compressed data names code {code}, which is not defined yet")
