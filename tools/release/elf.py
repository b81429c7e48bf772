"""Reads which shared libraries a 64-bit little-endian ELF file needs (elf(5)). The build uses the standard library only."""

from __future__ import annotations

import struct
from typing import Final

_MAGIC: Final = b"\x7fELF\x02\x01"
_SHT_DYNAMIC: Final = 6
_DT_NEEDED: Final = 1


def needed(content: bytes) -> set[str]:
    """Return the sonames that the dynamic linker loads for this file; none if it is not an ELF file."""
    if not content.startswith(_MAGIC):
        return set()
    table, entry_size, count = struct.unpack_from("<40xQ10xHH", content)  # e_shoff, e_shentsize and e_shnum.
    # Each section header yields its type, offset and size, and the index of its string table.
    sections = [struct.unpack_from("<4xI16xQQI", content, table + index * entry_size) for index in range(count)]
    sonames = set()
    for kind, offset, size, string_table in sections:
        if kind != _SHT_DYNAMIC:
            continue
        _, strings_offset, _, _ = sections[string_table]
        for tag, value in struct.iter_unpack("<qQ", content[offset : offset + size]):
            if tag == _DT_NEEDED:
                start = strings_offset + value
                end = content.index(0, start)
                sonames.add(content[start:end].decode())
    return sonames
