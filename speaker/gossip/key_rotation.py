"""Adds a changed memberlist key to the running speaker, so that speakers that start with it can join.

Earlier keys stay valid until this speaker restarts: the keyring talks to each member with the key that the member uses. The
kubelet takes a minute or more to update the mounted file, so the Secret is also followed through the speaker's watch.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from memberlist.keyring import Keyring, metallb_keyring
from metallb_py.telemetry.log_protocol import Logger

CHECK_S: Final = 5.0
KEYS_MAX: Final = 32
"""The size limit of the keyring.

Each value of the Secret adds two keys, and a member that misses a ping is sent one copy per key.
"""
REMEDY: Final = "restart the speakers to revoke earlier keys"


class KeyRotation:
    """Watches the memberlist key's file and Secret, and adds each new key to the keyring.

    `secrets` returns the base64 value of `secretkey` for each Secret in the speaker's namespace.
    """

    def __init__(self, keyring: Keyring, file: Path, secrets: Callable[[], Mapping[str, str]], log: Logger) -> None:
        self._keyring = keyring
        self._file = file
        self._secrets = secrets
        self._log = log
        self._secret_names: list[str] = []
        self._full = False

    async def run(self) -> None:
        """Check periodically for a new memberlist key, until cancelled."""
        while True:
            self.check()
            await asyncio.sleep(CHECK_S)

    def check(self) -> None:
        """Add the keys of the mounted file and of its Secret. No flag names that Secret, so it is recognized by its value."""
        values = {name: base64.b64decode(value) for name, value in self._secrets().items() if value}
        with contextlib.suppress(OSError):  # The keys in use stay.
            mounted = self._file.read_bytes()
            self._add(mounted)
            if not self._secret_names:
                self._secret_names = [name for name, value in values.items() if value == mounted]
        for name in self._secret_names:
            self._add(values.get(name, b""))

    def _add(self, secret: bytes) -> None:
        keys = metallb_keyring(secret).keys
        already_known = set(keys) <= set(self._keyring.keys)
        if not secret.strip() or self._full or already_known:
            return
        if len(self._keyring) >= KEYS_MAX:
            self._full = True
            self._log.warning("memberlist_key_not_added", problem="the key has changed too often", remedy=REMEDY)
            return
        for key in keys:
            self._keyring.add(key)
        self._keyring.use(keys[0])
        self._log.info("memberlist_key_added", remedy=REMEDY)
