"""Creates, checks and parses the webhook certificates. Pure except for random keys.

controller/webhooks/certificates.py stores them in a Secret. Lifetimes match MetalLB's, so that either can take over the
other's Secret.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from datetime import datetime, timedelta
from enum import Enum
from typing import Final

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

CA_FILE: Final = "ca.crt"
CA_KEY_FILE: Final = "ca.key"
CERTIFICATE_FILE: Final = "tls.crt"
KEY_FILE: Final = "tls.key"
KEY_BITS: Final = 2048
CA_NAME: Final = x509.Name(
    [x509.NameAttribute(NameOID.COMMON_NAME, "cert"), x509.NameAttribute(NameOID.ORGANIZATION_NAME, "metallb")]
)
CA_LIFETIME: Final = timedelta(days=3650)
SERVER_LIFETIME: Final = timedelta(days=365)
RENEW_BEFORE: Final = timedelta(days=90)
"""How long before expiry a certificate is renewed."""
BACKDATED: Final = timedelta(days=1)
"""Allows for a clock that is ahead of the API server's, as by up to 14 h with a hardware clock in local time."""


class Renewal(Enum):
    """The part of a bundle to renew."""

    NOTHING = "nothing"
    SERVER = "server"
    BOTH = "both"


class CertificateBundle(msgspec.Struct, frozen=True):
    """A CA and the serving certificate that it signed, with their keys, all PEM.

    `ca` starts with the current CA; after a renewal the previous one follows, so that both are trusted for a while.
    """

    ca: bytes
    ca_key: bytes
    certificate: bytes
    key: bytes

    def __repr__(self) -> str:
        return "CertificateBundle(…)"

    def as_data(self) -> dict[str, str]:
        """Return the data of the Secret."""
        files = {CA_FILE: self.ca, CA_KEY_FILE: self.ca_key, CERTIFICATE_FILE: self.certificate, KEY_FILE: self.key}
        return {name: base64.b64encode(content).decode("ascii") for name, content in files.items()}


def from_data(data: Mapping[str, str]) -> CertificateBundle | None:
    """Return the bundle in the data of a Secret; None if any of the four parts is missing."""
    parts = []
    for name in (CA_FILE, CA_KEY_FILE, CERTIFICATE_FILE, KEY_FILE):
        try:
            content = base64.b64decode(data.get(name) or "", validate=True)
        except binascii.Error:
            return None
        if not content:
            return None
        parts.append(content)
    return CertificateBundle(*parts)


def renewal(bundle: CertificateBundle | None, host: str, now: datetime) -> Renewal:
    """Return the part to renew for this DNS name: one that expires soon, does not match, or cannot be parsed."""
    if bundle is None:
        return Renewal.BOTH
    try:
        ca_certificate = x509.load_pem_x509_certificates(bundle.ca)[0]
        ca_key = _key(bundle.ca_key)
    except ValueError, TypeError, UnsupportedAlgorithm:
        return Renewal.BOTH
    if not _is_fresh(ca_certificate, now) or ca_certificate.public_key() != ca_key.public_key():
        return Renewal.BOTH
    try:
        server = x509.load_pem_x509_certificates(bundle.certificate)[0]
        names = server.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        has_its_key = server.public_key() == _key(bundle.key).public_key()
        names_host = host in names.get_values_for_type(x509.DNSName)
        server.verify_directly_issued_by(ca_certificate)
    except ValueError, TypeError, UnsupportedAlgorithm, InvalidSignature, x509.ExtensionNotFound:
        return Renewal.SERVER
    if has_its_key and names_host and _is_fresh(server, now):
        return Renewal.NOTHING
    return Renewal.SERVER


def expiry(certificate: bytes) -> float:
    """Return when the first certificate in a PEM text expires, in Unix seconds.

    Raises:
        ValueError: there is none.
    """
    return x509.load_pem_x509_certificate(certificate).not_valid_after_utc.timestamp()


def _is_fresh(certificate: x509.Certificate, now: datetime) -> bool:
    return certificate.not_valid_before_utc <= now and now + RENEW_BEFORE < certificate.not_valid_after_utc


def _key(pem: bytes) -> rsa.RSAPrivateKey:
    key = serialization.load_pem_private_key(pem, password=None)
    if not isinstance(key, rsa.RSAPrivateKey):
        raise TypeError("an RSA key is needed")
    return key


def renewed(bundle: CertificateBundle | None, wanted: Renewal, host: str, now: datetime) -> CertificateBundle:
    """Return the bundle with the `wanted` part renewed. A replaced CA stays trusted alongside the new one."""
    if wanted is Renewal.NOTHING and bundle is not None:
        return bundle
    if wanted is Renewal.SERVER and bundle is not None:
        ca_key = _key(bundle.ca_key)
        ca_pem = bundle.ca
        ca_certificate = x509.load_pem_x509_certificates(bundle.ca)[0]
    else:
        ca_key = rsa.generate_private_key(public_exponent=65537, key_size=KEY_BITS)
        ca_certificate = _new_ca(ca_key, now)
        ca_pem = ca_certificate.public_bytes(serialization.Encoding.PEM) + _still_trusted(bundle, now)
    key = rsa.generate_private_key(public_exponent=65537, key_size=KEY_BITS)
    server = _new_server_certificate(key, ca_certificate, ca_key, host, now)
    return CertificateBundle(ca_pem, _pem(ca_key), server.public_bytes(serialization.Encoding.PEM), _pem(key))


def _still_trusted(bundle: CertificateBundle | None, now: datetime) -> bytes:
    """Return the previous CA certificate, if it is still valid."""
    if bundle is None:
        return b""
    try:
        before = x509.load_pem_x509_certificates(bundle.ca)[0]
    except ValueError:
        return b""
    return before.public_bytes(serialization.Encoding.PEM) if now < before.not_valid_after_utc else b""


def ca_certificate(bundle: CertificateBundle) -> bytes:
    """Return the current CA certificate (PEM)."""
    return x509.load_pem_x509_certificates(bundle.ca)[0].public_bytes(serialization.Encoding.PEM)


def combined_ca_bundle(bundle: CertificateBundle, serving: CertificateBundle) -> bytes:
    """Return the CAs (PEM) that clients need while either certificate may be served; those of `bundle` first."""
    before = ca_certificate(serving)
    return bundle.ca if before in bundle.ca else bundle.ca + before


def _pem(key: rsa.RSAPrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )


def _new_ca(key: rsa.RSAPrivateKey, now: datetime) -> x509.Certificate:
    usage = x509.KeyUsage(
        digital_signature=True, content_commitment=False, key_encipherment=True, data_encipherment=False, key_agreement=False,
        key_cert_sign=True, crl_sign=False, encipher_only=False, decipher_only=False,
    )  # fmt: skip
    return (
        x509.CertificateBuilder()
        .subject_name(CA_NAME)
        .issuer_name(CA_NAME)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + CA_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256(), rsa_padding=padding.PKCS1v15())
    )


def _new_server_certificate(
    key: rsa.RSAPrivateKey, ca_certificate: x509.Certificate, ca_key: rsa.RSAPrivateKey, host: str, now: datetime
) -> x509.Certificate:
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host[:64])]))  # RFC 5280 appendix A: 64 at most.
        .issuer_name(ca_certificate.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + SERVER_LIFETIME)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        .sign(ca_key, hashes.SHA256(), rsa_padding=padding.PKCS1v15())
    )
