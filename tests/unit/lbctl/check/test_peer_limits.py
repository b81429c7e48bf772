"""The speaker, `lbctl check` and `lbctl migrate plan` refuse the same BGPPeers."""

import json
from pathlib import Path

import pytest

from config.compile import compile_config
from lbctl.__main__ import main
from speaker.bgp.peers.neighbors import resolve_peerings
from tests.support.speaker.bgp.objects import an_object
from tests.unit.speaker.bgp.builders import SITE


@pytest.mark.parametrize(
    ("spec", "refusal"),
    [
        ({"peerAddress": "169.254.255.1", "ebgpMultiHop": True}, ""),
        ({"password": "x" * 80, "holdTime": "3s"}, ""),
        ({"holdTime": "0s"}, ""),
        ({"password": "x" * 80 + "\n"}, ""),
        ({"password": "x" * 81}, "81 bytes"),
        ({"holdTime": "24h"}, "86400s"),
        ({"keepaliveTime": "700ms"}, "holdTime 2s"),
        ({"peerAddress": "fe80::1"}, "link-local"),
        ({"sourceAddress": "2001:db8::1"}, "same IP family"),
        ({"routerID": "2001:db8::1"}, "not a valid router ID"),
        ({"vrf": "a;}b"}, "interface name"),
    ],
)
def test_same_verdict_everywhere(spec: dict, refusal: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    peer = an_object("BGPPeer", "router", version="v1beta2", myASN=64512, peerASN=64513, **{"peerAddress": "192.0.2.1"} | spec)
    sessions = resolve_peerings(compile_config([peer], {}, {}).config, SITE)
    assert len(sessions.peerings) == (0 if refusal else 1)
    assert refusal in str(sessions.problems)
    file = tmp_path / "peer.yaml"
    file.write_text(json.dumps(peer))
    for command in (["check"], ["migrate", "plan", "--metallb-version=0.16.2"]):
        assert main([*command, str(file)]) == (1 if refusal else 0)
        assert refusal in " ".join(capsys.readouterr().out.split())
