"""MetalLB's end-to-end tests of webhooks, and what an operator does with them: certificate rotation and modes.

The API server asks the controller process of the manifests over HTTPS about everything that is written here.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from config import yaml_text
from config.crd import structural
from config.kinds import KINDS
from controller.webhooks.certificates import VALIDATORS, VALIDATORS_NAME, host_name
from controller.webhooks.pki import CertificateBundle, Renewal, ca_certificate, from_data, renewed
from lab.cluster.handle import SYSTEM
from lab.paths import REPO_ROOT
from lab.waiting import until
from metallb_py.kube.client import PatchKind
from metallb_py.kube.errors import KubeError, NotFound
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import IP_ADDRESS_POOLS, SECRETS, Resource
from metallb_py.kube.transport import JSON, Request
from tests.e2e.installed import HOME, OLD_PEERS, Installed, addresses, install, opened, refused
from tests.support.labs import Lab

pytestmark = [pytest.mark.needs("root", "nginx", "nft", "kubectl")]

DEPLOYMENTS: Final = Resource("apps", "v1", "deployments", "Deployment", RawObject)
SAMPLES: Final = REPO_ROOT / "tests" / "integration" / "config" / "samples.yaml"
SECRET: Final = "metallb-webhook-cert"
HOST: Final = host_name("metallb-webhook-service", SYSTEM)
DEPLOYMENT: Final = REPO_ROOT / "manifests" / "base" / "30-controller.yaml"
PEER: dict[str, Any] = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}
BACKWARDS: Final = "start is after end"
UNREACHABLE: Final = "failed calling webhook"
DENIED: Final = 'admission webhook "create.{}validationwebhook.metallb.io" denied the request'


def parity(*titles: str) -> pytest.MarkDecorator:
    return pytest.mark.parity(*titles)


@pytest.fixture(scope="module")
def product(lab: Lab) -> Iterator[Lab]:
    """The session's lab with the product in it; controller and failure policy are as the manifests have them afterwards."""
    install(lab)
    yield lab

    async def put_back() -> None:
        async with opened(lab) as user:
            await restore(user)
            await policy(user, "Ignore")

    asyncio.run(put_back())


@pytest.fixture
async def operator(product: Lab) -> AsyncIterator[Installed]:
    """Somebody with a cluster in which nothing is configured, and where nothing is accepted that the controller has not seen.

    The controller is the one that the last test left.
    """
    async with opened(product) as found:
        await policy(found, "Fail")
        yield found


@pytest.fixture
async def user(operator: Installed) -> Installed:
    """The same, with the controller of the manifest."""
    await restore(operator)
    return operator


async def restore(user: Installed) -> None:
    """Return once the controller of the manifest answers the API server."""
    if (await template(user))["spec"]["containers"][0]["args"] != manifest()["spec"]["template"]["spec"]["containers"][0][
        "args"
    ]:
        await alter(user, with_flags())
    await until_verdict(user, BACKWARDS)
    await until_converted(user)


async def policy(user: Installed, wanted: str) -> None:
    """Set the failure policy of all webhooks."""
    hooks = (await user.kube.get(VALIDATORS, VALIDATORS_NAME)).document["webhooks"]
    patch = {"webhooks": [{"name": hook["name"], "failurePolicy": wanted} for hook in hooks]}
    await user.kube.patch(VALIDATORS, VALIDATORS_NAME, patch, kind=PatchKind.STRATEGIC)


async def dry_run(user: Installed, resource: Resource[Any], **spec: Any) -> bytes:
    """Have the API server admit a new object without storing it."""
    document = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": "tried"}, "spec": spec}
    request = Request("POST", resource.path(namespace=SYSTEM), [("dryRun", "All")], json.dumps(document).encode(), JSON)
    return await user.kube.call(request)


async def until_verdict(user: Installed, expected: str | None) -> None:
    """Wait until the API server refuses a bad pool with these words, or for None accepts it.

    It learns of webhooks and their endpoints a moment after they change.
    """

    async def condition_met() -> bool:
        try:
            await dry_run(user, IP_ADDRESS_POOLS, addresses=["198.51.100.9-198.51.100.1"])
        except KubeError as error:
            if expected is None or expected not in error.message:
                raise
            return True
        return expected is None

    await until(condition_met, f"the verdict {expected or 'accepted'}", retry=KubeError)


async def until_converted(user: Installed) -> None:
    """Wait until the API server can use the conversion webhook."""
    await until(lambda: dry_run(user, OLD_PEERS, **PEER), "a conversion", retry=KubeError)


def manifest() -> Any:
    return yaml.safe_load(DEPLOYMENT.read_text(encoding="utf-8"))


async def alter(user: Installed, change: Callable[[dict[str, Any]], None]) -> None:
    """Replace the controller's Deployment by the manifest's with this change to its Pods, and wait for the rollout."""
    before, document = set(user.controllers().values()), manifest()
    change(document["spec"]["template"]["spec"])
    await user.kube.update(DEPLOYMENTS, "controller", document, namespace=SYSTEM)

    async def condition_met() -> bool:
        now = user.controllers()
        return len(now) == 1 and not set(now.values()) & before

    await until(condition_met, "another controller")
    await user.ready()


async def template(user: Installed) -> Any:
    """The template of the controller's Pods."""
    return (await user.kube.get(DEPLOYMENTS, "controller", SYSTEM)).document["spec"]["template"]


def with_flags(*flags: str, probed: bool = True) -> Callable[[dict[str, Any]], None]:
    def change(pod: dict[str, Any]) -> None:
        pod["containers"][0]["args"] += flags
        if not probed:
            del pod["containers"][0]["readinessProbe"]

    return change


# What is refused


@parity("Webhooks > For IPAddressPool > Should recognize overlapping addresses in two AddressPools")
async def test_bad_and_overlapping_pools_are_refused(user: Installed) -> None:
    said = await refused(user.pool("bad", "198.51.100.9-198.51.100.1"))
    assert DENIED.format("ipaddresspool") in said
    assert "invalid IP range '198.51.100.9-198.51.100.1': start is after end" in said
    await user.pool("first", "198.51.100.0/24")
    said = await refused(user.pool("second", "198.51.100.128-198.51.101.5"))
    assert "overlaps with already defined CIDR" in said
    assert f"IPAddressPool {SYSTEM}/second: spec.addresses[0]" in said
    await user.pool("second", "198.51.101.0/24")
    with pytest.raises(KubeError, match="overlaps with already defined CIDR"):
        await user.change_pool("second", "198.51.100.0/25")


@parity("Webhooks > for BGPAdvertisement > Should recognize invalid AggregationLength")
async def test_an_aggregate_larger_than_its_pool_is_refused(user: Installed) -> None:
    await user.pool("small", "198.51.100.0/28")
    said = await refused(user.write("BGPAdvertisement", "ad", aggregationLength=26, ipAddressPools=["small"]))
    assert "invalid aggregation length 26: prefix 28 in this pool is more specific than the aggregation length" in said


@parity("Webhooks > for BGPAdvertisement > Should reject serviceSelectors with non-default aggregationLength")
async def test_service_selectors_with_aggregation_are_rejected(user: Installed) -> None:
    select = [{"matchLabels": {"app": "web"}}]
    said = await refused(user.write("BGPAdvertisement", "ad", aggregationLength=24, serviceSelectors=select))
    assert "serviceSelectors and aggregationLength are mutually exclusive" in said
    await user.write("BGPAdvertisement", "ad", aggregationLength=32, serviceSelectors=select)


@parity("Webhooks > For BGPPeer > Should reject invalid BGPPeer IP address")
async def test_invalid_peer_address_is_rejected_in_both_versions(user: Installed) -> None:
    for kind in ("BGPPeer", OLD_PEERS):
        said = await refused(user.write(kind, "peer", **{**PEER, "peerAddress": "1.1.1.400"}))
        assert DENIED.format("bgppeers") in said
        assert "invalid BGPPeer address '1.1.1.400'" in said


INVALID = {
    "legacy": ("99999:1", "invalid community value: invalid section"),
    "large": ("lar:1:2:3", "expected community to be of format large"),
}


@pytest.mark.parametrize(
    "form",
    [
        pytest.param(
            form,
            marks=parity(
                *(
                    f"Webhooks > For Community > reject {what} invalid Community > in {form} format"
                    for what in ("a new", "an update to an")
                )
            ),
        )
        for form in INVALID
    ],
)
async def test_an_invalid_community_is_refused_when_new_and_when_changed(user: Installed, form: str) -> None:
    value, fault = INVALID[form]
    wrong = [{"name": "alias", "value": value}]
    assert fault in await refused(user.write("Community", "new", communities=wrong))
    await user.write("Community", "old", communities=[{"name": "alias", "value": "1:1"}])
    words = ("patch", "community", "old", "-n", SYSTEM, "--type=merge", "-p", json.dumps({"spec": {"communities": wrong}}))
    with pytest.raises(Exception, match=fault):
        user.lab.user.run(*words)


async def twice(user: Installed, value: str) -> None:
    await user.write("Community", "one", communities=[{"name": "alias", "value": value}])
    said = await refused(user.write("Community", "two", communities=[{"name": "alias", "value": value}]))
    assert "duplicate definition of community" in said


@parity("Webhooks > For Community > reject Community duplications > in legacy format")
async def test_a_community_defined_twice_is_refused(user: Installed) -> None:
    await twice(user, "1:1")


@parity("Webhooks > For BFDProfile > Should produce an error when deleting a profile used by a BGPPeer")
async def test_a_profile_in_use_is_not_deleted(user: Installed) -> None:
    await user.write("BFDProfile", "fast")
    await user.write("BGPPeer", "peer", **PEER, bfdProfile="fast")
    with pytest.raises(Exception, match="failed to delete BFDProfile fast, used by BGPPeer peer"):
        user.lab.user.run("delete", "bfdprofile", "fast", "-n", SYSTEM)
    user.lab.user.run("delete", "bgppeer", "peer", "-n", SYSTEM)
    user.lab.user.run("delete", "bfdprofile", "fast", "-n", SYSTEM)


SPECS: dict[str, dict[str, Any]] = {"IPAddressPool": {"addresses": ["198.51.100.0/24"]}, "BGPPeer": PEER}


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(
            kind, marks=parity(f"Webhooks namespace validation > Should reject creating {kind} in a different namespace")
        )
        for kind in ("BFDProfile", "IPAddressPool", "BGPPeer", "BGPAdvertisement", "L2Advertisement", "Community")
    ],
)
async def test_an_object_outside_our_namespace_is_refused(user: Installed, kind: str) -> None:
    said = await refused(user.write(kind, "astray", namespace=HOME, **SPECS.get(kind, {})))
    assert f"resource must be created in {SYSTEM} namespace" in said


# kubectl


async def test_kubectl_reads_and_writes_peers_in_both_versions(user: Installed, tmp_path: Path) -> None:
    run = user.lab.user.run
    for version, name, more in (
        ("v1beta1", "old", {}),
        ("v1beta2", "new", {"peerAddress": "192.0.2.2", "holdTime": "90s", "vrf": ""}),
    ):
        document = {
            "apiVersion": f"metallb.io/{version}", "kind": "BGPPeer", "metadata": {"name": name, "namespace": SYSTEM},
            "spec": {**PEER, "nodeSelectors": [{"matchLabels": {"rack": "1"}}], **more},
        }  # fmt: skip
        (tmp_path / f"{name}.json").write_text(json.dumps(document), encoding="utf-8")
        assert "created" in run("apply", "-f", str(tmp_path / f"{name}.json"))
        assert "unchanged" in run("apply", "-f", str(tmp_path / f"{name}.json"))

    def shown(name: str, version: str) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(run("get", f"bgppeers.{version}.metallb.io", name, "-n", SYSTEM, "-o", "json"))
        assert found["apiVersion"] == f"metallb.io/{version}"
        spec: dict[str, Any] = found["spec"]
        return spec

    timers = {"holdTime": "0s", "keepaliveTime": "0s"}
    old, new = shown("old", "v1beta1"), shown("old", "v1beta2")
    assert old.items() >= {**PEER, **timers, "peerPort": 179}.items()
    assert new.items() >= {**PEER, **timers, "peerPort": 179}.items()
    assert new["nodeSelectors"] == [{"matchLabels": {"rack": "1"}}]
    assert shown("new", "v1beta1")["holdTime"] == "90s"
    assert "vrf" not in shown("new", "v1beta1")
    listed = json.loads(run("get", "bgppeers.v1beta1.metallb.io", "-n", SYSTEM, "-o", "json"))
    assert {(one["apiVersion"], one["metadata"]["name"]) for one in listed["items"]} == {
        ("metallb.io/v1beta1", "old"),
        ("metallb.io/v1beta1", "new"),
    }


@pytest.mark.parametrize("kind", KINDS)
def test_kubectl_explain_describes_every_field(product: Lab, kind: str) -> None:
    version = KINDS[kind].versions[-1]
    parts = structural(version.struct)["properties"]
    part = "spec" if parts.get("spec", {}).get("properties") else "status"
    words = ("explain", f"{KINDS[kind].plural}.{part}", f"--api-version=metallb.io/{version.name}")
    said = " ".join(product.user.run(*words).split())
    for name, member in parts[part]["properties"].items():
        assert name in said
        assert " ".join(member["description"].split())[:60] in said


# Certificates


async def kept(user: Installed) -> CertificateBundle | None:
    """The pair in the Secret."""
    try:
        return from_data((await user.kube.get(SECRETS, SECRET, SYSTEM)).data or {})
    except NotFound:
        return None


async def near_its_end(user: Installed) -> None:
    """The server certificate is replaced by one that the same authority made 299 days ago."""
    old = renewed(await kept(user), Renewal.SERVER, HOST, datetime.now(UTC) - timedelta(days=299))
    await user.kube.patch(SECRETS, SECRET, {"data": old.as_data()}, namespace=SYSTEM)


async def deleted(user: Installed) -> None:
    """Somebody deletes the Secret, as one does to have everything made anew."""
    await user.kube.delete(SECRETS, SECRET, namespace=SYSTEM)


async def of_another_authority(user: Installed) -> None:
    """Somebody puts a pair of another authority into the Secret."""
    other = renewed(None, Renewal.BOTH, HOST, datetime.now(UTC))
    await user.kube.patch(SECRETS, SECRET, {"data": other.as_data()}, namespace=SYSTEM)


@pytest.mark.parametrize("rotate", [near_its_end, deleted, of_another_authority])
async def test_no_request_fails_while_certificates_are_rotated(
    user: Installed, rotate: Callable[[Installed], Awaitable[None]]
) -> None:
    before = await kept(user)
    assert before is not None
    rotated, rounds = asyncio.Event(), [0, 0]

    async def write(number: int) -> None:
        while not rotated.is_set() or rounds[number] < 3:
            await user.write("Community", f"c-{number}-{rounds[number]}")
            assert "start is after end" in await refused(user.pool(f"p-{number}", "198.51.100.9-198.51.100.1"))
            await user.write(OLD_PEERS, f"peer-{number}", **{**PEER, "peerAddress": f"192.0.2.{number}"})
            await user.kube.delete(OLD_PEERS, f"peer-{number}", namespace=SYSTEM)
            rounds[number] += 1

    async with asyncio.TaskGroup() as group:
        for number in range(2):
            group.create_task(write(number))
        await rotate(user)

        async def done() -> bool:
            now = await kept(user)
            if now is None or now.certificate == before.certificate:
                return False
            return await shown(user) == now.certificate

        await until(done, "the new certificate")
        rotated.set()
    after = await kept(user)
    assert after is not None
    assert (ca_certificate(after) == ca_certificate(before)) == (rotate is near_its_end)


async def shown(user: Installed) -> bytes:
    """The certificate that the controller shows to who connects."""
    (pod,) = (one for one in user.lab.status()["pods"] if one["name"].startswith("controller-") and one["pids"])
    done = user.lab.run_on(
        pod["node"], "sh", "-c", f"openssl s_client -connect {pod['ip']}:9443 </dev/null 2>/dev/null | openssl x509"
    )
    return done.stdout.encode()


# Modes


async def test_without_webhooks_addresses_are_assigned(operator: Installed) -> None:
    user = operator
    validators = (await user.kube.get(VALIDATORS, VALIDATORS_NAME)).document
    await alter(user, with_flags("--webhook-mode=disabled", probed=False))
    await until_verdict(user, UNREACHABLE)
    await user.kube.delete(VALIDATORS, VALIDATORS_NAME)
    try:
        await until_verdict(user, None)
        await user.pool("bad", "198.51.100.9-198.51.100.1")
        await user.pool("good", "203.0.113.0/24")
        await user.service()
        await user.has("web", "203.0.113.0")
    finally:
        for key in ("resourceVersion", "uid", "creationTimestamp", "generation", "managedFields"):
            validators["metadata"].pop(key, None)
        await user.kube.create(VALIDATORS, validators)


async def test_webhook_only_mode_assigns_no_ips(operator: Installed) -> None:
    user = operator
    await alter(user, with_flags("--webhook-mode=onlywebhook"))
    await until_verdict(user, BACKWARDS)
    await user.service()
    await user.pool("good", "203.0.113.0/24")
    (said,) = await until(user.controller_statuses, "the controller's status")
    assert not said["pending_writes"]
    assert addresses(await user.get()) == ()


@parity(
    "Webhooks > For BGPPeer > FRR - Should reject two BGPPeers with the same address and overlapping nodeSelectors",
    "Webhooks > For BGPPeer > FRR - Should allow two BGPPeers with the same address when nodeSelectors are disjoint",
    "Webhooks > For Community > reject Community duplications > FRR - in large format",
    "BGP metrics > metrics > should be exposed by the controller > IPV6 - Checking service",
)
async def test_duplicate_peers_and_large_communities_are_rejected(user: Installed) -> None:
    def on(*nodes: str) -> list[Any]:
        return [{"matchLabels": {"kubernetes.io/hostname": node}} for node in nodes]

    await user.write("BGPPeer", "one", **PEER, nodeSelectors=on("n1", "n2"))
    said = await refused(user.write("BGPPeer", "two", **PEER, nodeSelectors=on("n2", "n3")))
    assert "already exists, FRR mode doesn't support duplicate BGPPeers selecting the same node" in said
    await user.write("BGPPeer", "two", **PEER, nodeSelectors=on("n3"))
    await twice(user, "large:1:2:3")
    await user.metered("2001:db8:6::/64", "BGPAdvertisement", ipFamilies=["IPv6"])


async def test_kubectl_applies_existing_metallb_manifests(user: Installed) -> None:
    documents = list(yaml_text.load_all(SAMPLES.read_text(encoding="utf-8")))
    lines = user.lab.user.run("apply", "-f", str(SAMPLES)).splitlines()
    assert len([line for line in lines if line.endswith(" created")]) == len(documents)
    again = user.lab.user.run("apply", "-f", str(SAMPLES)).splitlines()
    assert len([line for line in again if line.endswith(" unchanged")]) == len(documents)
