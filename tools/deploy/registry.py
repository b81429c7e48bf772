"""Pushes the image to a registry, with Podman or Docker, which have the user's login."""

from __future__ import annotations

import http.client
import re
import ssl
import urllib.error
import urllib.request
from dataclasses import dataclass
from typing import Final

from lbctl.output.shell import pasteable
from tools.deploy import engine, shell
from tools.deploy.image import Image
from tools.deploy.shell import DeployError

CONNECT_TIMEOUT_S: Final = 10.0
REGISTRY: Final = re.compile(
    r"(?P<host>(localhost|[a-z0-9-]+(\.[a-z0-9-]+)+)(:\d{1,5})?|[a-z0-9-]+:\d{1,5})(/[a-z0-9][\w.-]*)*"
)
"""A host and an optional path. The host needs a dot or a port, or engines would take it for an account on Docker Hub."""


@dataclass(frozen=True, slots=True)
class Registry:
    """A registry that answers, and the engine that pushes to it."""

    host: str
    repository: str
    engine: str

    @property
    def pull_remedy(self) -> str:
        """What to do if a node cannot get the image."""
        return (
            f"The nodes must reach {self.host} and trust its certificate. If it needs a login, set the value imagePullSecrets. "
            "NODES=… needs no registry."
        )

    def deliver(self, image: Image) -> None:
        """Push the image. With several architectures, the tag names a manifest list."""
        name = f"{self.repository}:{image.tag}"
        if len(image.archives) == 1:
            (architecture,) = image.archives
            self._push(image, architecture, name)
            return
        parts = [f"{name}-{architecture}" for architecture in image.archives]
        for architecture, part in zip(image.archives, parts, strict=True):
            self._push(image, architecture, part)
        shell.attempt([self.engine, "manifest", "rm", name])  # An earlier run may have left it.
        self._run("manifest", "create", name, *parts)
        destination = [f"docker://{name}"] if self.engine == "podman" else []
        self._run("manifest", "push", name, *destination)

    def _push(self, image: Image, architecture: str, name: str) -> None:
        archive = image.archive(architecture, name)
        shell.run([self.engine, "load", "-i", archive], f"{self.engine} cannot load the image", "Check the free disk space.")
        self._run("push", name)

    def _run(self, *arguments: str) -> None:
        shell.run(
            [self.engine, *arguments],
            f"cannot push to {self.repository}",
            f"Log in with {pasteable('{} login {}', self.engine, self.host)}. If the registry has no trusted certificate, "
            f"list it as insecure in the configuration of {self.engine}, and on the nodes.",
            timeout_s=shell.TRANSFER_TIMEOUT_S,
        )


def prepare(text: str, wanted_engine: str) -> Registry:
    """Return the registry that REGISTRY names, once it has answered."""
    prefix = text.lower().rstrip("/")  # Registries reject upper case, which the name of an account may have.
    parts = REGISTRY.fullmatch(prefix)
    if not parts:
        raise DeployError(
            f"REGISTRY={text} is not the name of a registry",
            "Write it without https:// or a tag, as in registry.example.org:5000 or docker.io/ACCOUNT.",
        )
    _require_answer(parts["host"])
    program = engine.find(wanted_engine, "to push the image", "NODES=… needs no engine.")
    return Registry(parts["host"], f"{prefix}/metallb-py", program)


def _require_answer(host: str) -> None:
    """Raise DeployError unless the registry answers at all. Logins, private CAs and plain HTTP are left to the engine."""
    is_loopback = host.partition(":")[0] in {"localhost", "127.0.0.1"}
    proxies: dict[str, str] | None = {} if is_loopback else None  # As the engines do.
    opener = urllib.request.build_opener(urllib.request.ProxyHandler(proxies))
    reasons: list[str] = []
    for scheme in ("https", "http"):
        url = f"{scheme}://{host}/v2/"
        shell.detail(f"Asking {url}")
        try:
            opener.open(url, timeout=CONNECT_TIMEOUT_S).close()
        except urllib.error.HTTPError as answer:
            answer.close()
            if answer.code < http.HTTPStatus.INTERNAL_SERVER_ERROR:
                return
            reasons.append(str(answer))
        except urllib.error.URLError as error:
            if isinstance(error.reason, ssl.SSLError):
                return
            reasons.append(str(error.reason))
        except (OSError, http.client.HTTPException) as error:
            reasons.append(str(error))
        else:
            return
    raise DeployError(
        f"the registry {host} is unreachable: {reasons[0]}",
        'Correct REGISTRY, or start the registry. Without one, NODES="HOST1 HOST2 …" copies the image by SSH.',
    )
