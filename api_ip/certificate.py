"""Reads three fields of an X.509 certificate (RFC 5280). Pure.

The ssl module decodes only certificates that it has verified, and cryptography does not fit into 30 MiB. DER has a single
encoding for each field, so the fields are found by their tags and lengths.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from api_ip.heartbeat import UNKNOWN_CLUSTER, Flaw
from config.model import IPAddress

_TIME: Final = (
    rb"(?:\x17\x0d|\x18\x0f)"  # The tag and length of a UTCTime, which lacks the century, or of a GeneralizedTime.
    rb"(\d{12}|\d{14})Z"
)
_VALIDITY: Final = _TIME + _TIME
"""notBefore and notAfter, the only two times that follow each other."""
_AUTHORITY_KEY: Final = (
    rb"(?s)"  # A dot matches any octet.
    rb"\x06\x03\x55\x1d\x23"  # The OID 2.5.29.35, authorityKeyIdentifier.
    rb"\x04\x81?."  # An octet string and its length, which begins with 0x81 if it is above 127.
    rb"\x30\x81?."  # A sequence and its length.
    rb"\x80."  # The keyIdentifier and its length.
    rb"(...)"  # Its first three octets, which is what a heartbeat has room for.
)
_IP_ADDRESS_TAG: Final = 0x87
"""Marks a subject alternative name as an iPAddress."""


class Certificate(msgspec.Struct, frozen=True):
    """What api-ip needs to know. The defaults are those of a certificate without a flaw. Times are YYYYMMDDhhmmss in UTC."""

    names_ip: bool = True
    cluster: bytes = UNKNOWN_CLUSTER
    not_before: str = "00000101000000"
    not_after: str = "99991231235959"

    def flaw(self, now: str) -> Flaw:
        """Return why a client would reject it."""
        if not self.not_before <= now <= self.not_after:
            return Flaw.CERTIFICATE_EXPIRED
        return Flaw.NONE if self.names_ip else Flaw.CERTIFICATE_LACKS_IP

    def validity(self) -> str:
        """Return its dates for a message."""
        return f"valid from {_readable(self.not_before)} to {_readable(self.not_after)} UTC"


def read(der: bytes, ip: IPAddress) -> Certificate:
    """Return the fields that are there. Never raises."""
    alternative_name = bytes([_IP_ADDRESS_TAG, len(ip.packed)]) + ip.packed
    names_ip = alternative_name in der
    authority_key = re.search(_AUTHORITY_KEY, der)
    cluster = authority_key[1] if authority_key else UNKNOWN_CLUSTER
    validity = re.search(_VALIDITY, der)
    times = validity.groups() if validity else ()  # Without them, the defaults apply.
    return Certificate(names_ip, cluster, *map(_with_century, times))


def _with_century(digits: bytes) -> str:
    """Return a time as YYYYMMDDhhmmss. A year of two digits lies between 1950 and 2049 (RFC 5280 section 4.1.2.5.1)."""
    if len(digits) == 14:
        return digits.decode()
    century = "19" if digits >= b"50" else "20"
    return century + digits.decode()


def _readable(time: str) -> str:
    """Turn YYYYMMDDhhmmss into YYYY-MM-DD hh:mm."""
    return f"{time[:4]}-{time[4:6]}-{time[6:8]} {time[8:10]}:{time[10:12]}"
