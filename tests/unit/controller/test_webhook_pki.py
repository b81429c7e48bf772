from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any, ClassVar

import pytest
from cryptography import x509
from msgspec.structs import replace

from controller.webhooks.certificates import crd_ca_patch, host_name, webhooks_ca_patch
from controller.webhooks.pki import CertificateBundle, Renewal, ca_certificate, combined_ca_bundle, from_data, renewal, renewed

NOW = datetime(2026, 1, 1, tzinfo=UTC)
HOST = host_name("metallb-webhook-service", "metallb-system")


@pytest.fixture(scope="module")
def pair() -> CertificateBundle:
    return renewed(None, Renewal.BOTH, HOST, NOW)


def days(number: float) -> datetime:
    return NOW + timedelta(days=number)


def test_certificates_have_the_names_and_lifetimes_that_existing_clusters_have(pair: CertificateBundle) -> None:
    (issuer,) = x509.load_pem_x509_certificates(pair.ca)
    (server,) = x509.load_pem_x509_certificates(pair.certificate)
    assert issuer.subject.rfc4514_string() == "O=metallb,CN=cert"
    assert server.subject.rfc4514_string() == "CN=metallb-webhook-service.metallb-system.svc"
    names = server.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["metallb-webhook-service.metallb-system.svc"]
    assert issuer.not_valid_after_utc == days(3650)
    assert server.not_valid_after_utc == days(365)
    assert issuer.not_valid_before_utc == server.not_valid_before_utc == NOW - timedelta(days=1)
    assert issuer.public_key().key_size == 2048  # type: ignore[union-attr]  # It is an RSA key.


@pytest.mark.parametrize(
    ("at", "expected"),
    [
        (days(0), Renewal.NOTHING),
        (days(274.9), Renewal.NOTHING),
        (days(275.1), Renewal.SERVER),
        (days(3559.9), Renewal.SERVER),
        (days(3560.1), Renewal.BOTH),
        (days(-1.1), Renewal.BOTH),
    ],
)
def test_certificates_are_renewed_90_days_before_expiry(pair: CertificateBundle, at: datetime, expected: Renewal) -> None:
    assert renewal(pair, HOST, at) is expected


def test_missing_or_invalid_certificates_are_renewed(pair: CertificateBundle) -> None:
    other = renewed(None, Renewal.BOTH, HOST, NOW)
    assert renewal(None, HOST, NOW) is Renewal.BOTH
    assert renewal(pair, "other.svc", NOW) is Renewal.SERVER
    assert renewal(replace(pair, certificate=other.certificate, key=other.key), HOST, NOW) is Renewal.SERVER
    assert renewal(replace(pair, key=other.key), HOST, NOW) is Renewal.SERVER
    assert renewal(replace(pair, certificate=b"x"), HOST, NOW) is Renewal.SERVER
    assert renewal(replace(pair, ca_key=other.ca_key), HOST, NOW) is Renewal.BOTH
    assert renewal(replace(pair, ca=b"x"), HOST, NOW) is Renewal.BOTH


def test_server_renewal_keeps_the_ca(pair: CertificateBundle) -> None:
    after = renewed(pair, Renewal.SERVER, HOST, days(300))
    assert (after.ca, after.ca_key) == (pair.ca, pair.ca_key)
    assert after.certificate != pair.certificate
    assert renewal(after, HOST, days(300)) is Renewal.NOTHING
    assert renewed(pair, Renewal.NOTHING, HOST, NOW) is pair


def test_ca_renewal_keeps_only_the_previous_ca_trusted(pair: CertificateBundle) -> None:
    after = renewed(pair, Renewal.BOTH, HOST, days(3600))
    assert len(x509.load_pem_x509_certificates(after.ca)) == 2
    assert after.ca.endswith(pair.ca)
    assert renewal(after, HOST, days(3600)) is Renewal.NOTHING
    again = renewed(after, Renewal.BOTH, HOST, days(3601))
    assert len(x509.load_pem_x509_certificates(again.ca)) == 2
    late = renewed(pair, Renewal.BOTH, HOST, days(3651))
    assert len(x509.load_pem_x509_certificates(late.ca)) == 1
    assert len(x509.load_pem_x509_certificates(renewed(replace(pair, ca=b"x"), Renewal.BOTH, HOST, NOW).ca)) == 1


def test_bundle_has_both_cas_during_rotation(pair: CertificateBundle) -> None:
    stranger = renewed(None, Renewal.BOTH, HOST, NOW)
    assert combined_ca_bundle(stranger, pair) == stranger.ca + ca_certificate(pair)
    successor = renewed(pair, Renewal.BOTH, HOST, NOW)
    assert combined_ca_bundle(successor, pair) == successor.ca
    assert combined_ca_bundle(renewed(pair, Renewal.SERVER, HOST, NOW), pair) == pair.ca


def test_a_secret_has_all_four_parts_or_none(pair: CertificateBundle) -> None:
    data = pair.as_data()
    assert set(data) == {"ca.crt", "ca.key", "tls.crt", "tls.key"}
    assert from_data(data) == pair
    for name in data:
        assert from_data({key: value for key, value in data.items() if key != name}) is None
    assert from_data({**data, "tls.key": "not base64!"}) is None
    assert "PRIVATE" not in repr(pair)


class TestTrust:
    HOOKS: ClassVar[dict[str, Any]] = {
        "webhooks": [
            {"name": "a", "clientConfig": {"url": "u"}},
            {"name": "b", "clientConfig": {"caBundle": "WEFCWg=="}},
            {"name": "c", "clientConfig": {"caBundle": "%"}},
        ]
    }

    def test_outdated_ca_bundles_are_patched(self) -> None:
        assert webhooks_ca_patch(self.HOOKS, b"AB")["webhooks"] == [
            {"name": "a", "clientConfig": {"url": "u", "caBundle": "QUI="}},
            {"name": "b", "clientConfig": {"caBundle": "WEFCWg=="}},
            {"name": "c", "clientConfig": {"caBundle": "QUI="}},
        ]

    def test_current_ca_bundles_are_not_patched(self) -> None:
        assert webhooks_ca_patch({"webhooks": [{"clientConfig": {"caBundle": "WEFCWg=="}}]}, b"AB") == {}
        assert webhooks_ca_patch({}, b"AB") == {}

    def test_crd_without_a_conversion_webhook_is_not_patched(self) -> None:
        assert crd_ca_patch({"spec": {"conversion": {"strategy": "None"}}}, b"AB") == {}
        patch = crd_ca_patch({"spec": {"conversion": {"webhook": {"clientConfig": {}}}}}, b"AB")
        assert patch == {"spec": {"conversion": {"webhook": {"clientConfig": {"caBundle": "QUI="}}}}}
        assert crd_ca_patch({"spec": {"conversion": {"webhook": {"clientConfig": {"caBundle": "QUI="}}}}}, b"AB") == {}
