"""The support bundle has what troubleshooting needs, and no secrets."""

from __future__ import annotations

import io
import json
import tarfile

from lbctl.analysis.planners.changes import LAST_APPLIED
from lbctl.commands.report import files, make_archive
from tests.support.lbctl.clusters import a_cluster, a_pod, a_pool, a_service, an_advertisement, an_object, announced, endpoints
from tests.support.lbctl.statuses import controller

PASSWORD = 'hunter2"ö'


def test_bundle_contains_no_password() -> None:
    spec = {"peerAddress": "192.0.2.1", "password": PASSWORD, "passwordSecret": {"name": "router-1"}}
    annotations = {
        LAST_APPLIED: json.dumps({"spec": {"password": "older one"}}),
        "vault/token": "s.123",
        "metallb.io/address-pool": "public",
    }
    peer = an_object("BGPPeer", "router", spec=spec, metadata={"annotations": annotations})
    facts = a_cluster(
        a_pool(),
        peer,
        a_pod("speaker", "n1", arguments=("--ml-secret-key=s.123", "--token", "s.123")),
        a_service(annotations=annotations),
        an_advertisement(),
        endpoints(),
        announced("n1"),
        statuses=(controller(),),
    )
    found = files(facts, {"speaker-n1": "started\n"})
    whole = "\n".join(found.values())
    assert not [one for one in (PASSWORD, json.dumps(PASSWORD)[1:-1], "older one", "s.123") if one in whole]
    assert "router-1" in found["configuration.json"]
    assert found["logs/speaker-n1.log"] == "started\n"
    assert json.loads(found["services.json"])[0]["metadata"]["annotations"] == {"metallb.io/address-pool": "public"}
    assert "announced" in found["status.txt"]
    with tarfile.open(fileobj=io.BytesIO(make_archive(found, "r", 0))) as archive:
        assert {f"r/{name}" for name in found} == set(archive.getnames())


def test_the_bundle_is_the_same_whatever_the_password() -> None:
    def bundle(password: str) -> dict[str, str]:
        spec = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1", "password": password}
        peer = an_object("BGPPeer", "router", apiVersion="metallb.io/v1beta2", spec=spec)
        return files(a_cluster(a_pool(), peer), {"speaker-n1": "metallb started with AS 64512"})

    assert bundle("metallb") == bundle("64512") == bundle("x7Kq")
    assert json.loads(bundle("64512")["configuration.json"])[1]["spec"]["myASN"] == 64512
