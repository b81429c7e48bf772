"""Runs etcd and kube-apiserver without the rest of a cluster: `python -m lab apiserver --state DIR [--listen ADDRESS:PORT]`.

When they are ready it prints one JSON line: url, ca, token (of the administrator), kubeconfig. DIR keeps port, CA, token and
objects, so that clients continue after a restart. Only network namespaces need root.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import fcntl
import ipaddress
import json
import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Final

from lab.apiserver import egress
from lab.clients.kubeconfig import write_kubeconfig
from lab.cluster import binaries, control_plane
from lab.cluster.relay import Listen, bind, relay
from lab.paths import LabError
from lab.runtime.processes import GO_ENV
from lab.supervision.lifecycle import PrerequisiteError
from lab.waiting import wait_for

ETCD_SOCKET: Final = "etcd.sock:0"
"""A Unix socket in the state directory, because etcd lets in whoever reaches it. etcd demands the colon and a number."""
STOP_TIMEOUT_S: Final = 10.0
_ALONE: Final = (
    "--advertise-address=127.0.0.1",
    "--endpoint-reconciler-type=none",
    "--disable-admission-plugins=ServiceAccount",  # No controller creates the accounts that it demands for Pods.
    "--shutdown-watch-termination-grace-period=1s",  # Otherwise open watches delay the exit by a minute.
)
_LOOPBACK_FOR: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - Looked up, not bound.


@dataclass(frozen=True, slots=True)
class Served:
    """An API server that was started, and how its administrator reaches it."""

    url: str
    ca_file: Path
    token: str
    kubeconfig: Path
    listen: Listen
    """Where kube-apiserver itself listens."""
    relayed: Sequence[socket.socket]
    """The sockets of the other addresses."""
    programs: Sequence[subprocess.Popen[bytes]]
    logs: Path

    async def until_ready(self) -> None:
        """Wait until it serves, or raise OSError. This asks through a relay, because it may listen in another namespace."""
        with bind(Listen("127.0.0.1", 0)) as probe:
            url = _url(Listen(*probe.getsockname()))
            async with relay(probe, lambda: self.listen):
                await control_plane.until_ready(url, self.ca_file, self.token, self.programs, self.logs)


@contextlib.asynccontextmanager
async def serving(listen: Sequence[Listen], state: Path) -> AsyncIterator[Served]:
    """Like running(), but wait until the server is ready, and relay the other addresses to it."""
    async with contextlib.AsyncExitStack() as stack:
        served = stack.enter_context(running(listen, state))
        await served.until_ready()
        for sock in served.relayed:
            await stack.enter_async_context(relay(sock, lambda: served.listen))
        yield served


@contextlib.contextmanager
def running(listen: Sequence[Listen], state: Path, *flags: str) -> Iterator[Served]:
    """Run both programs on a state directory, kube-apiserver with more `flags`. The URL is that of the first address.

    They run in the first namespace that `listen` names, where they can reach webhooks.

    Raises:
        OSError: an address cannot be bound.
        LabError: another server uses the directory.
        PrerequisiteError: the programs cannot be had.
    """
    programs_dir, logs = binaries.install(programs=binaries.API_SERVER), state / "logs"
    logs.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        lock = stack.enter_context((state / "lock").open("wb"))
        _take(lock, state)
        sockets = [stack.enter_context(_bind_first(listen[0], state)), *(stack.enter_context(bind(e)) for e in listen[1:])]
        bound = [replace(entry, port=sock.getsockname()[1]) for entry, sock in zip(listen, sockets, strict=True)]
        own = next((entry for entry in bound if entry.netns), bound[0])
        sockets.pop(bound.index(own)).close()  # kube-apiserver binds this address itself. The others are relayed.

        ca = control_plane.issue_keys(state, ("::1", *(entry.address for entry in listen))).certificate_path
        token, url = _admin_token(state), _url(_reachable(bound[0]))
        kubeconfig = write_kubeconfig(state, url, ca.read_bytes(), token)
        for stale in state.glob("etcd*.sock:0"):
            stale.unlink()
        etcd_url = f"unix://{ETCD_SOCKET}"
        egress_flags = stack.enter_context(egress.guarded(state))
        commands = (
            control_plane.etcd_command("default", {"default": "unix://etcd-peer.sock:0"}, etcd_url),
            [*control_plane.apiserver_command(own.address, own.port, etcd_url), *_ALONE, *egress_flags, *flags],
        )
        with own.entered():
            programs = [stack.enter_context(_program(programs_dir, command, state, lock)) for command in commands]
        yield Served(url, ca, token, kubeconfig, _reachable(own), sockets, programs, logs)


def _take(lock: IO[bytes], state: Path) -> None:
    """Lock the state directory. The programs inherit the lock, so this waits for those of a server that was just killed."""

    def locked() -> bool:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True

    wait_for(locked, f"another API server to leave {state}", timeout_s=STOP_TIMEOUT_S, retry=BlockingIOError)


def _bind_first(listen: Listen, state: Path) -> socket.socket:
    """Bind the address in the kubeconfig. Port 0 means the port of the last run, if there was one."""
    file = state / "port"
    sock = bind(replace(listen, port=listen.port or (int(file.read_text()) if file.exists() else 0)))
    file.write_text(str(sock.getsockname()[1]))
    return sock


def _admin_token(state: Path) -> str:
    file, users = state / "token", state / "tokens.csv"
    for secret in (file, users):
        secret.touch(mode=0o600)
    token = file.read_text().strip() or secrets.token_hex(24)
    file.write_text(token)
    users.write_text(f"{token},admin,admin,system:masters\n")
    return token


def _reachable(listen: Listen) -> Listen:
    return replace(listen, address=_LOOPBACK_FOR.get(listen.address, listen.address))


def _url(listen: Listen) -> str:
    return f"https://[{listen.address}]:{listen.port}" if ":" in listen.address else f"https://{listen.address}:{listen.port}"


@contextlib.contextmanager
def _program(directory: Path, command: Sequence[str], state: Path, lock: IO[bytes]) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program that dies with this process, even after SIGKILL, and that does not get the terminal's Ctrl-C.

    Linux's autogroups share the CPU among sessions. In the caller's session, busy tests could starve it until requests time
    out.
    """
    name, *arguments = command
    with (state / "logs" / f"{name}.log").open("ab") as log:
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig=KILL", directory / name, *arguments],
            env={**GO_ENV, **os.environ},
            cwd=state,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            pass_fds=[lock.fileno()],
            start_new_session=True,
            umask=0o077,
        )
    try:
        yield process
    finally:
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(STOP_TIMEOUT_S)
        process.kill()
        process.wait()


async def _serve(listen: Sequence[Listen], state: Path) -> None:
    async with serving(listen, state) as served:
        ready = {"url": served.url, "ca": str(served.ca_file), "token": served.token, "kubeconfig": str(served.kubeconfig)}
        print(json.dumps(ready), flush=True)
        while all(program.poll() is None for program in served.programs):  # noqa: ASYNC110 - Popen has no event.
            await asyncio.sleep(0.5)
        raise OSError(f"etcd or kube-apiserver has ended; their logs are in {state / 'logs'}")


def _parse_listen(text: str) -> Listen:
    netns, _, rest = text.rpartition("=")
    address, _, port = rest.rpartition(":")
    with contextlib.suppress(ValueError):
        if 0 <= int(port) <= 65535:
            return Listen(str(ipaddress.ip_address(address.strip("[]"))), int(port), netns)
    raise argparse.ArgumentTypeError(f"{text!r} is not ADDRESS:PORT or NETNS=ADDRESS:PORT, e.g. 127.0.0.1:6443")


def main(argv: Sequence[str]) -> int:
    """Run the server until SIGTERM; return the exit status."""
    parser = argparse.ArgumentParser(prog="lab apiserver", description="Run etcd and kube-apiserver without a cluster.")
    where = "listen address, optionally in a named network namespace (repeatable); port 0 picks a free port and saves it in DIR"
    parser.add_argument("--listen", type=_parse_listen, action="append", metavar="[NETNS=]ADDRESS:PORT", help=where)
    parser.add_argument("--state", type=Path, required=True, metavar="DIR", help="directory for objects, CA and tokens")
    parser.add_argument("--real", action="store_true", help="has no effect: the server is always the real one")
    options = parser.parse_args(argv)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        asyncio.run(_serve(options.listen or [Listen("127.0.0.1", 0)], options.state.absolute()))
    except KeyboardInterrupt:
        pass
    except (OSError, LabError, PrerequisiteError) as error:
        print(f"lab apiserver: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
