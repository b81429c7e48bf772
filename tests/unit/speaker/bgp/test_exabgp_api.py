"""Output of ExaBGP 5.0.15 recorded with BIRD and FRR, and malformed output."""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from speaker.bgp.exabgp import api
from speaker.bgp.model import Family, NeighborKey
from tests.support.speaker.bgp.exabgp_lines import ABOUT, AGREED, HEAD, event_line
from tests.support.speaker.bgp.neighbors import ANY_SOURCE, ROUTER, prefix, route

KEY = ROUTER.key
OPEN = (
    '"direction": "receive", "open": { "version": 4, "asn": 23456, "hold_time": 240, "router_id": "198.51.100.1", '
    '"capabilities": { "2": { "name": "route-refresh", "variant": "RFC" }, "64": { "name": "graceful restart", "time": 120 }, '
    '"65": { "name": "asn4", "asn4": 4200000001 } } }'
)


@pytest.mark.parametrize(
    ("line", "heard"),
    [
        ("done", api.Ack(done=True)),
        ("error", api.Ack(done=False)),
        ("exabgp 5.0.15", api.Text("exabgp 5.0.15")),
        ("", api.Text("")),
        (event_line("state", '"state": "up"'), api.StateChange(KEY, up=True)),
        (event_line("state", '"state": "down", "reason": "peer reset"'), api.StateChange(KEY, up=False, reason="peer reset")),
        (event_line("state", '"state": "connected"'), api.Other()),
        (event_line("negotiated", AGREED), api.Negotiated(KEY, frozenset(Family), 9)),
        (event_line("open", OPEN), api.PeerOpen(KEY, 4200000001, "198.51.100.1", 240, 120)),
        (event_line("refresh", '"route-refresh": {"afi": "ipv4"}'), api.Other()),
        (f'{HEAD}"type": "notification", "notification": "shutdown" }}', api.Other()),
        (event_line("keepalive", '"direction": "receive"'), api.Other()),
    ],
)
def test_decode_line(line: str, heard: api.Message) -> None:
    assert api.decode(line) == heard


@pytest.mark.parity("Native > a peer without 4-octet AS numbers")
def test_two_octet_asn_is_read_from_open() -> None:
    old = '"direction": "receive", "open": { "asn": 65001, "hold_time": 180, "router_id": "198.51.100.1", "capabilities": {} }'
    assert api.decode(event_line("open", old)) == api.PeerOpen(KEY, 65001, "198.51.100.1", 180, None)


def test_a_notification_is_read_with_its_side_and_codes() -> None:
    told = '"direction": "receive", "notification": { "code": 6, "subcode": 2, "data": "", "message": "maintenance" }'
    assert api.decode(event_line("notification", told)) == api.PeerNotification(KEY, True, 6, 2, "maintenance")
    quoted = told.replace("maintenance", 'Shutdown Communication: \\"back\\u0007 at 5\\"')
    assert api.decode(event_line("notification", quoted)) == api.PeerNotification(KEY, True, 6, 2, "back? at 5")
    assert api.decode(event_line("notification", told.replace('"code": 6', '"code": 2'))) == api.PeerNotification(
        KEY, True, 2, 2, ""
    )
    sent = told.replace("receive", "send").replace(', "message": "maintenance"', "")
    assert api.decode(event_line("notification", sent)) == api.PeerNotification(KEY, False, 6, 2, "")


@pytest.mark.parametrize(
    ("subcode", "message", "text"),
    [(4, "new policy", "new policy"), (1, "\\u0000\\u0001", ""), (2, "empty Shutdown Communication.", "")],
)
def test_a_cease_has_a_text_only_if_the_router_wrote_one(subcode: int, message: str, text: str) -> None:
    told = f'"direction": "receive", "notification": {{ "code": 6, "subcode": {subcode}, "message": "{message}" }}'
    assert api.decode(event_line("notification", told)).text == text


def test_unknown_source_address_and_asn_are_decoded() -> None:
    about = ABOUT.replace('"192.0.2.10", "peer"', '"None", "peer"').replace("65001", "None")
    heard = api.decode(event_line("state", '"state": "up"', about))
    assert heard == api.StateChange(replace(KEY, local=None), up=True)


@pytest.mark.parametrize(
    "line",
    [
        "{",
        '{ "exabgp": "5.0.0", "neighbor": 5, "type": "state" }',
        event_line("state", '"state": "up"', ABOUT.replace("192.0.2.1", "x")),
        event_line("negotiated", '"negotiated": { "families": 5 }'),
        '{ "exabgp": "5.0.0", "neighbor": {} }',
    ],
)
def test_malformed_line_is_unreadable(line: str) -> None:
    assert isinstance(api.decode(line), api.Unreadable)


@given(
    st.text(max_size=80)
    | st.text(max_size=40).map("{{{}".format)
    | st.integers(0, 400).map(lambda at: event_line("open", OPEN)[:at])
)
def test_no_line_raises(line: str) -> None:
    api.decode(line)


def test_neighbor_selector_is_unique() -> None:
    assert api.select(KEY) == "neighbor 192.0.2.1 local-ip 192.0.2.10 local-as 65000 router-id 192.0.2.10"
    assert api.select(ANY_SOURCE.key) == "neighbor 192.0.2.2 local-as 65000 router-id 192.0.2.10"


def test_routes_with_equal_attributes_are_batched() -> None:
    routes = [route(f"198.18.0.{n}/32", "192.0.2.10") for n in range(150)] + [route("198.18.1.0/24", "192.0.2.10", 5)]
    found = list(api.announce(KEY, routes))
    assert [len(prefixes) for _, prefixes in found] == [49, 49, 49, 3, 1]
    assert all(line.isascii() for line, _ in found)
    assert found[-1][0].endswith("announce attributes next-hop 192.0.2.10 local-preference 5 nlri 198.18.1.0/24")


def test_as_path_prepending() -> None:
    ((line, _),) = api.announce(KEY, [replace(route("198.18.0.1/32", "192.0.2.10"), prepended=2)])
    assert " as-path [65000 65000 65000] " in line


def test_prefixes_of_two_families_never_share_a_line() -> None:
    routes = [route("198.18.0.1/32", "fe80::10"), route("2001:db8::1/128", "fe80::10")]
    assert [prefixes for _, prefixes in api.announce(KEY, routes)] == [(routes[0].prefix,), (routes[1].prefix,)]


def test_other_command_formats() -> None:
    key = NeighborKey(ip_address("2001:db8::1"), None, 65000, KEY.router_id)
    who = "neighbor 2001:db8::1 local-as 65000 router-id 192.0.2.10"
    assert list(api.withdraw(key, [prefix("2001:db8::/64")])) == [
        (f"{who} withdraw route 2001:db8::/64", (prefix("2001:db8::/64"),))
    ]
    assert api.end_of_rib(key, Family.IPV6) == f"{who} announce eor ipv6 unicast"
