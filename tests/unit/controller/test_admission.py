from __future__ import annotations

from typing import Any

import pytest

from config.cross_validation import ReferencePolicy, ValidationContext
from config.gateway import FIELD, GATEWAY
from config.rules import ALLOWED_COMMUNITIES
from controller.webhooks.admission import (
    VALIDATORS,
    BadReviewError,
    Request,
    Validator,
    Verdict,
    admission_answer,
    converted,
    request_of,
    validate,
)
from metallb_py.kube.resources import resource_of
from tests.support.builders import NAMESPACE, a_pool_document, an_l2_document

KINDS = {validator.kind: validator for validator in VALIDATORS.values()}
PEER = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}


def a_document(kind: str, name: str, *, version: str = "v1beta1", **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": f"metallb.io/{version}",
        "kind": kind,
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": spec,
    }


def a_peer(name: str = "peer", **spec: Any) -> dict[str, Any]:
    return a_document("BGPPeer", name, version="v1beta2", **{**PEER, **spec})


def admit(
    new: dict[str, Any] | None,
    *there: dict[str, Any],
    old: dict[str, Any] | None = None,
    nodes: Any = None,
    namespace: str = NAMESPACE,
) -> Verdict:
    document = new or old
    assert document is not None
    operation = "DELETE" if new is None else "CREATE" if old is None else "UPDATE"
    request = Request(operation=operation, name=document["metadata"].get("name", ""), namespace=namespace, new=new, old=old)
    validator = KINDS[document["kind"]]
    present = {kind: [one for one in there if one["kind"] == kind] for kind in (validator.kind, *validator.related_kinds)}
    around = ValidationContext(references=ReferencePolicy.IGNORE, nodes=nodes)
    return validate(validator, request, present, around, NAMESPACE)


ALLOWED = Verdict(allowed=True)


def test_valid_object_is_allowed() -> None:
    for document in (
        a_pool_document(),
        an_l2_document(),
        a_peer(),
        a_document("BFDProfile", "p"),
        a_document("Community", "c"),
    ):
        assert admit(document) == ALLOWED


@pytest.mark.parametrize("kind", sorted(KINDS))
@pytest.mark.parity("Webhooks > outside the namespace > six kinds")
def test_objects_in_another_namespace_are_refused_when_they_are_created(kind: str) -> None:
    document = a_document(
        kind, "x", **(PEER if kind == "BGPPeer" else {"addresses": ["10.0.0.0/24"]} if kind == "IPAddressPool" else {})
    )
    verdict = admit(document, namespace="default")
    assert verdict == Verdict(allowed=False, message=f"resource must be created in {NAMESPACE} namespace")
    assert admit(document, old=document, namespace="default").allowed


def test_overlap_rejects_the_new_pool() -> None:
    older = a_pool_document("newcomer", ["10.0.0.0/24"], created=0)
    verdict = admit(older, a_pool_document("there", ["10.0.0.128/25"], created=9))
    assert not verdict.allowed
    assert 'CIDR "10.0.0.0/24" overlaps with already defined CIDR "10.0.0.128/25"' in verdict.message
    assert "IPAddressPool metallb-system/newcomer: spec.addresses[0]" in verdict.message


@pytest.mark.parity("Webhooks > a second object, an update and the same name again are judged with the others")
def test_pool_update_is_checked_only_against_other_pools() -> None:
    there = a_pool_document("a", ["10.0.0.0/24"])
    assert admit(a_pool_document("a", ["10.0.0.0/25"]), there, old=there).allowed
    assert admit(there, there, old=None).allowed
    verdict = admit(a_pool_document("a", ["10.0.0.0/23"]), there, a_pool_document("b", ["10.0.1.0/24"]), old=there)
    assert "overlaps with already defined CIDR" in verdict.message


def test_existing_invalid_pool_blocks_no_unrelated_write() -> None:
    broken = a_pool_document("broken", ["10.0.0.9-10.0.0.1"])
    assert admit(a_pool_document("new", ["10.1.0.0/24"]), broken).allowed
    labelled = {**broken, "metadata": {**broken["metadata"], "labels": {"a": "b"}}}
    assert admit(labelled, broken, old=broken).allowed
    still = a_pool_document("broken", ["10.0.0.9-10.0.0.2"])
    assert not admit(still, broken, old=broken).allowed
    assert admit(a_pool_document("broken", ["10.0.0.0/24"]), broken, old=broken).allowed


def test_generate_name_is_allowed() -> None:
    document = a_pool_document("x", ["10.0.0.0/24"])
    document["metadata"] = {"generateName": "pool-", "namespace": NAMESPACE}
    assert admit(document, a_pool_document("pool-", ["10.1.0.0/24"])).allowed


def test_response_lists_all_problems() -> None:
    verdict = admit(a_pool_document("p", ["10.0.0.0/33", "x"]))
    assert "spec.addresses[0]" in verdict.message
    assert "spec.addresses[1]" in verdict.message


def test_a_cidr_with_host_bits_is_admitted_with_a_warning() -> None:
    verdict = admit(a_document("IPAddressPool", "lan", addresses=["192.0.2.10/29"]))
    assert verdict.allowed
    assert "192.0.2.8 to 192.0.2.15" in verdict.warnings[0]


class TestAdvertisements:
    def test_an_aggregate_larger_than_a_pool_is_refused(self) -> None:
        ad = a_document("BGPAdvertisement", "ad", aggregationLength=26)
        verdict = admit(ad, a_pool_document("p", ["10.0.0.0/28"]))
        assert "invalid aggregation length 26: prefix 28 in this pool is more specific" in verdict.message
        assert admit(ad, a_pool_document("p", ["10.0.0.0/24"])).allowed

    def test_a_pool_smaller_than_its_aggregate_is_refused(self) -> None:
        """A restarted speaker would ignore the whole advertisement."""
        ad, pool = a_document("BGPAdvertisement", "ad", aggregationLength=26), a_pool_document("p", ["10.0.0.0/24"])
        assert "invalid aggregation length 26" in admit(a_pool_document("p", ["10.0.0.0/28"]), pool, ad, old=pool).message
        assert "invalid aggregation length 26" in admit(a_pool_document("q", ["10.0.1.0/28"]), pool, ad).message
        assert admit(a_pool_document("q", ["10.0.1.0/26"]), pool, ad).allowed

    @pytest.mark.parity("Webhooks > unresolved > a community without a colon passes")
    def test_community_names_are_not_resolved(self) -> None:
        assert admit(a_document("BGPAdvertisement", "ad", communities=["later"])).allowed
        verdict = admit(a_document("BGPAdvertisement", "ad", communities=["1:2:3"]))
        assert "invalid community format: 1:2:3" in verdict.message

    def test_an_edit_cannot_misspell_a_community(self) -> None:
        names = a_document("Community", "names", communities=[{"name": name, "value": "1:1"} for name in ("lan", "vpn")])
        old = a_document("BGPAdvertisement", "ad", communities=["lan"])
        assert admit(a_document("BGPAdvertisement", "ad", communities=["vpn"]), names, old=old) == ALLOWED
        verdict = admit(a_document("BGPAdvertisement", "ad", communities=["vnp"]), names, old=old)
        assert not verdict.allowed
        assert "vnp" in verdict.message

    def test_an_edit_cannot_remove_a_community_that_is_in_use(self) -> None:
        def names(*defined: str) -> dict[str, Any]:
            return a_document("Community", "names", communities=[{"name": name, "value": "1:1"} for name in defined])

        using = a_document("BGPAdvertisement", "ad", communities=["lan"])
        waiting = a_document("BGPAdvertisement", "other", communities=["later"])
        assert admit(names("lan"), using, waiting, old=names("lan", "vpn")) == ALLOWED
        assert not admit(names("vpn"), using, waiting, old=names("lan", "vpn")).allowed

    def test_local_pref_conflicts_depend_on_selected_nodes(self) -> None:
        def ad(name: str, host: str, preference: int) -> dict[str, Any]:
            return a_document("BGPAdvertisement", name, localPref=preference, nodeSelectors=[{"matchLabels": {"host": host}}])

        nodes = {"a": {"host": "a"}, "b": {"host": "b"}}
        pool = a_pool_document("p", ["10.0.0.0/24"])
        assert admit(ad("x", "a", 1), pool, ad("y", "b", 2), nodes=nodes).allowed
        assert not admit(ad("x", "a", 1), pool, ad("y", "a", 2), nodes=nodes).allowed


class TestPeers:
    def test_a_bad_address_is_refused(self) -> None:
        assert "invalid BGPPeer address" in admit(a_peer(peerAddress="1.1.1.400")).message

    @pytest.mark.parity(
        "Webhooks > unresolved > a BFD profile passes",
        "Webhooks > unresolved > a password's Secret passes",
    )
    def test_missing_bfd_profile_and_secret_are_allowed(self) -> None:
        assert admit(a_peer(bfdProfile="later", passwordSecret={"name": "later"})).allowed

    @pytest.mark.parity("Webhooks > unresolved > nothing else passes")
    def test_a_password_beside_a_secret_is_refused(self) -> None:
        assert "password and passwordSecret are both set" in admit(a_peer(password="x", passwordSecret={"name": "y"})).message

    @pytest.mark.parity("Webhooks > peers are judged with the nodes")
    def test_duplicate_peer_on_a_node_is_rejected(self) -> None:
        on_a, on_b = ({"nodeSelectors": [{"matchLabels": {"host": host}}]} for host in "ab")
        nodes = {"a": {"host": "a"}, "b": {"host": "b"}}
        assert "already exists" in admit(a_peer("a", **on_a), a_peer("b", **on_a), nodes=nodes).message
        assert admit(a_peer("a", **on_a), a_peer("b", **on_b), nodes=nodes).allowed
        assert "already exists" in admit(a_peer("a", **on_a), a_peer("b", **on_b), nodes={}).message

    def test_deprecated_field_warns_and_validation_continues(self) -> None:
        verdict = admit(a_peer(disableMP=True))
        assert verdict.allowed
        assert "disableMP is deprecated" in verdict.warnings[0]
        assert not admit(a_peer(disableMP=True, myASN=0)).allowed
        assert not admit(a_peer(disableMP=True), namespace="default").allowed


class TestCommunities:
    @pytest.mark.parametrize(
        ("value", "said"),
        [("99999:1", "invalid community value: invalid section"), ("lar:1:2:3", "expected community to be of format large")],
    )
    def test_an_invalid_value_is_refused(self, value: str, said: str) -> None:
        document = a_document("Community", "c", communities=[{"name": "a", "value": value}])
        assert said in admit(document).message
        assert said in admit(document, old=a_document("Community", "c")).message

    @pytest.mark.parametrize("value", ["1:1", "large:1:1:1"])
    def test_duplicate_community_is_rejected(self, value: str) -> None:
        one, two = (a_document("Community", name, communities=[{"name": "a", "value": value}]) for name in ("one", "two"))
        assert "duplicate definition of community" in admit(one, two).message


class TestProfiles:
    @pytest.mark.parity("Webhooks > a BFD profile in use is not deleted")
    def test_profile_in_use_cannot_be_deleted(self) -> None:
        profile = a_document("BFDProfile", "fast")
        verdict = admit(None, a_peer("b", bfdProfile="fast"), a_peer("a", bfdProfile="fast"), a_peer("c"), old=profile)
        assert verdict.message.startswith("failed to delete BFDProfile fast, used by BGPPeer a, b")
        assert admit(None, a_peer("c", bfdProfile="other"), old=profile).allowed


def a_community(name: str, *aliases: str) -> dict[str, Any]:
    return a_document("Community", name, communities=[{"name": alias, "value": "1:1"} for alias in aliases])


def using(*communities: str, name: str = "ad", **spec: Any) -> dict[str, Any]:
    return a_document("BGPAdvertisement", name, communities=list(communities), **spec)


def with_metadata(document: dict[str, Any], **fields: Any) -> dict[str, Any]:
    return document | {"metadata": document["metadata"] | fields}


NAMES = a_community("names", "one", "two")


class TestDeletions:
    @pytest.mark.parametrize(
        ("others", "allowed"),
        [
            pytest.param([], True, id="unused"),
            pytest.param([using("two")], False, id="used"),
            pytest.param([using("two", nodeSelectors=[{"matchLabels": {"a": "b"}}])], False, id="used on some nodes"),
            pytest.param([using("one", "undefined")], False, id="used beside an undefined name"),
            pytest.param([using("undefined")], True, id="another name is undefined"),
            pytest.param([using("1:1")], True, id="used by number"),
            pytest.param([using("one"), a_community("spare", "one")], True, id="defined twice"),
            pytest.param([with_metadata(using(), annotations={ALLOWED_COMMUNITIES: "one"})], True, id="only allowed"),
        ],
    )
    def test_deleting_a_community_is_reviewed_like_emptying_it(self, others: list[dict[str, Any]], *, allowed: bool) -> None:
        assert admit(None, NAMES, *others, old=NAMES).allowed == allowed
        assert admit(a_community("names"), NAMES, *others, old=NAMES).allowed == allowed

    def test_the_rejection_names_each_user_once_and_the_field(self) -> None:
        verdict = admit(None, NAMES, using("one", "two", name="b"), using("two", name="a"), using(name="c"), old=NAMES)
        assert "Community names, used by BGPAdvertisement a, b (remove it from spec.communities or" in verdict.message

    @pytest.mark.parametrize(
        ("used", "user"), [(NAMES, using("one")), (a_document("BFDProfile", "fast"), a_peer(bfdProfile="fast"))]
    )
    def test_a_reference_blocks_no_clean_up(self, used: dict[str, Any], user: dict[str, Any]) -> None:
        assert not admit(None, used, user, old=used).allowed
        assert admit(None, used, user, old=user).allowed
        assert admit(None, used, with_metadata(user, deletionTimestamp="2026-01-01T00:00:00Z"), old=used).allowed
        assert admit(None, used, user, old=with_metadata(used, namespace="other"), namespace="other").allowed

    def test_a_pool_that_an_advertisement_names_can_be_deleted(self) -> None:
        pool = a_pool_document()
        assert admit(None, pool, using(ipAddressPools=[pool["metadata"]["name"]]), old=pool).allowed


class TestReviews:
    def admit(self, **request: Any) -> dict[str, Any]:
        return {"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "request": {"uid": "7", **request}}

    def test_admission_review_is_parsed(self) -> None:
        uid, request = request_of(self.admit(operation="UPDATE", name="p", namespace="n", object={"a": 1}, oldObject={}))
        assert (uid, request) == ("7", Request(operation="UPDATE", name="p", namespace="n", new={"a": 1}, old={}))

    @pytest.mark.parametrize(
        "review",
        [
            {},
            {"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1beta1", "request": {}},
            {"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1"},
            {"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "request": {"object": []}},
        ],
    )
    def test_malformed_admission_review_is_rejected(self, review: dict[str, Any]) -> None:
        with pytest.raises(BadReviewError):
            request_of(review)

    def test_an_answer_carries_the_uid_and_a_refusal_its_reason(self) -> None:
        response = {"uid": "7", "allowed": True, "warnings": ["w"]}
        assert admission_answer("7", Verdict(allowed=True, warnings=("w",)))["response"] == response
        refused = admission_answer("7", Verdict(allowed=False, message="no"))["response"]
        assert refused == {"uid": "7", "allowed": False, "status": {"code": 403, "reason": "Forbidden", "message": "no"}}

    @pytest.mark.parametrize("version", ["v1", "v1beta1"])
    def test_conversion_response_uses_the_request_version(self, version: str) -> None:
        review = {
            "kind": "ConversionReview",
            "apiVersion": f"apiextensions.k8s.io/{version}",
            "request": {"uid": "7", "desiredAPIVersion": "metallb.io/v1beta1", "objects": [a_peer(), a_peer("other")]},
        }
        answer = converted(review)
        assert answer["apiVersion"] == f"apiextensions.k8s.io/{version}"
        assert (answer["response"]["uid"], answer["response"]["result"]) == ("7", {"status": "Success"})
        assert [one["apiVersion"] for one in answer["response"]["convertedObjects"]] == ["metallb.io/v1beta1"] * 2

    def test_unsupported_conversion_fails_with_a_message(self) -> None:
        request = {"uid": "7", "desiredAPIVersion": "metallb.io/v1beta1", "objects": [a_document("Community", "c")]}
        response = converted({"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1", "request": request})[
            "response"
        ]
        assert response["result"]["status"] == "Failure"
        assert "only BGPPeer can be converted" in response["result"]["message"]

    @pytest.mark.parametrize("review", [{}, {"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1"}])
    def test_malformed_conversion_review_is_rejected(self, review: dict[str, Any]) -> None:
        with pytest.raises(BadReviewError):
            converted(review)


def test_peers_are_listed_in_the_version_that_is_stored() -> None:
    assert resource_of("BGPPeer").path(namespace="n") == "/apis/metallb.io/v1beta2/namespaces/n/bgppeers"
    assert isinstance(KINDS["BGPPeer"], Validator)


def with_gateway(text: str) -> dict[str, Any]:
    document = a_document("L2Advertisement", "dmz")
    document["metadata"]["annotations"] = {GATEWAY: text}
    return document


@pytest.mark.parametrize(
    "text", ["", "router", "192.0.2.1,192.0.2.2", "192.0.2.1/33", "192.0.2.1/", "224.0.0.1", "::", "fe80::1%e"]
)
def test_a_malformed_gateway_is_rejected(text: str) -> None:
    verdict = admit(with_gateway(text), old=a_document("L2Advertisement", "dmz"))
    assert not verdict.allowed
    assert FIELD in verdict.message


def test_gateway_inside_a_pool_is_rejected_in_either_order() -> None:
    pool, inside = a_document("IPAddressPool", "lan", addresses=["192.0.2.0/28"]), with_gateway("192.0.2.1")
    assert admit(with_gateway(" 192.0.2.17/26, fe80::1"), pool) == ALLOWED
    for verdict in (admit(inside, pool), admit(pool, inside)):
        assert "192.0.2.1 is inside IPAddressPool lan" in verdict.message
