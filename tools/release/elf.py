"""Reads and strips 64-bit little-endian ELF files (elf(5)). The build uses the standard library only."""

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


def stripped(content: bytes) -> bytes:
    """Return an ELF file without what follows its last segment: symbols, debugging data and the section table.

    The file still runs, but needed() no longer works on it. Any other file is returned as it is.
    """
    if not content.startswith(_MAGIC):
        return content
    table, entry_size, count = struct.unpack_from("<32xQ14xHH", content)  # e_phoff, e_phentsize and e_phnum.
    segments = [struct.unpack_from("<8xQ16xQ", content, table + index * entry_size) for index in range(count)]
    kept = bytearray(content[: max(offset + size for offset, size in segments)])
    struct.pack_into("<Q", kept, 40, 0)  # e_shoff
    struct.pack_into("<HH", kept, 60, 0, 0)  # e_shnum and e_shstrndx
    return bytes(kept)
