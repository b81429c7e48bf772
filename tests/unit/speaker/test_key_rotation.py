"""Which changed memberlist keys a running speaker accepts."""

from base64 import b64encode
from pathlib import Path

from memberlist.keyring import metallb_key, metallb_keyring
from speaker.gossip.key_rotation import KEYS_MAX, KeyRotation
from tests.support.wires import Lines


def test_a_recreated_secret_is_followed_before_the_file_changes_and_other_secrets_are_not(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(b"old")
    keyring, secrets = metallb_keyring(b"old"), {"memberlist": b"old", "unrelated": b"other"}
    rotation = KeyRotation(keyring, tmp_path / "key", lambda: {k: b64encode(v).decode() for k, v in secrets.items()}, Lines())
    rotation.check()
    del secrets["memberlist"]
    rotation.check()
    secrets["memberlist"] = b"new"
    rotation.check()
    rotation.check()
    assert set(keyring.keys) == {*metallb_keyring(b"old").keys, *metallb_keyring(b"new").keys}
    assert keyring.keys[0] == metallb_key(b"new")


def test_the_file_is_followed_without_access_to_secrets_up_to_a_limit(tmp_path: Path) -> None:
    keyring, log = metallb_keyring(b"old"), Lines()
    rotation = KeyRotation(keyring, tmp_path / "key", dict, log)
    rotation.check()  # The file is missing.
    for length in range(20):  # Then empty.
        (tmp_path / "key").write_bytes(b"k" * length)
        rotation.check()
    assert len(keyring) == KEYS_MAX
    assert log.events() == [*["memberlist_key_added"] * 15, "memberlist_key_not_added"]
