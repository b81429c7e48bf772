"""Validation across objects: conflicts, and the effect of changes to referenced objects."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import pytest

from config import to_model
from config.compile import Compiled, compile_config
from config.cross_validation import PasswordSecret, ReferencePolicy, ValidationContext
from config.gateway import GATEWAY
from config.model import BfdProfile, Community, PeerName, PoolName
from config.problem import SUMMARY_LENGTH_MAX, Problem, as_json, error_summary
from tests.support.builders import a_pool_document, an_l2_document
from tests.unit.config.documents import a_community, a_document, a_peer, an_ad, errors

ANYWHERE = ValidationContext()
NODES = {"a": {"host": "a", "all": "yes"}, "b": {"host": "b", "all": "yes"}}
ON_A, ON_B = [{"matchLabels": {"host": "a"}}], [{"matchLabels": {"host": "b"}}]


def compiled(*objects: Any, around: ValidationContext = ANYWHERE, after: Compiled | None = None) -> Compiled:
    return compile_config(objects, {}, after.valid if after else {}, around)


def summary(result: Compiled) -> str:
    return error_summary(result.problems)


@pytest.mark.parity(
    "Parser > every feature together",
    "Communities > the text of a large one",
)
def test_bgp_fields_are_compiled() -> None:
    result = compiled(
        a_pool_document("v4", ["10.0.0.0/24"], labels={"zone": "a"}),
        a_community("names", blackhole="65535:666"),
        a_document(
            "BFDProfile", "fast", receiveInterval=50, transmitInterval=60, detectMultiplier=4, echoMode=True, minimumTtl=2
        ),
        a_peer(
            bfdProfile="fast",
            peerAddress="2001:db8::1",
            sourceAddress="2001:db8::2",
            routerID="1.2.3.4",
            holdTime="90s",
            connectTime="10s",
            ebgpMultiHop=True,
            vrf="red",
            localASN=5,
            passwordSecret={"name": "secret"},
            nodeSelectors=ON_A,
        ),
        an_ad(
            ipAddressPoolSelectors=[{"matchLabels": {"zone": "a"}}],
            peers=["peer", "later"],
            localPref=7,
            aggregationLength=24,
            communities=["blackhole", "1:2", "large:1:2:3"],
        ),
    )
    assert not result.problems
    (peer,) = result.config.peers
    assert (peer.hold_time_s, peer.keepalive_time_s, peer.connect_time_s) == (90, 30, 10)
    assert (peer.address, peer.source_address) == (ip_address("2001:db8::1"), ip_address("2001:db8::2"))
    assert (peer.peer_asn, peer.port, peer.password_secret, peer.vrf, peer.local_asn) == (64513, 179, "secret", "red", 5)
    assert peer.bfd_profile == "fast"
    assert result.config.bfd_profiles["fast"] == BfdProfile("fast", 50, 60, 4, echo_mode=True, minimum_ttl=2)
    (ad,) = result.config.bgp_advertisements
    assert ad.pools == {PoolName("v4")}
    assert ad.peers == frozenset({PeerName("peer"), PeerName("later")})
    assert ad.communities == {Community((65535, 666)), Community((1, 2)), Community((1, 2, 3))}
    assert sorted(map(str, ad.communities)) == ["1:2", "65535:666", "large:1:2:3"]
    assert (ad.local_pref, ad.aggregation_length, ad.aggregation_length_v6) == (7, 24, 128)


@pytest.mark.parametrize(
    ("timers", "expected"),
    [
        ({}, (None, None)),
        ({"holdTime": "180s"}, (180, 60)),
        ({"keepaliveTime": "20s"}, (60, 20)),
        ({"holdTime": "0s", "keepaliveTime": "0s"}, (None, None)),  # As a v1beta1 peer without timers is stored.
        ({"holdTime": "0s", "keepaliveTime": "10s"}, (30, 10)),
        ({"holdTime": "30s", "keepaliveTime": "0s"}, (30, 10)),
        ({"holdTime": "1m30s", "keepaliveTime": "500ms"}, (90, 0.5)),
    ],
)
@pytest.mark.parity(
    "Parser > timers > holdTime 180s",
    "Parser > timers > keepaliveTime only",
    "Parser > timers > both 0",
)
def test_each_timer_follows_from_the_other(timers: dict[str, str], expected: tuple[float | None, float | None]) -> None:
    (peer,) = compiled(a_peer(**timers)).config.peers
    assert (peer.hold_time_s, peer.keepalive_time_s) == expected


def test_whitespace_around_a_password_is_dropped() -> None:
    (peer,) = compiled(a_peer(password=" two words\n")).config.peers
    assert peer.password == "two words"


def test_a_password_is_not_shown_with_its_peer() -> None:
    (peer,) = compiled(a_peer(password="hunter2")).config.peers
    assert peer.password == "hunter2"
    assert "hunter2" not in repr(peer)


class TestMetalLBMessages:
    @pytest.mark.parity("Parser > password > Secret of another type")
    def test_a_secret_of_the_wrong_type(self) -> None:
        around = ValidationContext(secrets={"s": PasswordSecret("Opaque", has_password=True)})
        result = compiled(a_peer("peer1", passwordSecret={"name": "s"}), around=around)
        assert summary(result) == (
            'configuration error: parsing peer peer1 secret type mismatch on "metallb-system"/"s", '
            'type "kubernetes.io/basic-auth" '
            "is expected \nfailed to parse peer peer1 password secret"
        )

    @pytest.mark.parity("Parser > password > Secret missing")
    def test_a_secret_that_is_missing(self) -> None:
        around = ValidationContext(secrets={})
        assert summary(compiled(a_peer("peer1", passwordSecret={"name": "s"}), around=around)) == (
            'configuration error: parsing peer peer1 secret ref not found for peer config "metallb-system"/"peer1"\n'
            "failed to parse peer peer1 password secret"
        )

    @pytest.mark.parity("Parser > password > Secret without the key")
    def test_a_secret_without_a_password(self) -> None:
        around = ValidationContext(secrets={"s": PasswordSecret("kubernetes.io/basic-auth", has_password=False)})
        ((name, path, message),) = errors(compiled(a_peer("peer1", passwordSecret={"name": "s"}), around=around))
        assert (name, path) == ("peer1", "spec.passwordSecret")
        assert "no key 'password'" in message

    @pytest.mark.parity("Parser > BFD > profile missing")
    def test_a_profile_that_is_missing(self) -> None:
        expected = "configuration error: peer peer1 referencing non existing bfd profile fast"
        assert summary(compiled(a_peer("peer1", bfdProfile="fast"))) == expected

    def test_a_community_that_nothing_defines(self) -> None:
        assert summary(compiled(an_ad(communities=["nowhere"]))) == (
            'configuration error: invalid community format: nowhere\ninvalid community "nowhere" in BGP advertisement'
        )

    @pytest.mark.parity("Modes > FRR > one address in one VRF")
    def test_two_peers_with_one_address_on_a_node(self) -> None:
        text = "already exists, FRR mode doesn't support duplicate BGPPeers selecting the same node"
        assert summary(compiled(a_peer("a"), a_peer("b"))) == f"configuration error: peer 192.0.2.1 {text}"
        in_vrf = summary(compiled(a_peer("a", vrf="red"), a_peer("b", vrf="red")))
        assert in_vrf == f"configuration error: peer 192.0.2.1-red {text}"

    def test_summary_is_sorted_and_empty_without_problems(self) -> None:
        result = compiled(a_peer("z", bfdProfile="fast"), a_peer("a", bfdProfile="slow", peerAddress="192.0.2.2"))
        assert summary(result).splitlines() == [
            "configuration error: peer a referencing non existing bfd profile slow",
            "configuration error: peer z referencing non existing bfd profile fast",
        ]
        assert summary(compiled(a_peer())) == ""

    def test_a_summary_fits_into_a_condition(self) -> None:
        one = compiled(a_peer(bfdProfile="x")).problems[0]
        many = [Problem(one.object, "spec", "x", f"{number} " + "x" * 200, "") for number in range(1000)]
        assert len(error_summary(many)) <= SUMMARY_LENGTH_MAX
        assert error_summary(many).endswith("\nand more")

    def test_a_problem_as_data_has_all_of_its_parts(self) -> None:
        assert as_json(compiled(a_peer("p", bfdProfile="x")).problems[0]) == {
            "object": "BGPPeer metallb-system/p",
            "path": "spec.bfdProfile",
            "code": "unresolved",
            "value": '"x"',
            "message": "peer p referencing non existing bfd profile x",
            "remedy": "create the BFDProfile",
            "severity": "error",
        }


class TestPeersOfOneNode:
    @pytest.mark.parametrize(
        ("mine", "theirs", "nodes", "fault"),
        [
            ({}, {"peerAddress": "192.0.2.2"}, None, ""),
            ({}, {}, None, "already exists"),
            ({}, {}, {}, "already exists"),
            ({"nodeSelectors": ON_A}, {"nodeSelectors": ON_B}, NODES, ""),
            ({"nodeSelectors": ON_A}, {"nodeSelectors": ON_B}, {}, "already exists"),
            ({"nodeSelectors": ON_A}, {"nodeSelectors": [*ON_B, *ON_A]}, NODES, "already exists"),
            ({"nodeSelectors": ON_A}, {}, NODES, "already exists"),
            ({}, {"vrf": "red"}, None, ""),
            ({"peerAddress": "", "interface": "eth0"}, {"peerAddress": "", "interface": "eth1"}, None, ""),
            ({"peerAddress": "", "interface": "eth0"}, {"peerAddress": "", "interface": "eth0"}, None, "already exists"),
            ({}, {"peerAddress": "192.0.2.2", "routerID": "1.1.1.1"}, None, ""),
            ({"routerID": "1.1.1.1"}, {"peerAddress": "192.0.2.2", "routerID": "1.1.1.1"}, None, ""),
            ({}, {"peerAddress": "192.0.2.2", "myASN": 5}, None, ""),
            ({}, {"peerAddress": "192.0.2.2", "myASN": 5, "vrf": "red"}, None, ""),
            ({}, {"routerID": "1.1.1.1"}, None, ""),
            ({}, {"localASN": 5}, None, ""),
            ({}, {"peerPort": 1790}, None, ""),
            ({"sourceAddress": "192.0.2.8"}, {"sourceAddress": "192.0.2.9"}, None, ""),
        ],
    )
    @pytest.mark.parity(
        "Modes > FRR > routerIDs equal or unset",
        "Modes > FRR > routerIDs different or one unset",
        "Modes > FRR > myASN different in one VRF",
        "Modes > FRR > myASN different in other VRFs",
        "Modes > FRR > one address",
        "Modes > FRR > one address in another VRF",
        "Modes > FRR > one interface",
        "Modes > FRR > two interfaces",
        "Modes > FRR > duplicates > disjoint nodes",
        "Modes > FRR > duplicates > overlapping nodes",
        "Modes > FRR > duplicates > no selector is every node",
        "Modes > FRR > duplicates > selectors are ORed",
        "Modes > FRR > duplicates > no node is known",
    )
    def test_two_peers_cannot_have_the_same_session_on_a_node(
        self, mine: dict[str, Any], theirs: dict[str, Any], nodes: Any, fault: str
    ) -> None:
        result = compiled(a_peer("a", **mine), a_peer("b", **theirs), around=ValidationContext(nodes=nodes))
        found = errors(result)
        if not fault:
            assert not found
            return
        ((name, _, message),) = found
        assert name == "b"
        assert fault in message
        assert [peer.name for peer in result.config.peers] == ["a"]

    @pytest.mark.parity("Modes > FRR > duplicates > the third overlaps the first")
    def test_peers_are_compared_pairwise(self) -> None:
        peers = (
            a_peer(name, nodeSelectors=where)
            for name, where in (("a", ON_A), ("b", ON_B), ("c", [*ON_A, {"matchLabels": {"x": "y"}}]))
        )
        ((name, _, message),) = errors(compiled(*peers, around=ValidationContext(nodes=NODES)))
        assert (name, "already exists" in message) == ("c", True)

    def test_relabelled_node_reports_the_newer_duplicate_peer(self) -> None:
        peers = a_peer("a", nodeSelectors=ON_A), a_peer("b", nodeSelectors=[{"matchLabels": {"also": "b"}}])
        around = ValidationContext(nodes={"a": {"host": "a"}, "b": {"also": "b"}})
        before = compiled(*peers, around=around)
        assert not errors(before)
        after = compiled(*peers, around=ValidationContext(nodes={"a": {"host": "a", "also": "b"}}), after=before)
        assert [name for name, _, _ in errors(after)] == ["b"]


def test_objects_for_other_nodes_are_known_but_not_validated() -> None:
    around = ValidationContext(nodes=NODES, node="a")
    result = compiled(
        a_peer("a", nodeSelectors=ON_A),
        a_peer("b", nodeSelectors=ON_B, bfdProfile="nowhere"),
        an_ad(nodeSelectors=ON_B),
        around=around,
    )
    assert not result.problems
    assert [peer.name for peer in result.config.peers] == ["a"]
    assert [peer.name for peer in result.config.other_nodes_peers] == ["b"]
    assert len(result.config.bgp_advertisements) == 1


@pytest.mark.parametrize(("conversion", "document"), [("peer", a_peer), ("bgp_advertisement", an_ad)])
def test_internal_error_in_an_object_for_other_nodes_is_isolated(conversion: str, document: Any, monkeypatch: Any) -> None:
    convert = getattr(to_model, conversion)

    def convert_with_bug(revision: Any, *arguments: Any) -> Any:
        if revision.metadata.name == "bad":
            raise RuntimeError("bug")
        return convert(revision, *arguments)

    monkeypatch.setattr(to_model, conversion, convert_with_bug)
    on_node_a = ValidationContext(nodes=NODES, node="a")
    bad = document("bad", nodeSelectors=ON_B)
    good = document("good", nodeSelectors=ON_B)

    result = compiled(bad, good, around=on_node_a)

    assert result.config == compiled(good, around=on_node_a).config
    assert [(ref.name, str(error)) for ref, error in result.failures.items()] == [("bad", "bug")]
    assert [(problem.object.name, problem.code) for problem in result.problems] == [("bad", "failure")]


@pytest.mark.parametrize(("references", "severities"), [("check", ["error"] * 2), ("warn", ["warning"] * 2), ("ignore", [])])
def test_severity_of_dangling_references(references: str, severities: list[str]) -> None:
    result = compiled(
        a_peer(bfdProfile="x"), an_ad(communities=["y"]), around=ValidationContext(references=ReferencePolicy(references))
    )
    assert [one.severity for one in result.problems if one.code == "unresolved"] == severities
    assert bool(result.config.peers) == (references != "check")


class TestCommunities:
    def test_newer_duplicate_community_is_rejected(self) -> None:
        result = compiled(a_community("a", created=5, x="1:1"), a_community("b", created=1, x="2:2"), an_ad(communities=["x"]))
        assert errors(result) == [("a", "spec.communities[0].name", 'duplicate definition of community "x"')]
        assert result.config.bgp_advertisements[0].communities == {Community((2, 2))}

    def test_community_name_overrides_its_numeric_reading(self) -> None:
        (ad,) = compiled(
            a_document("Community", "c", communities=[{"name": "1:1", "value": "2:2"}]), an_ad(communities=["1:1"])
        ).config.bgp_advertisements
        assert ad.communities == {Community((2, 2))}

    def test_advertisement_keeps_a_deleted_community(self) -> None:
        before = compiled(a_community("c", keep="65535:65281"), an_ad(communities=["keep", "1:1"]))
        after = compiled(an_ad(communities=["keep", "1:1"]), after=before)
        assert [path for _, path, _ in errors(after)] == ["spec.communities[0]"]
        assert after.config.bgp_advertisements == before.config.bgp_advertisements
        again = compiled(a_community("c", keep="3:3"), an_ad(communities=["keep", "1:1"]), after=after)
        assert not again.problems
        assert again.config.bgp_advertisements[0].communities == {Community((3, 3)), Community((1, 1))}


class TestChangedReferences:
    def test_peer_stays_active_without_its_deleted_profile(self) -> None:
        profile = a_document("BFDProfile", "fast")
        before = compiled(profile, a_peer(bfdProfile="fast"))
        after = compiled(a_peer(bfdProfile="fast"), after=before)
        assert summary(after).startswith("configuration error: peer peer referencing non existing bfd profile fast")
        assert [(peer.name, peer.bfd_profile) for peer in after.config.peers] == [("peer", "")]
        assert after.stale
        assert compiled(profile, a_peer(bfdProfile="fast"), after=after).config.peers == before.config.peers

    def test_an_advertisement_stays_when_its_pool_gets_too_small(self) -> None:
        ad = an_ad(aggregationLength=26)
        before = compiled(a_pool_document("p", ["10.0.0.0/24"]), ad)
        after = compiled(a_pool_document("p", ["10.0.0.0/28"]), ad, after=before)
        assert [name for name, _, _ in errors(after)] == ["ad"]
        assert after.config.bgp_advertisements == before.config.bgp_advertisements
        assert not compiled(a_pool_document("p", ["10.0.0.0/28"]), ad).config.bgp_advertisements

    def test_bgp_errors_do_not_affect_pools_or_layer_2(self) -> None:
        sound = a_pool_document("p"), an_l2_document("ad")
        alone = compiled(*sound).config
        broken = compiled(*sound, a_peer(myASN=0), an_ad(communities=["1:2:3"]), a_community("c", x="1")).config
        assert (alone.pools, alone.l2_advertisements) == (broken.pools, broken.l2_advertisements)
        assert not broken.peers


@pytest.mark.parametrize(
    ("entry", "lengths", "fault"),
    [
        (
            "10.0.0.0/28",
            {"aggregationLength": 26},
            "prefix 28 in this pool is more specific than the aggregation length for addresses 10.0.0.0/28",
        ),
        ("3.3.3.2-3.3.3.254", {"aggregationLength": 26}, ""),
        ("3.3.3.2-3.3.3.254", {"aggregationLength": 24}, "invalid aggregation length 24: prefix 26 in this pool"),
        ("10.0.0.0/24", {"aggregationLength": 26}, ""),
        ("2001:db8::/120", {"aggregationLengthV6": 112}, "invalid aggregation length 112: prefix 120"),
        ("2001:db8::/64", {"aggregationLength": 1}, ""),
    ],
)
@pytest.mark.parity(
    "Parser > aggregation of a range > /26 fits",
    "Parser > aggregation of a range > /24 does not",
)
def test_aggregate_must_fit_into_the_pool(entry: str, lengths: dict[str, Any], fault: str) -> None:
    found = errors(compiled(a_pool_document("p", [entry]), an_ad(**lengths)))
    assert bool(found) == bool(fault)
    assert all(fault in message for _, _, message in found)


@pytest.mark.parametrize(
    ("ranges", "mine", "theirs", "contradiction"),
    [
        (["10.0.0.0/24"], {"localPref": 1}, {"localPref": 1}, False),
        (["10.0.0.0/24"], {"localPref": 1}, {"localPref": 2}, True),
        (["10.0.0.0/24"], {"localPref": 1, "ipAddressPools": ["x"]}, {"localPref": 2}, False),
        (["10.0.0.0/24"], {"localPref": 1, "aggregationLength": 24}, {"localPref": 2}, False),
        (["10.0.0.0/24"], {"localPref": 1, "aggregationLengthV6": 64}, {"localPref": 2}, True),
        (["2001:db8::/64"], {"localPref": 1, "aggregationLengthV6": 64}, {"localPref": 2}, False),
        (["10.0.0.0/24", "2001:db8::/64"], {"localPref": 1, "aggregationLength": 24}, {"localPref": 2}, True),
        (
            ["10.0.0.0/24", "2001:db8::/64"],
            {"localPref": 1, "aggregationLength": 24, "aggregationLengthV6": 64},
            {"localPref": 2},
            False,
        ),
        (["10.0.0.0/24"], {"localPref": 1, "peers": ["a"]}, {"localPref": 2, "peers": ["b"]}, False),
        (["10.0.0.0/24"], {"localPref": 1, "peers": ["a", "b"]}, {"localPref": 2, "peers": ["b", "c"]}, True),
        (["10.0.0.0/24"], {"localPref": 1, "peers": ["a"]}, {"localPref": 2}, True),
        (["10.0.0.0/24"], {"localPref": 1, "nodeSelectors": ON_A}, {"localPref": 2, "nodeSelectors": ON_B}, False),
        (["10.0.0.0/24"], {"localPref": 1, "nodeSelectors": ON_A}, {"localPref": 2}, True),
        (["10.0.0.0/24"], {"localPref": 1, "serviceSelectors": [{}]}, {"localPref": 2}, False),
    ],
)
@pytest.mark.parity(
    "Parser > localPref > same peers and nodes, different values",
    "Parser > localPref > different lengths on an IPv4 pool",
    "Parser > localPref > both lengths different on a dual pool",
    "Parser > localPref > disjoint nodes",
    "Parser > localPref > disjoint lists of peers",
)
def test_preferences_of_one_route_must_agree(
    ranges: list[str], mine: dict[str, Any], theirs: dict[str, Any], contradiction: object
) -> None:
    result = compiled(
        a_pool_document("p", ranges), an_ad("a", **mine), an_ad("b", **theirs), around=ValidationContext(nodes=NODES)
    )
    assert [(name, path) for name, path, _ in errors(result)] == ([("b", "spec.localPref")] if contradiction else [])


def test_a_route_has_one_as_path() -> None:
    documents = a_pool_document("p"), an_ad("a", asPathPrepend=1), an_ad("b", asPathPrepend=2)
    ((name, path, message),) = errors(compiled(*documents))
    assert (name, path) == ("b", "spec.asPathPrepend")
    assert "AS path prepending 2" in message
    assert not errors(compiled(*documents[:2], an_ad("b", asPathPrepend=1)))


def test_node_selectors_separate_local_prefs_without_known_nodes() -> None:
    documents = a_pool_document("p"), an_ad("a", localPref=1, nodeSelectors=ON_A), an_ad("b", localPref=2, nodeSelectors=ON_B)
    assert not errors(compiled(*documents))
    assert errors(compiled(a_pool_document("p"), an_ad("a", localPref=1), an_ad("b", localPref=2)))
    nowhere = ValidationContext(nodes={})
    assert not errors(compiled(a_pool_document("p"), an_ad("a", localPref=1), an_ad("b", localPref=2), around=nowhere))


class TestIpv6Pools:
    POOL = a_pool_document("six", ["2001:db8::/64"], labels={"family": "six"})

    @pytest.mark.parametrize(
        "spec",
        [
            {},
            {"ipAddressPools": ["six"]},
            {"ipAddressPoolSelectors": [{"matchLabels": {"family": "six"}}]},
            {"ipAddressPools": ["other"]},
        ],
    )
    @pytest.mark.parity(
        "Modes > native > an IPv6 pool selected > by name",
        "Modes > native > an IPv6 pool selected > by label",
        "Modes > native > an IPv6 pool selected > by none",
        "Modes > native > an IPv6 pool that no BGP advertisement selects",
    )
    def test_they_are_announced_like_others(self, spec: dict[str, Any]) -> None:
        assert not errors(compiled(self.POOL, an_ad(**spec)))

    @pytest.mark.parity(
        "Parser > BFD > echo and an IPv6 pool",
        "Parser > BFD > echo and an IPv4 pool",
    )
    def test_echo_mode_profile_keeps_advertisements(self) -> None:
        profile, peer = a_document("BFDProfile", "echo", echoMode=True), a_peer(bfdProfile="echo")
        assert not errors(compiled(self.POOL, a_pool_document("four"), profile, peer, an_ad()))


@pytest.mark.parametrize(("gateway", "warned"), [("192.0.2.255", True), ("192.0.2.63/26", True), ("192.0.2.255/31", False)])
def test_a_broadcast_address_as_gateway_is_a_warning(gateway: str, *, warned: bool) -> None:
    document = a_document("L2Advertisement", "dmz")
    document["metadata"]["annotations"] = {GATEWAY: gateway}
    result = compiled(document)
    assert len(result.config.l2_advertisements) == 1
    assert any("is the broadcast address" in str(problem) for problem in result.problems) == warned
