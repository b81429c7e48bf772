"""One run of `make deploy` changes a release to the user's own webhook certificate, and one changes it back."""

import base64
import json

import pytest
import trustme

from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster import images
from lab.cluster.handle import SYSTEM
from lab.waiting import wait_for
from tests.cluster.clones import clone_for, next_build
from tests.support.marks import long
from tools.release.files import File

pytestmark = [long, pytest.mark.timeout(1800)]
VARIABLES = 'NODES="n1 n2 n3" POOL=192.168.20.20-192.168.20.99 BUILDER=docker'
INVALID_POOL = custom_resource("IPAddressPool", "overlapping", addresses=["192.0.2.0/31", "192.0.2.0/32"])
OLD_PEER = custom_resource("BGPPeer", "old", "v1beta1", myASN=64512, peerASN=64513, peerAddress="192.0.2.1")


def rejects_and_converts(cluster):
    try:
        cluster.kubectl("create", "--dry-run=server", "-f", "-", stdin=json.dumps(INVALID_POOL))
    except CommandError as error:
        cluster.kubectl("create", "--dry-run=server", "-f", "-", stdin=json.dumps(OLD_PEER))
        return "denied the request" in str(error)
    return False


def deploy(clone, cluster, values):
    """Deploy once, and wait until the webhooks work without the previous controller."""
    clone.values.write_text(json.dumps(values))
    clone.deploy(VARIABLES)
    controllers = ("pods", "-n", SYSTEM, "--selector=component=controller")
    wait_for(lambda: len(cluster.get(*controllers)["items"]) == 1, "the previous controller to end")
    wait_for(lambda: rejects_and_converts(cluster), "both kinds of webhook to work", retry=CommandError)


def trusted(cluster):
    configuration = cluster.get("validatingwebhookconfiguration/metallb-webhook-configuration")
    (bundle,) = {webhook["clientConfig"]["caBundle"] for webhook in configuration["webhooks"]}
    return base64.b64decode(bundle).decode()


def test_changing_to_an_own_certificate_and_back_takes_one_run_each(empty_cluster, tmp_path):
    cluster = empty_cluster
    clone = clone_for(cluster, tmp_path / "clone")
    next_build(clone, images.current(), {"build": File(b"certificate")})
    deploy(clone, cluster, {})

    authority = trustme.CA()
    own_ca = authority.cert_pem.bytes().decode()
    issued = authority.issue_cert(f"metallb-webhook-service.{SYSTEM}.svc")
    pair = {"tls.crt": issued.cert_chain_pems[0].bytes().decode(), "tls.key": issued.private_key_pem.bytes().decode()}
    cluster.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own", "namespace": SYSTEM}, "stringData": pair})
    with_own = {"tls": {"webhookSecret": "own", "webhookCA": own_ca}}
    deploy(clone, cluster, with_own)
    assert own_ca in trusted(cluster)

    deploy(clone, cluster, {})
    assert own_ca not in trusted(cluster)

    deploy(clone, cluster, with_own)
    cluster.kubectl("delete", "secret/metallb-webhook-cert", "-n", SYSTEM)
    deploy(clone, cluster, with_own)
    assert trusted(cluster) == own_ca
    cluster.kubectl("delete", "secret/own", "-n", SYSTEM)
