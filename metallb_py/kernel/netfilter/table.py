"""Keeps one nftables table in the kernel, with the `nft` program.

The rules work only while their lease (ruleset.py) is renewed. A datagram does that, and not a commit, because every commit
makes iptables-save and `nft list` start over, and so can starve kube-proxy.
"""

from __future__ import annotations

import asyncio
import errno
import os
import re
import signal
import socket
import struct
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final

from metallb_py.kernel.netfilter import program, ruleset, tee
from metallb_py.kernel.netfilter.program import ProgramError
from metallb_py.kernel.netfilter.ruleset import FAMILIES, Kind, Outline, Ruleset
from metallb_py.kernel.netlink.client import attribute, c_string, connect, exchange, nested

_NFT_MSG_GETSETELEM: Final = 0xA0D
# The attributes of that message, from linux/netfilter/nf_tables.h.
_TABLE: Final = 1
_SET: Final = 2
_ELEMENTS: Final = 3
_ELEMENT: Final = 1
_KEY: Final = 1
_VALUE: Final = 1


class Table:
    """One table. Methods raise OSError with a message for the user. `loaded` says whether this process has loaded rules."""

    def __init__(self, kind: Kind) -> None:
        self.loaded = False
        self._expected: Outline | None = None
        """What a listing should show, if that is known. Knowing it saves one run of nft during a failover."""
        self._kind = kind
        self._sets: Mapping[str, str] = {}
        self._lists_family = kind.family == "netdev"
        self._writing = asyncio.Lock()
        self._socket: socket.socket | None = None

    async def check(self, rules: Ruleset) -> None:
        """Let the kernel verify rules without committing them, and test that the lease's datagrams can be sent."""
        self._expected = await self._apply(rules, "--check")
        if self._socket is None:
            self._socket = self._bind()
        self._send(b"")

    async def load(self, rules: Ruleset) -> None:
        """Replace the table's content; no rules remove the table."""
        async with self._writing:
            if self._expected != Outline() and not rules.chains:  # Removing the table needs its handle.
                self._expected = None
            before = await self._apply(rules)
            self.loaded = bool(rules.chains)
            self._sets = rules.sets
            self._expected = ruleset.outline(before, rules)
            if rules.tee is not None:
                tee.fill(self._kind, rules.tee)
        if not self.renew() and not self.renew():  # The first call may fail on a datagram from before the load.
            raise OSError(f"the table {self._kind} does not get the datagrams that renew it")

    def renew(self) -> bool:
        """Renew the lease. Return False if the table did not take the datagram, as after a firewall's `flush ruleset`."""
        if not self.loaded:
            return True
        escaped_the_rule = self._send(b"lease")  # The rule that renews the lease drops the datagram.
        return not escaped_the_rule

    def send(self, payload: bytes) -> None:
        """Send a datagram to the rules `on_datagram`."""
        self._send(payload)

    async def listing(self) -> str:
        """Return the table without the elements of its named sets; nothing if it does not exist.

        `list table` is slow, because nft 1.0.6 fetches all elements even so. A netdev table is therefore cut out of
        `list ruleset`, unless that has crashed on another table.
        """
        if self._lists_family:
            with suppress(ProgramError):
                tables = await self._run("--handle", f"list ruleset {self._kind.family}")
                return "".join(re.findall(rf"^table {self._kind} {{.*?^}}", tables, re.MULTILINE | re.DOTALL))
        try:
            return await self._run("--handle", f"list table {self._kind}")
        except ProgramError as error:
            if os.strerror(errno.ENOENT) in str(error):
                return ""
            raise

    def contains(self, name: str, number: int) -> bool:
        """Return whether a set exists and has this number.

        Netlink answers at once, without a lock. The `nft` program would read the whole set into memory first.
        """
        elements = attribute(_VALUE, struct.pack("=I", number))
        for outer in (_KEY, _ELEMENT, _ELEMENTS):
            elements = nested(outer, elements)
        header = struct.pack("B3x", FAMILIES[self._kind.family])
        request = header + attribute(_TABLE, c_string(self._kind.name)) + attribute(_SET, c_string(name)) + elements
        with connect(tee.NETLINK_NETFILTER) as netlink, suppress(FileNotFoundError):
            next(exchange(netlink, _NFT_MSG_GETSETELEM, request))
            return True
        return False

    async def add(self, name: str, elements: Collection[object]) -> None:
        """Add elements to a set, unless it has no room for them."""
        try:
            await self._edit(elements, ("add", name))
        except ProgramError as error:
            if os.strerror(errno.ENFILE) not in str(error):  # ENFILE means that the set is full.
                raise

    async def discard(self, name: str, elements: Collection[object]) -> None:
        """Remove elements from a set."""
        await self._edit(elements, ("add", name), ("delete", name))  # Add first: deleting an expired one would fail.

    def close(self) -> None:
        """Stop renewing the lease."""
        if self._socket is not None:
            self._socket.close()
        self._socket = None
        self.loaded = False

    async def _apply(self, rules: Ruleset, *options: str) -> Outline:
        """Run the transaction, and once more with a new listing if nft rejects it. Return the outline from before."""

        async def attempt() -> Outline:
            before = self._expected
            self._expected = None
            if before is None:
                before = ruleset.parse(await self.listing())
            if script := ruleset.script(self._kind, before, rules):
                await self._run(*options, "--file=-", script=script)
            return before

        with suppress(ProgramError):
            return await attempt()
        return await attempt()

    async def _edit(self, elements: Collection[object], *steps: tuple[str, str]) -> None:
        names = [name for _, name in steps]
        async with self._writing:
            if elements and all(name in self._sets for name in names):
                declarations = {name: self._sets[name] for name in names}
                script = ruleset.edit(self._kind, declarations, elements, steps)
                await self._run("--file=-", script=script)

    def _bind(self) -> socket.socket:
        loopback = self._kind.loopback
        lease_socket = socket.socket(
            socket.AF_INET6 if ":" in loopback else socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
        )
        try:
            lease_socket.bind((loopback, self._kind.port))
        except OSError as error:
            lease_socket.close()
            raise OSError(
                f"cannot use UDP port {self._kind.port} of {loopback}, as with another speaker on this node: {error.strerror}"
            ) from error
        return lease_socket

    def _send(self, payload: bytes) -> bool:
        """Send a datagram to our own socket; return whether it, or an earlier one, has arrived there.

        An empty one renews nothing.
        """
        if self._socket is None:
            return False
        try:
            self._socket.sendto(payload, (self._kind.loopback, self._kind.port))
        except OSError as error:
            raise OSError(
                f"a firewall drops UDP to {self._kind.loopback}:{self._kind.port}, which renews the rules: {error.strerror}"
            ) from error
        arrived = False
        with suppress(BlockingIOError):
            for _ in range(8):
                arrived |= bool(self._socket.recv(8))
        return arrived

    async def _run(self, *arguments: str, script: str = "") -> str:
        try:
            return await program.run("nft", "--terse", *arguments, script=script)
        except ProgramError as error:
            if error.status == -signal.SIGSEGV:  # See listing().
                self._lists_family = False
            raise
