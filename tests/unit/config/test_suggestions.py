"""A "did you mean" hint names the same thing in its right spelling, and never another setting."""

import pytest

from config.suggestions import did_you_mean

KNOWN = [
    *("aggregationLength", "aggregationLengthV6", "autoAssign", "bfdProfile", "holdTime", "nodeSelectors", "passwordSecret"),
    *("peerASN", "peerAddress", "peerPort", "sourceAddress", "bgp", "extraContainers", "frr", "logLevel", "tolerations"),
]


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("aggregationLengthV4", "aggregationLength"),
        ("autoassign", "autoAssign"),
        ("bfd", "bfdProfile"),
        ("holdTimer", "holdTime"),
        ("log-levle", "logLevel"),
        ("passwordSecretRef", "passwordSecret"),
        ("peerANS", "peerASN"),
        ("toleration", "tolerations"),
    ],
)
def test_a_misspelt_name_gets_a_hint(written: str, meant: str) -> None:
    assert did_you_mean(written, KNOWN) == f"did you mean {meant}?"


@pytest.mark.parametrize(
    "written", ["bgpDebounceTimeout", "frrMetrics", "initContainers", "namespaceSelectors", "peerGroup", "peerIP", "sourcePort"]
)
def test_the_name_of_another_thing_gets_none(written: str) -> None:
    assert did_you_mean(written, KNOWN) == ""
