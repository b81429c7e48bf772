"""Server TLS for the metrics port and the webhooks: the --tls-* flags and certificate reloading.

The flags use the names of Go's crypto/tls, as MetalLB manifests do, and are translated for OpenSSL. Options that Python's ssl
cannot apply are reported. The certificate is loaded from a directory, or generated in memory at its first use.
"""

from __future__ import annotations

import ssl
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Final

import msgspec

VERSIONS: Final[Mapping[str, ssl.TLSVersion]] = MappingProxyType(
    {
        "": ssl.TLSVersion.TLSv1_3,
        "VersionTLS12": ssl.TLSVersion.TLSv1_2,
        "VersionTLS13": ssl.TLSVersion.TLSv1_3,
    }
)

CIPHERS: Final[Mapping[str, str]] = MappingProxyType(
    {
        # The suites for TLS 1.2 that Go calls secure, as OpenSSL names them.
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
        "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    }
)
FIXED_CIPHERS: Final = frozenset({"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"})
"""The suites of TLS 1.3; Go and Python always offer them."""

CURVES: Final[Mapping[int, str]] = MappingProxyType(
    {  # IANA "TLS Supported Groups", as OpenSSL names them.
        23: "prime256v1",
        24: "secp384r1",
        25: "secp521r1",
        29: "X25519",
        4587: "SecP256r1MLKEM768",
        4588: "X25519MLKEM768",
        4589: "SecP384r1MLKEM1024",
    }
)

CHECK_INTERVAL_S: Final = 10.0


class TlsError(Exception):
    """An option or a certificate cannot be used. The message names it and the remedy."""


class TlsOptions(msgspec.Struct, frozen=True):
    """The meaning of the three --tls-* flags. `ciphers` is an OpenSSL cipher list; `curve` the only group to offer."""

    min_version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
    ciphers: str = ""
    curve: str = ""
    notes: tuple[str, ...] = ()
    """Options that cannot be set; the daemon logs them once."""


def parse_tls_options(min_version: str, cipher_suites: str, curve_preferences: str) -> TlsOptions:
    """Translate the values of --tls-min-version, --tls-cipher-suites and --tls-curve-preferences.

    Raises:
        TlsError: an unknown version, suite or curve; a curve named twice; suites together with TLS 1.3.
    """
    if min_version not in VERSIONS:
        raise TlsError(f"--tls-min-version: {min_version!r} is not one of VersionTLS12, VersionTLS13")
    version = VERSIONS[min_version]
    names = [name.strip() for name in cipher_suites.split(",") if name.strip()]
    if names and version is ssl.TLSVersion.TLSv1_3:
        raise TlsError(
            "--tls-cipher-suites has no effect with TLS 1.3, whose suites are fixed; set --tls-min-version=VersionTLS12"
        )
    for name in names:
        if name not in CIPHERS and name not in FIXED_CIPHERS:
            raise TlsError(
                f"--tls-cipher-suites: unknown suite {name!r}; supported: {', '.join([*CIPHERS, *sorted(FIXED_CIPHERS)])}"
            )
    curves = _curves(curve_preferences)
    notes = []
    if len(curves) > 1:
        chosen = ", ".join(str(number) for number in curves)
        notes.append(f"--tls-curve-preferences={chosen}: Python's ssl cannot set a list of curves; using OpenSSL's defaults")
    curve = CURVES[curves[0]] if len(curves) == 1 else ""
    if curve and not _can_offer(curve):
        notes.append(f"--tls-curve-preferences={curves[0]}: this OpenSSL does not support {curve}; using its defaults")
        curve = ""
    chosen_ciphers = ":".join(dict.fromkeys(CIPHERS[name] for name in names if name in CIPHERS))
    return TlsOptions(version, chosen_ciphers, curve, tuple(notes))


def _curves(text: str) -> list[int]:
    numbers: list[int] = []
    for entry in text.split(","):
        part = entry.strip()
        if not part:
            continue
        if not part.isdecimal() or not 0 < int(part) <= 65535:
            raise TlsError(f"--tls-curve-preferences: {part!r} is not a curve ID (1 to 65535)")
        number = int(part)
        if number in numbers:
            raise TlsError(f"--tls-curve-preferences: {number} is listed twice")
        if number not in CURVES:
            raise TlsError(f"--tls-curve-preferences: unknown curve {number}; supported: {', '.join(map(str, CURVES))}")
        numbers.append(number)
    return numbers


def _can_offer(curve: str) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).set_ecdh_curve(curve)
    except ValueError, ssl.SSLError:
        return False
    return True


class ServerCertificate:
    """The TLS context for new connections; it reloads tls.crt and tls.key when they are replaced.

    Raises:
        TlsError: at construction, when the files cannot be used. Later the last good pair stays, and `problem` says why.
    """

    def __init__(self, options: TlsOptions, folder: Path | None, *, clock: Callable[[], float]) -> None:
        self.problem = ""
        self._options = options
        self._folder = folder
        self._clock = clock
        self._check_at = clock() + CHECK_INTERVAL_S
        self._stamps = self._read_stamps()  # The modification time and the inode of each file.
        self._context = None if folder is None else self._build()

    @property
    def is_made(self) -> bool:
        """False until the first call of context() has made the self-signed certificate, which takes tens of milliseconds."""
        return self._context is not None

    def context(self) -> ssl.SSLContext:
        """Return the context for a connection accepted now."""
        if self._context is None:
            self._context = self._build()
        now = self._clock()
        if self._folder is not None and now >= self._check_at:
            self._check_at = now + CHECK_INTERVAL_S
            stamps = self._read_stamps()
            if stamps != self._stamps:
                try:
                    self._context = self._build()
                except TlsError as error:
                    self.problem = str(error)  # Perhaps half-written: keep the old stamps, so the next check tries again.
                else:
                    self._stamps = stamps
                    self.problem = ""
        return self._context

    def _read_stamps(self) -> tuple[tuple[int, int] | None, ...]:
        if self._folder is None:
            return ()
        stamps: list[tuple[int, int] | None] = []
        for name in ("tls.crt", "tls.key"):
            try:
                state = (self._folder / name).stat()
            except OSError:
                stamps.append(None)
            else:
                stamps.append((state.st_mtime_ns, state.st_ino))
        return tuple(stamps)

    def _build(self) -> ssl.SSLContext:
        context = server_context(self._options)
        if self._folder is None:
            from metallb_py.telemetry.self_signed import self_signed  # noqa: PLC0415 - A daemon that nobody scrapes saves its memory.

            load_from_memory(context, *self_signed())
            return context
        try:
            context.load_cert_chain(self._folder / "tls.crt", self._folder / "tls.key")
        except (OSError, ssl.SSLError) as error:
            raise TlsError(f"--metrics-cert-dir={self._folder}: tls.crt and tls.key cannot be used: {error}") from error
        return context


def server_context(options: TlsOptions) -> ssl.SSLContext:
    """Return a TLS context for a server, without a certificate yet."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = options.min_version
    context.set_alpn_protocols(["http/1.1"])
    if options.ciphers:
        context.set_ciphers(options.ciphers)
    if options.curve:
        context.set_ecdh_curve(options.curve)
    return context


def load_from_memory(context: ssl.SSLContext, certificate: bytes, key: bytes) -> None:
    """Use this certificate (PEM) for connections from now on.

    Python's ssl reads certificates only from paths, so this writes a file without a name, which exists in memory only.

    Raises:
        ssl.SSLError: certificate and key do not match, or are not PEM.
    """
    with tempfile.TemporaryFile(dir="/dev/shm") as file:
        file.write(certificate + key)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
