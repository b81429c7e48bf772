"""The command lines of etcd and kube-apiserver, and the wait until they serve.

Paths are relative to the directory in which the programs run. It holds `pki` (see issue_keys) and `tokens.csv`.
"""

from __future__ import annotations

import ssl
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import aiohttp

from lab.cluster.pki import DNS_NAMES, CertificateAuthority
from lab.network.topology import KUBERNETES_SERVICE, SERVICE_NETWORK, SERVICE_NETWORK6
from lab.waiting import WaitTimeoutError, until

ETCD_URL: Final = "http://127.0.0.1:2379"


def issue_keys(directory: Path, addresses: Iterable[str]) -> CertificateAuthority:
    """Make the API server's certificate for these addresses and its key for service accounts, unless they exist."""
    pki = CertificateAuthority(directory / "pki")
    pki.issue("server", "kube-apiserver", names=DNS_NAMES, addresses=("127.0.0.1", str(KUBERNETES_SERVICE), *addresses))
    pki.issue("sa", "service-accounts")
    return pki


def etcd_command(name: str, peers: Mapping[str, str], url: str = ETCD_URL) -> list[str]:
    """Return the command of one member, given the peer URLs of all.

    Writes are not synced: neither kill -9 nor a power cut in the lab reaches the page cache of the whole host.
    """
    return [
        "etcd", f"--name={name}", "--data-dir=etcd", f"--listen-client-urls={url}", f"--advertise-client-urls={url}",
        f"--listen-peer-urls={peers[name]}", f"--initial-advertise-peer-urls={peers[name]}",
        f"--initial-cluster={','.join(map('='.join, peers.items()))}", "--pre-vote", "--unsafe-no-fsync", "--log-level=warn",
    ]  # fmt: skip


def apiserver_command(address: str, port: int, etcd_url: str = ETCD_URL) -> list[str]:
    """Return the command of an API server with RBAC."""
    return [
        "kube-apiserver", f"--etcd-servers={etcd_url}", f"--bind-address={address}", f"--secure-port={port}",
        f"--advertise-address={address}", "--tls-cert-file=pki/server.crt", "--tls-private-key-file=pki/server.key",
        "--client-ca-file=pki/ca.crt", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
        "--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=pki/sa.crt",
        "--service-account-signing-key-file=pki/sa.key", f"--service-cluster-ip-range={SERVICE_NETWORK},{SERVICE_NETWORK6}",
        "--enable-aggregator-routing=true",  # Call webhooks at their endpoints: no proxy serves this process.
        "--allow-privileged=true", "--cert-dir=certs", "-v=1",
    ]  # fmt: skip


async def until_ready(url: str, ca: Path, token: str, programs: Sequence[subprocess.Popen[bytes]], logs: Path) -> None:
    """Wait for the API server's /readyz; raise OSError if that takes too long, or when one of the programs has ended."""
    context = ssl.create_default_context(cafile=ca)
    failure = OSError(f"etcd and kube-apiserver did not become ready; their logs are in {logs}")

    async def ready() -> bool:
        if any(program.poll() is not None for program in programs):
            raise failure
        async with session.get(f"{url}/readyz", ssl=context) as answer:
            return answer.status == 200

    async with aiohttp.ClientSession(
        headers={"Authorization": f"Bearer {token}"}, timeout=aiohttp.ClientTimeout(10)
    ) as session:
        try:
            await until(ready, retry=(aiohttp.ClientError, TimeoutError))
        except WaitTimeoutError:
            raise failure from None
