"""Keys and certificates of the API server: its own CA, its serving certificate, and others on demand (made by trustme).

The files are in the state directory and are made once, so that kubeconfigs stay valid over restarts. trustme is loaded only
when a certificate must be made, for a fast start.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

DNS_NAMES = ("localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local")


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its key, PEM files."""

    certificate: Path
    key: Path

    def write(self, certificate: bytes, key: bytes) -> None:
        """Write the files; only their owner may read the key."""
        self.key.touch(mode=0o600)
        self.key.write_bytes(key)
        self.certificate.write_bytes(certificate)


class CertificateAuthority:
    """The CA in a directory; created if it does not exist."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._pair = KeyPair(directory / "ca.crt", directory / "ca.key")
        self.certificate_path = self._pair.certificate
        if not (self._pair.certificate.exists() and self._pair.key.exists()):
            import trustme  # noqa: PLC0415 - see above

            made = trustme.CA(organization_unit_name="lab-apiserver-ca")
            self._pair.write(made.cert_pem.bytes(), made.private_key_pem.bytes())

    def issue(self, stem: str, common_name: str, *, names: Iterable[str] = (), addresses: Iterable[str] = ()) -> KeyPair:
        """Return a certificate signed by this CA; the existing one if it has the same names and addresses."""
        here = self._directory
        pair, holders = KeyPair(here / f"{stem}.crt", here / f"{stem}.key"), here / f"{stem}.names"
        identities = [*names, *sorted(set(addresses))] or [f"{stem}@lab.invalid"]  # cryptography 51 rejects an empty list.
        wanted = "\n".join(identities)
        if not (pair.certificate.exists() and holders.exists() and holders.read_text(encoding="utf-8") == wanted):
            import trustme  # noqa: PLC0415 - see above

            authority = trustme.CA.from_pem(self._pair.certificate.read_bytes(), self._pair.key.read_bytes())
            made = authority.issue_cert(*identities, common_name=common_name, organization_unit_name="lab")
            pair.write(made.cert_chain_pems[0].bytes(), made.private_key_pem.bytes())
            holders.write_text(wanted, encoding="utf-8")
        return pair
