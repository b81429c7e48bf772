"""AES-GCM encryption as in hashicorp/memberlist, and MetalLB's key derivation.

The first (primary) key encrypts, and any key may decrypt. To rotate a key without an outage, add it on all members, use it on
all, then remove the old one. With `per_member`, keying.py picks the key for each peer. The caller supplies nonces, and keys
never appear in a repr. Every holder of a key is fully trusted.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from memberlist.errors import AuthError, ConfigError, DecodeError, UnsupportedError

NONCE_LENGTH: Final = 12
_TAG_LENGTH: Final = 16
_BLOCK: Final = 16
OVERHEAD: Final = 1 + NONCE_LENGTH + _TAG_LENGTH  # version byte, nonce, tag: what encryption adds to a message.
_KEY_LENGTHS: Final = (16, 24, 32)
_METALLB_KEY_LENGTH: Final = 32


def metallb_key(secret: bytes) -> bytes:
    """Return the 32-byte key that MetalLB up to 0.16.1 derives from its secret.

    This is not a hash of the secret: it is the secret followed by the SHA-256 of the empty string, truncated to 32 bytes. A
    trailing newline is not stripped. Mixed clusters need exactly this derivation.
    """
    return (secret + hashlib.sha256(b"").digest())[:_METALLB_KEY_LENGTH]


def metallb_keyring(secret: bytes) -> Keyring:
    """Return a keyring for all MetalLB versions. Since 0.16.2 the key is the SHA-256 of the secret.

    The key of 0.16.1 is primary. It cannot change, because members of this package talk to each other with it.
    """
    return Keyring(metallb_key(secret), (hashlib.sha256(secret).digest(),), per_member=True)


class Keyring:
    """An ordered set of keys, the first of which encrypts. Raises ConfigError unless each has 16, 24 or 32 bytes.

    per_member: encrypt for each member with the key that it uses, instead of the primary key.
    """

    def __init__(self, primary: bytes, others: Sequence[bytes] = (), *, per_member: bool = False) -> None:
        self.per_member = per_member
        self._keys: list[bytes] = []
        self._ciphers: dict[bytes, AESGCM] = {}
        for key in (primary, *others):
            self.add(key)

    def __repr__(self) -> str:
        return f"Keyring({len(self._keys)} keys)"

    def __len__(self) -> int:
        return len(self._keys)

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys; the first encrypts."""
        return tuple(self._keys)

    def add(self, key: bytes) -> None:
        """Add a key for decryption; a known key is ignored."""
        if len(key) not in _KEY_LENGTHS:
            raise ConfigError(f"memberlist key has {len(key)} bytes; AES needs 16, 24 or 32")
        if key not in self._ciphers:
            self._keys.append(key)
            self._ciphers[key] = AESGCM(key)

    def use(self, key: bytes) -> None:
        """Make this key primary. Raises ConfigError if it was not added."""
        if key not in self._ciphers:
            raise ConfigError("memberlist key is not in the keyring; add it before it is used")
        self._keys.remove(key)
        self._keys.insert(0, key)

    def remove(self, key: bytes) -> None:
        """Remove a key. Raises ConfigError for the primary key."""
        if self._keys[0] == key:
            raise ConfigError("memberlist key is in use; use another before it is removed")
        if key in self._ciphers:
            self._keys.remove(key)
            del self._ciphers[key]

    def encrypt(self, plaintext: bytes, *, nonce: bytes, associated: bytes, key: bytes | None = None) -> bytes:
        """Return version byte 1, nonce, ciphertext and tag. `nonce` is 12 bytes never used before with this key.

        Without `key`, or when that key was removed meanwhile, the first one encrypts.
        """
        return b"\x01" + nonce + self._cipher(key).encrypt(nonce, plaintext, associated)

    def _cipher(self, key: bytes | None) -> AESGCM:
        if key is not None and key in self._ciphers:
            return self._ciphers[key]
        return self._ciphers[self._keys[0]]

    def encrypt_padded(self, plaintext: bytes, *, nonce: bytes, associated: bytes, key: bytes | None = None) -> bytes:
        """Return the version 0 form: as version 1, but padded to whole blocks (PKCS #7). For peers of protocol 1."""
        pad = _BLOCK - len(plaintext) % _BLOCK
        padded = plaintext + bytes([pad]) * pad
        return b"\x00" + nonce + self._cipher(key).encrypt(nonce, padded, associated)

    def open(self, data: bytes, *, associated: bytes) -> tuple[bytes, bytes]:
        """Return the plaintext, which is never empty, and the key that opened it.

        Raises AuthError when no key fits, UnsupportedError for a version above 1, DecodeError for data too short to be
        encrypted or with invalid padding.
        """
        if not data:
            raise DecodeError("encrypted message is empty")
        version = data[0]
        if version > 1:
            raise UnsupportedError(f"encryption version {version} is unknown")
        is_padded = version == 0
        shortest = OVERHEAD + _BLOCK if is_padded else OVERHEAD
        if len(data) < shortest:
            raise DecodeError(f"encrypted message of {len(data)} bytes is too short")
        nonce = data[1 : 1 + NONCE_LENGTH]
        ciphertext = data[1 + NONCE_LENGTH :]
        for key in self._keys:
            try:
                plaintext = self._ciphers[key].decrypt(nonce, ciphertext, associated)
            except InvalidTag:
                continue
            if is_padded:
                plaintext = _unpadded(plaintext)
            if not plaintext:
                raise DecodeError("decrypted message is empty")
            return plaintext, key
        raise AuthError("no key decrypts the message")


def _unpadded(padded: bytes) -> bytes:
    pad = padded[-1]
    if not 1 <= pad <= _BLOCK or len(padded) % _BLOCK or padded[-pad:] != bytes([pad]) * pad:
        raise DecodeError("encrypted message of version 0 has invalid padding")
    return padded[:-pad]
