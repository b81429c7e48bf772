"""What annotations on BGPPeers and BGPAdvertisements add to MetalLB's fields."""

from __future__ import annotations

from typing import Any

import pytest

from config.compile import Compiled, compile_config
from config.model import Community
from config.problem import Severity
from tests.unit.config.documents import a_community, a_peer, an_ad, errors


def annotated(document: dict[str, Any], name: str, text: str) -> dict[str, Any]:
    metadata = {**document["metadata"], "annotations": {f"lb.metallb-py.io/{name}": text}}
    return {**document, "metadata": metadata}


def compiled(*documents: dict[str, Any]) -> Compiled:
    return compile_config(documents, {}, {})


class TestGtsm:
    @pytest.mark.parametrize(("text", "on"), [("true", True), ("false", False)])
    def test_annotation_enables_gtsm(self, text: str, on: bool) -> None:  # noqa: FBT001  (a row)
        result = compiled(annotated(a_peer(), "gtsm", text))
        assert not result.problems
        assert [peer.gtsm for peer in result.config.peers] == [on]

    @pytest.mark.parametrize(
        ("text", "more", "said"),
        [("yes", {}, "neither true nor false"), ("true", {"ebgpMultiHop": True}, "directly connected peer")],
    )
    def test_invalid_setting_names_the_annotation(self, text: str, more: dict[str, Any], said: str) -> None:
        ((name, path, message),) = errors(compiled(annotated(a_peer(**more), "gtsm", text)))
        assert (name, path) == ("peer", 'metadata.annotations["lb.metallb-py.io/gtsm"]')
        assert said in message


class TestAdvertisements:
    def test_allowed_communities_accept_values_patterns_and_aliases(self) -> None:
        ad = annotated(an_ad(), "allowed-communities", " 65000:1, large:65000:*:2,* ,names")
        result = compiled(ad, a_community("c", names="65535:666"))
        assert not result.problems
        patterns = [one.parts for one in result.config.bgp_advertisements[0].allowed]
        assert patterns == [(65000, 1), (65000, None, 2), (), (65535, 666)]
        assert result.config.communities == {"names": Community((65535, 666))}

    @pytest.mark.parametrize(
        ("text", "severity", "said"),
        [
            ("65536:*", Severity.ERROR, "invalid section"),
            ("1:2:3", Severity.ERROR, "invalid community format"),
            ("1*:2", Severity.ERROR, "invalid section"),
            ("nothing", Severity.WARNING, "no Community object defines 'nothing', so no Service can add it"),
        ],
    )
    def test_invalid_allowed_community_is_reported(self, text: str, severity: Severity, said: str) -> None:
        result = compiled(annotated(an_ad(), "allowed-communities", text))
        problem = next(one for one in result.problems if one.code != "not-in-force")
        assert (problem.path, problem.severity) == ('metadata.annotations["lb.metallb-py.io/allowed-communities"]', severity)
        assert said in problem.message
        assert bool(result.config.bgp_advertisements) == (severity is Severity.WARNING)

    def test_route_failover_is_on_only_with_true(self) -> None:
        for advertisement, is_on in (
            (an_ad(), False),
            (annotated(an_ad(), "route-failover", "false"), False),
            (annotated(an_ad(), "route-failover", "true"), True),
        ):
            (model,) = compiled(advertisement).config.bgp_advertisements
            assert model.route_failover is is_on
        ((_, path, message),) = errors(compiled(annotated(an_ad(), "route-failover", "yes")))
        assert path == 'metadata.annotations["lb.metallb-py.io/route-failover"]'
        assert "neither true nor false" in message

    def test_only_weighting_by_endpoints_is_accepted(self) -> None:
        assert [one.weighted for one in compiled(an_ad()).config.bgp_advertisements] == [False]
        assert [one.weighted for one in compiled(annotated(an_ad(), "weight", "endpoints")).config.bgp_advertisements] == [True]
        ((_, path, message),) = errors(compiled(annotated(an_ad(), "weight", "5")))
        assert path == 'metadata.annotations["lb.metallb-py.io/weight"]'
        assert "cannot be weighted by '5'" in message
