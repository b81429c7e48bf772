"""The keyring: key lengths, rotation, decryption, and keys never appearing in a repr."""

import pytest

from memberlist.errors import AuthError, ConfigError, DecodeError, UnsupportedError
from memberlist.keyring import OVERHEAD, Keyring, metallb_key, metallb_keyring

OLD, NEW = b"o" * 16, b"n" * 32
NONCE = bytes(12)


def sealed(key: bytes, text: bytes = b"hello") -> bytes:
    return Keyring(key).encrypt(text, nonce=NONCE, associated=b"aad")


@pytest.mark.parametrize(
    ("secret", "key"),
    [
        (b"AAECAwQFBgcICQoLDA0ODw", b"AAECAwQFBgcICQoLDA0ODw" + bytes.fromhex("e3b0c44298fc1c149afb")),
        (b"AAECAwQFBgcICQoLDA0ODw\n", b"AAECAwQFBgcICQoLDA0ODw\n" + bytes.fromhex("e3b0c44298fc1c149a")),
        (b"x" * 40, b"x" * 32),
        (b"", bytes.fromhex("e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855")),
    ],
)
def test_metallb_key_is_the_secret_plus_the_empty_hash(secret: bytes, key: bytes) -> None:
    assert metallb_key(secret) == key


@pytest.mark.parametrize("length", [0, 15, 17, 31, 33])
def test_a_key_of_another_length_is_refused(length: int) -> None:
    with pytest.raises(ConfigError, match=f"{length} bytes"):
        Keyring(bytes(length))


def test_key_rotation() -> None:
    keyring = Keyring(OLD)
    keyring.add(NEW)
    keyring.add(NEW)
    assert len(keyring) == 2
    assert keyring.encrypt(b"m", nonce=NONCE, associated=b"") == Keyring(OLD).encrypt(b"m", nonce=NONCE, associated=b"")
    assert keyring.open(sealed(NEW), associated=b"aad")[0] == b"hello"
    keyring.use(NEW)
    assert keyring.encrypt(b"m", nonce=NONCE, associated=b"") == Keyring(NEW).encrypt(b"m", nonce=NONCE, associated=b"")
    assert keyring.open(sealed(OLD), associated=b"aad")[0] == b"hello"
    keyring.remove(OLD)
    keyring.remove(OLD)
    with pytest.raises(AuthError):
        keyring.open(sealed(OLD), associated=b"aad")


def test_removing_the_primary_or_using_an_unknown_key_fails() -> None:
    keyring = Keyring(OLD, [NEW])
    with pytest.raises(ConfigError, match="in use"):
        keyring.remove(OLD)
    with pytest.raises(ConfigError, match="not in the keyring"):
        keyring.use(b"x" * 16)


def test_authenticated_data_must_match() -> None:
    assert len(sealed(OLD)) == len(b"hello") + OVERHEAD
    with pytest.raises(AuthError):
        Keyring(OLD).open(sealed(OLD), associated=b"other")


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"", DecodeError),
        (b"\x01" + bytes(27), DecodeError),
        (b"\x00" + bytes(43), DecodeError),
        (b"\x02" + bytes(60), UnsupportedError),
    ],
)
def test_malformed_ciphertext_is_rejected(data: bytes, error: type[Exception]) -> None:
    with pytest.raises(error):
        Keyring(OLD).open(data, associated=b"")


def test_empty_plaintext_is_rejected() -> None:
    with pytest.raises(DecodeError, match="empty"):
        Keyring(OLD).open(sealed(OLD, b""), associated=b"aad")
    with pytest.raises(DecodeError, match="empty"):
        Keyring(OLD).open(Keyring(OLD).encrypt_padded(b"", nonce=NONCE, associated=b""), associated=b"")


@pytest.mark.parametrize(
    "padded", [b"x" * 15 + b"\x00", b"x" * 15 + b"\x11", b"x" * 14 + b"\x01\x02", b"x" * 31 + b"\x20", b"x" * 16 + b"\x01"]
)
def test_invalid_padding_is_rejected(padded: bytes) -> None:
    data = b"\x00" + Keyring(OLD).encrypt(padded, nonce=NONCE, associated=b"")[1:]
    with pytest.raises(DecodeError, match="padding"):
        Keyring(OLD).open(data, associated=b"")


@pytest.mark.parametrize("length", range(1, 40))
def test_padding_round_trip_at_any_length(length: int) -> None:
    data = Keyring(OLD).encrypt_padded(bytes(length), nonce=NONCE, associated=b"l")
    assert Keyring(OLD).open(data, associated=b"l")[0] == bytes(length)


def test_repr_hides_keys() -> None:
    assert repr(Keyring(OLD, [NEW])) == "Keyring(2 keys)"


def test_both_metallb_key_derivations_decrypt_and_stay_hidden() -> None:
    ring = metallb_keyring(b"AAECAwQFBgcICQoLDA0ODw")
    since_0_16_2 = bytes.fromhex("5d2611d5a4dd2b40b277dfdb5ecf5b49819150d7d5c62f4eef960cb0c24db20c")
    assert ring.keys == (metallb_key(b"AAECAwQFBgcICQoLDA0ODw"), since_0_16_2)
    for key in ring.keys:
        sealed = ring.encrypt(b"words", nonce=bytes(12), associated=b"", key=key)
        assert Keyring(key).open(sealed, associated=b"") == ring.open(sealed, associated=b"") == (b"words", key)
    assert repr(ring) == "Keyring(2 keys)"
