"""The nginx process of the ingress stand-in: starts it, checks each new configuration and reloads nginx.

Reloads are graceful. If nginx rejects a configuration, the previous one stays in effect.
"""

from __future__ import annotations

import asyncio
import hashlib
import signal
import subprocess
from pathlib import Path
from typing import Final

from lab.runtime.images import NGINX, nginx_configuration
from lab.waiting import until

STREAM_MODULE: Final = Path("/usr/lib/nginx/modules/ngx_stream_module.so")


class ConfigRejectedError(ValueError):
    """nginx rejected a configuration; the message comes from nginx."""


class Proxy:
    """nginx with a changing configuration. All its files are below one directory."""

    def __init__(self, here: Path) -> None:
        self._here = here
        self._written = ""
        self._process: asyncio.subprocess.Process | None = None
        self._started = asyncio.Event()
        for name in ("temporary", "certificates"):
            (here / name).mkdir(parents=True, exist_ok=True)

    def keep(self, pem: bytes) -> str:
        """Store a certificate with its key; return the path, which depends on the content."""
        path = self._here / "certificates" / f"{hashlib.sha256(pem).hexdigest()[:32]}.pem"
        if not path.exists():
            path.touch(mode=0o600)
            path.write_bytes(pem)
        return str(path)

    async def serve(self, http: str, stream: str) -> None:
        """Start nginx with a configuration, or reload it.

        Raises:
            ConfigRejectedError: nginx rejects the configuration.
        """
        module = f"load_module {STREAM_MODULE};" if stream and STREAM_MODULE.exists() else ""
        text = nginx_configuration(self._here, http, stream=stream, before=module)
        if text == self._written:
            return
        candidate = self._here / "candidate.conf"
        candidate.write_text(text, encoding="utf-8")
        await self._check(candidate)
        candidate.rename(self._here / "nginx.conf")
        if self._process is None:
            command = (NGINX, "-p", str(self._here), "-e", "stderr", "-c", str(self._here / "nginx.conf"))
            self._process = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.DEVNULL)
            self._started.set()
            await self._until_listening(self._process)
        else:
            self._process.send_signal(signal.SIGHUP)
        self._written = text

    async def _until_listening(self, process: asyncio.subprocess.Process) -> None:
        """Wait for nginx's start. Before that, `nginx -t` could take its ports, and it would miss the signal to reload."""
        pid_file = self._here / "nginx.pid"

        def has_started_or_ended() -> bool:
            has_written_pid = pid_file.exists() and pid_file.read_text(encoding="ascii").strip() == str(process.pid)
            return has_written_pid or process.returncode is not None

        await until(has_started_or_ended, "the start of nginx")

    async def _check(self, file: Path) -> None:
        command = (NGINX, "-t", "-q", "-p", str(self._here), "-e", "stderr", "-c", str(file))
        checking = await asyncio.create_subprocess_exec(*command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE)
        _, stderr = await checking.communicate()
        if checking.returncode:
            text = stderr.decode(errors="replace").strip()
            if '"stream"' in text and not STREAM_MODULE.exists():
                text = (
                    "nginx lacks the stream module for TCP and UDP; "
                    f"install it with: apt-get install libnginx-mod-stream ({text})"
                )
            raise ConfigRejectedError(text)

    async def ended(self) -> int:
        """Wait until nginx ends by itself; return its exit status."""
        await self._started.wait()
        assert self._process is not None
        return await self._process.wait()

    async def stop(self) -> None:
        """Stop listening, and wait for the open requests. nginx ends them after its worker_shutdown_timeout."""
        if self._process is not None and self._process.returncode is None:
            self._process.send_signal(signal.SIGQUIT)
            await self._process.wait()
