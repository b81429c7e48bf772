"""What a speaker reads in the messages of others, which may run another release or another program."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.decide.health import Check, Fault
from speaker.gossip.messages import (
    Findings,
    HostState,
    SamplesAnswer,
    SamplesQuery,
    ShutdownNotice,
    SpeakerInfo,
    StickyMessage,
    Vote,
)
from speaker.gossip_decoder import INFO_LENGTH_MAX, decode
from speaker.health.reports.messages import LinkQuery, ProbeFailed


def tagged(kind, fields):
    return f'{{"kind":"lb.metallb-py.io/{kind}",{fields}}}'.encode()


@pytest.mark.parametrize(
    ("payload", "message"),
    [
        (tagged("v1", '"node":"a","macs":[],"of_a_later_release":1'), SpeakerInfo("a", ())),
        (tagged("holders/v1", '"holders":{"a":{"192.0.2.1":2}}'), StickyMessage({"a": {"192.0.2.1": 2}})),
        (tagged("host-findings/v1", '"checker":"a","hosts":{"b":"silent"}'), Findings("a", {"b": HostState.SILENT})),
        (tagged("shutdown/v1", '"node":"a"'), ShutdownNotice("a")),
        (tagged("host-vote/v1", '"voter":"a","node":"b","host":"alive"'), Vote("a", "b", HostState.ALIVE)),
        (tagged("workloads-query/v2", '"node":"a","services":["default/web"]'), SamplesQuery("a", ["default/web"])),
        (tagged("workloads/v2", '"samples":{}'), SamplesAnswer({})),
        (b'["a",{"type":"link-query/v1","window_s":5,"loses_pings":false}]', ("a", LinkQuery(5, loses_pings=False))),
        (
            b'["a",{"type":"probe-failed/v1","fault":["NotForwarding","","",false],"until_passed":true}]',
            ("a", ProbeFailed(Fault(Check.NOT_FORWARDING))),
        ),
    ],
)
def test_each_kind_of_message_of_the_previous_release_is_read(payload, message):
    assert decode(payload) == message


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\xff",
        b"serf's own bytes",
        b'{"voter": "\xff"}',
        b'{"node":"a"}',
        b'["a",{"type":"of-a-later-release/v1"}]',
        tagged("v2", '"node":"a","macs":[]'),
        tagged("v1", '"node":7,"macs":[]'),
        tagged("workloads/v2", '"node":"a"'),
        tagged("connections-query/v1", '"node":"a","addresses":["192.0.2.1"]'),  # A speaker of 0.15.0 sends these two.
        tagged("connections/v1", '"node":"a","connections":{},"buckets":{}'),
        pytest.param(tagged("v1", f'"node":"a","macs":[],"lost":["{"b" * INFO_LENGTH_MAX}"]'), id="too long"),
    ],
)
def test_a_foreign_or_malformed_message_is_ignored(payload):
    assert decode(payload) is None


@given(st.binary(max_size=300))
def test_arbitrary_bytes_are_ignored(payload):
    assert decode(payload) is None
