"""Replies to ping for the IPs that this node owns, in pools with the annotation lb.metallb-py.io/ping.

A kernel filter drops all other frames, and without the annotation there is neither a socket nor a poll. packets/echo.py builds
the replies; ping_policy.py limits their rate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from config.model import Config
from metallb_py.kernel.packets import echo
from metallb_py.kernel.packets.sockets import Key, Listeners, OpenSocket, Protocol
from metallb_py.telemetry.log_protocol import Logger
from speaker.layer2.responder.ping_policy import Owned, TokenBucket, targets

SYNC_INTERVAL_S: Final = 1.0
"""How soon a node replies for an IP that it has taken over. It stops immediately when it loses the IP."""
PROTOCOLS: Final = {4: Protocol.ECHO, 6: Protocol.ECHO6}


class PingResponder:
    """Owns a socket for each interface and family with pingable IPs. `owned` and `config` return the current state.

    Set `config_changed` after a change of the configuration.
    """

    def __init__(self, owned: Callable[[], Owned], config: Callable[[], Config], log: Logger, open_socket: OpenSocket) -> None:
        self.config_changed = asyncio.Event()
        self._owned = owned
        self._config = config
        self._log = log
        self._bucket = TokenBucket()
        self._sockets = Listeners(self._read, open_socket)
        self._failed: dict[Key, str] = {}

    async def run(self) -> None:
        """Answer pings, and keep the sockets in step with the owned IPs, until cancelled."""
        try:
            while True:
                self.config_changed.clear()
                self._sync_sockets()
                if any(pool.ping for pool in self._config().pools.values()):
                    await asyncio.sleep(SYNC_INTERVAL_S)
                else:
                    await self.config_changed.wait()
        finally:
            self._sockets.close()

    def _sync_sockets(self) -> None:
        wanted = {(name, PROTOCOLS[version]): ips for (name, version), ips in targets(self._owned(), self._config()).items()}
        self._sockets.close(self._sockets.keys() - wanted.keys())
        for key, addresses in wanted.items():
            try:
                self._sockets.listen(key, addresses)
            except OSError as error:
                if self._failed.get(key) != str(error):
                    self._log.warning("ping_not_answered", interface=key[0], error=str(error))
                self._failed[key] = str(error)
                self._sockets.close([key])
            else:
                self._failed.pop(key, None)

    def _read(self, key: Key) -> None:
        now = asyncio.get_running_loop().time()
        try:
            for frame in self._sockets[key].frames():
                reply = echo.reply(frame)  # The pinged IP, and the frame that answers.
                if reply is not None and key[0] in self._owned().get(reply[0], ()) and self._bucket.take(now):
                    self._sockets[key].send(reply[1])
        except OSError:  # The interface went down; the next sync reopens the socket.
            self._sockets.close([key])
