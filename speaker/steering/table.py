"""Keeps one nftables table in the kernel, with the `nft` program.

Its lease is renewed by a datagram, because every commit makes iptables-save and `nft list` start over, and so can starve kube-proxy.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from contextlib import suppress
from subprocess import PIPE
from typing import Final

from speaker.steering import ruleset
from speaker.steering.ruleset import Kind, Ruleset

ENVIRONMENT: Final = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C"}
TIMEOUT_S: Final = 60.0
ELEMENTS_AT_ONCE: Final = 5000


class NftError(OSError):
    """nft failed; the message is its own."""


class Table:
    """Methods raise OSError with a message for the user. `loaded` says whether this process has put rules there."""

    def __init__(self, kind: Kind) -> None:
        self.loaded = False
        self._absent = False
        self._kind = kind
        self._socket: socket.socket | None = None

    async def check(self, rules: Ruleset) -> None:
        """Let the kernel verify rules without committing them, and send a datagram as for the lease."""
        listing = await self.listing()
        await self._run("--check", "--file=-", script=ruleset.script(self._kind, listing, rules))
        self._absent = not listing
        if self._socket is None:
            self._socket = self._bind()
        self._send(b"")

    async def load(self, rules: Ruleset, *, partial: bool = False) -> None:
        """Replace the table's content; no rules remove the table. If `partial`, other chains and sets stay."""
        listing, self._absent = "" if self._absent else await self.listing(), False
        if script := ruleset.script(self._kind, listing, rules, partial=partial):
            await self._run("--file=-", script=script)
        self.loaded, self._absent = bool(rules.chains), not rules.chains
        if not self.renew() and not self.renew():  # The first may find a datagram from before.
            raise OSError(f"the table {self._kind} does not get the datagrams that renew it")

    def renew(self) -> bool:
        """Renew the lease. Return False if the table did not take the datagram, as after a firewall's `flush ruleset`."""
        return not self.loaded or not self._send(b"lease")

    async def listing(self) -> str:
        """Return the table without the elements of its named sets; nothing if it does not exist."""
        with suppress(NftError):
            return await self._run("--handle", f"list table {self._kind}")
        return ""

    async def elements(self, name: str) -> set[int]:
        """Return the numbers in a set; none if it does not exist."""
        found: set[int] = set()
        with suppress(NftError):
            listed = await self._run(f"list set {self._kind} {name}", terse=False)
            for count, one in enumerate(re.finditer(r"[{,]\s+(0x\w+|\d+) (?:timeout|expires)", listed)):
                found.add(int(one[1], 0))
                if count % ELEMENTS_AT_ONCE == 0:
                    await asyncio.sleep(0)
        return found

    def close(self) -> None:
        """Stop renewing the lease."""
        if self._socket is not None:
            self._socket.close()
        self._socket, self.loaded = None, False

    def _bind(self) -> socket.socket:
        made = socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            made.bind(("127.0.0.1", self._kind.port))
        except OSError as error:
            made.close()
            raise OSError(
                f"cannot use UDP port {self._kind.port} of 127.0.0.1, as with another speaker on this node: {error.strerror}"
            ) from error
        return made

    def _send(self, lease: bytes) -> bool:
        """Send a datagram to our own socket; return whether it, or an earlier one, has arrived there. An empty one renews nothing."""
        if self._socket is None:
            return False
        try:
            self._socket.sendto(lease, ("127.0.0.1", self._kind.port))
        except OSError as error:
            raise OSError(
                f"a firewall drops UDP to 127.0.0.1:{self._kind.port}, which renews the rules: {error.strerror}"
            ) from error
        arrived = False
        with suppress(BlockingIOError):
            for _ in range(8):
                arrived |= bool(self._socket.recv(8))
        return arrived

    async def _run(self, *arguments: str, script: str = "", terse: bool = True) -> str:
        options = ("--terse",) if terse else ()
        try:
            with os.fdopen(os.memfd_create("nft"), "w+") as file:  # With a pipe, nft would wait for a busy event loop.
                file.write(script)
                file.seek(0)
                nft = await asyncio.create_subprocess_exec(
                    "nft", *options, *arguments, stdin=file, stdout=PIPE, stderr=PIPE, env=ENVIRONMENT
                )
        except OSError as error:
            raise OSError(f"cannot run nft: {error.strerror}") from error
        try:
            output, errors = await asyncio.wait_for(nft.communicate(), TIMEOUT_S)
        except TimeoutError:
            raise OSError(f"nft did not finish within {TIMEOUT_S:g} s") from None
        finally:
            if nft.returncode is None:
                nft.kill()
        if nft.returncode:
            text = errors.decode(errors="replace").strip()
            found = re.search(r"Error: (.*)", text)
            raise NftError(f"nft: {found[1] if found else text[:200] or f'exit status {nft.returncode}'}")
        return output.decode(errors="replace")
