"""The API server's process: state directory, certificates, sockets and signal handling.

`python -m lab apiserver --state DIR [--listen [NETNS=]ADDRESS:PORT ...]` calls main(). When the server is ready it prints one
JSON line: url, ca, token (of the administrator), kubeconfig. DIR keeps port, CA and tokens, so that clients continue after a
restart. Only network namespaces need root.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import ipaddress
import json
import random
import secrets
import signal
import socket
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import uvloop

from lab.apiserver import http1
from lab.apiserver.admission import Dial
from lab.apiserver.api import Api, indexed, make_stored
from lab.apiserver.auth import Authorizer, Tokens
from lab.apiserver.controllers import Controllers
from lab.apiserver.handlers import Handlers
from lab.apiserver.resources import Registry
from lab.apiserver.router import Router
from lab.apiserver.services import API_SERVICE_ADDRESS
from lab.apiserver.store import Store
from lab.apiserver.streams import Streams
from lab.apiserver.watchers import Broadcaster
from lab.clients.kubeconfig import write_kubeconfig
from lab.cluster.pki import DNS_NAMES, CertificateAuthority
from lab.network.setns import inside

Json = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Listen:
    """An address to listen on, in this or a named network namespace."""

    address: str
    port: int
    netns: str = ""


@dataclass(slots=True)
class Served:
    """A running API server, embedded or real. `url` is for clients on this host."""

    url: str
    ca_file: Path
    token: str
    kubeconfig: Path
    stack: contextlib.AsyncExitStack = field(repr=False)

    async def aclose(self) -> None:
        """End watches, connections and the store."""
        await self.stack.aclose()


@dataclass(slots=True)
class Running(Served):
    """The lab's own server, and its parts."""

    api: Api
    hub: Broadcaster
    authority: CertificateAuthority
    http: http1.Server


Start = Callable[[Sequence[Listen], Path], Awaitable[Served]]


def parse_listen(text: str) -> Listen:
    """Parse ADDRESS:PORT or NETNS=ADDRESS:PORT.

    Raises:
        argparse.ArgumentTypeError: it is neither.
    """
    netns, _, rest = text.rpartition("=")
    address, _, port = rest.rpartition(":")
    address = address.strip("[]")
    try:
        ipaddress.ip_address(address)
        number = int(port)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not ADDRESS:PORT or NETNS=ADDRESS:PORT, e.g. 127.0.0.1:6443") from None
    return Listen(address, number, netns)


def bind(listen: Listen) -> socket.socket:
    """Return a listening socket, created in the named namespace if there is one."""
    family = socket.AF_INET6 if ":" in listen.address else socket.AF_INET
    with _inside(listen.netns):
        sock = socket.socket(family, socket.SOCK_STREAM)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.setblocking(False)
    sock.bind((listen.address, listen.port))
    sock.listen(512)
    return sock


def _inside(netns: str) -> contextlib.AbstractContextManager[None]:
    """Enter a named network namespace for a moment, if there is a name: a socket belongs to where it was made."""
    return inside(netns) if netns else contextlib.nullcontext()


def webhook_dialer(listen: Sequence[Listen]) -> Dial | None:
    """Return the function that makes sockets for calling webhooks, in the first namespace of `listen`: it has routes to Pods."""
    netns = next((entry.netns for entry in listen if entry.netns), "")
    if not netns:
        return None

    def dial(address: Any) -> socket.socket:
        family, kind, protocol, _, _ = address
        with _inside(netns):
            return socket.socket(family, kind, protocol)

    return dial


def read_or_create(path: Path, make: str) -> str:
    """Read a file of the state directory, first creating it with `make` as its content if it is missing."""
    if not path.exists():
        path.touch(mode=0o600)
        path.write_text(make, encoding="utf-8")
    return path.read_text(encoding="utf-8").strip()


def _bind_all(listen: Sequence[Listen], state: Path) -> tuple[list[socket.socket], str]:
    """Return the sockets, and the URL of the first; a port that the kernel chose is remembered."""
    state.mkdir(parents=True, exist_ok=True)
    port_file = state / "port"
    port = int(port_file.read_text()) if port_file.exists() else 0
    sockets = [bind(Listen(e.address, e.port or (0 if e.netns else port), e.netns)) for e in listen]
    address, port, *_ = sockets[0].getsockname()
    port_file.write_text(str(port))
    host = f"[{address}]" if ":" in address else "127.0.0.1" if address == "0.0.0.0" else address  # noqa: S104  # Compared, not bound.
    return sockets, f"https://{host}:{port}"


def _tls_context(authority: CertificateAuthority, listen: Sequence[Listen]) -> ssl.SSLContext:
    """Return a TLS context with the serving certificate; clients may present one of theirs."""
    addresses = {"127.0.0.1", "::1", API_SERVICE_ADDRESS, *(e.address for e in listen)}
    pair = authority.issue("server", "kube-apiserver", names=DNS_NAMES, addresses=addresses)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(authority.certificate_path))
    context.load_cert_chain(pair.certificate, pair.key)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.set_ecdh_curve("prime256v1")  # Some machines prefer P-384, with which a handshake costs four times as much.
    return context


async def start(listen: Sequence[Listen], state: Path) -> Running:
    """Start a server from its state directory; it runs in the current loop until Running.aclose().

    Raises:
        OSError: an address cannot be bound.
    """
    sockets, url = _bind_all(listen, state)
    authority = CertificateAuthority(state / "pki")
    context = _tls_context(authority, listen)
    rng = random.Random()  # noqa: S311  # Names, ports and uids of a lab.
    registry = Registry()
    store = Store(state, lambda storage, _key, rv, body: make_stored(registry, storage, indexed(body), rv, body=body))
    api = Api(store, registry, now=time.time, rng=rng)
    hub = Broadcaster(store)
    controllers = Controllers(api, hub)
    controllers.start()
    controllers.work()
    token = read_or_create(state / "token", secrets.token_hex(24))
    signing = bytes.fromhex(read_or_create(state / "pki" / "sa.secret", secrets.token_hex(32)))
    handlers = Handlers(api, Authorizer(store), Tokens(signing, store, token), webhook_dialer(listen))
    kubeconfig = write_kubeconfig(state, url, authority.certificate_path.read_bytes(), token)
    stack = contextlib.AsyncExitStack()
    stack.callback(store.close)
    group = await stack.enter_async_context(asyncio.TaskGroup())  # An error in the controllers ends the server, visibly.
    stack.callback(group.create_task(controllers.run(), name="apiserver-controllers").cancel)
    stack.push_async_callback(handlers.webhooks.close)
    http = http1.Server(Router(handlers, Streams(handlers, hub, rng)).handle)
    stack.push_async_callback(http.aclose)
    stack.callback(hub.end_all)
    for sock in sockets:
        await http.listen(sock, context)
    return Running(url, authority.certificate_path, token, kubeconfig, stack, api, hub, authority, http)


async def _serve(listen: Sequence[Listen], state: Path, begin: Start) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    gc.disable()  # Reading the journal makes thousands of objects and no garbage.
    running = await begin(listen, state)
    if isinstance(running, Running):
        loop.add_signal_handler(signal.SIGUSR1, running.http.break_streams)  # For the chaos run.
    gc.freeze()
    gc.enable()
    gc.set_threshold(20_000, 20, 50)  # A request makes no cycles, and stored objects need no repeated checks.
    ready = {"url": running.url, "ca": str(running.ca_file), "token": running.token, "kubeconfig": str(running.kubeconfig)}
    print(json.dumps(ready), flush=True)
    await stop.wait()
    await running.aclose()


def main(argv: Sequence[str], real: Start | None = None) -> int:
    """Run the server until SIGTERM; return the exit status. `real` starts the server for --real."""
    parser = argparse.ArgumentParser(prog="lab apiserver", description="A small, persistent Kubernetes API server.")
    where = "listen address, optionally in a named network namespace (repeatable); port 0 picks a free port and saves it in DIR"
    parser.add_argument("--listen", type=parse_listen, action="append", metavar="[NETNS=]ADDRESS:PORT", help=where)
    parser.add_argument("--state", type=Path, required=True, metavar="DIR", help="directory for objects, CA and tokens")
    if real:
        text = "run the etcd and kube-apiserver in $KUBEBUILDER_ASSETS instead"
        parser.add_argument("--real", dest="begin", action="store_const", const=real, help=text)
    parser.set_defaults(begin=start)
    options = parser.parse_args(argv)
    try:
        uvloop.run(_serve(options.listen or [Listen("127.0.0.1", 0)], options.state.absolute(), options.begin))
    except OSError as error:
        print(f"lab apiserver: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
