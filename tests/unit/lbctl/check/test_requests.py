"""`lbctl check` warns of Services that would stay pending and of misplaced annotations, but only if the files prove it."""

import json

import pytest
import yaml

from config.transfer import TAKE_OVER_FROM
from lbctl.__main__ import main
from tests.support.lbctl.clusters import a_pool, an_advertisement

PIN = "metallb.io/loadBalancerIPs"
POOL = "metallb.io/address-pool"
SHARE = "metallb.io/allow-shared-ip"
INSIDE = {PIN: "192.0.2.10"}
OUTSIDE = {PIN: "198.51.100.1"}
LAN = [a_pool("lan"), an_advertisement()]
OTHER_LAN = [a_pool("lan", "198.51.100.0/28"), an_advertisement()]
PATCHES = [{"target": {"labelSelector": "app"}, "patch": "[]"}]


def an_object(kind, api_version, annotations, name="web", labels=None, **spec):
    metadata = {"name": name, "annotations": annotations, "labels": labels or {}}
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}


def service(annotations, name="web", port=80, **spec):
    return an_object("Service", "v1", annotations, name, **{"type": "LoadBalancer", "ports": [{"port": port}]} | spec)


def flux(**spec):
    return an_object("Kustomization", "kustomize.toolkit.fluxcd.io/v1", {}, path="./a", **spec)


def release(**values):
    return an_object("HelmRelease", "helm.toolkit.fluxcd.io/v2", {}, chart={"spec": {"chart": "metallb"}}, values=values)


@pytest.fixture
def check(tmp_path, capsys):
    """Return a function that checks a repository, and returns its warnings of requests and annotations as `code: message`."""
    (tmp_path / ".git").mkdir()

    def run(files, status=0, codes=("unservable", "requested-twice", "misplaced-annotation")):
        for name, documents in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(yaml.safe_dump_all(documents))
        assert main(["check", "-o", "json", str(tmp_path)]) == status
        problems = json.loads(capsys.readouterr().out)
        return [f"{problem['code']}: {problem['message']}" for problem in problems if problem["code"] in codes]

    return run


@pytest.mark.parametrize(
    ("documents", "words"),
    [
        ([service(OUTSIDE)], "no pool contains 198.51.100.1"),
        ([service({}, loadBalancerIP="198.51.100.1")], "no pool contains 198.51.100.1"),
        ([service({POOL: "lna"})], 'unknown pool "lna"'),
        ([service(INSIDE | {POOL: "dmz"}), a_pool("dmz", "203.0.113.0/28")], 'not in requested pool "dmz"'),
        ([service(INSIDE, ipFamilies=["IPv6"])], "exactly one IPv6"),
        ([service({POOL: "lan"}, ipFamilyPolicy="RequireDualStack")], "no available IPs"),
        ([service(OUTSIDE, loadBalancerClass="a.org/lb"), release(loadBalancerClass="a.org/lb")], "no pool contains"),
        ([service(INSIDE), service(INSIDE, "mail", 25)], "192.0.2.10 is also requested by web"),
        ([service(INSIDE | {SHARE: "a"}), service(INSIDE | {SHARE: "b"}, "mail", 25)], "the sharing keys differ"),
        ([service(INSIDE | {SHARE: "a"}), service(INSIDE | {SHARE: "a"}, "shop")], "both use port 80/TCP"),
        ([an_object("Ingress", "networking.k8s.io/v1", INSIDE)], "no effect on this Ingress"),
        ([an_object("Deployment", "apps/v1", {}, template={"metadata": {"annotations": INSIDE}})], "on this Deployment"),
        ([an_object("Namespace", "v1", {"metallb.universe.tf/address-pool": "lan"})], "on this Namespace"),
        ([service({}, labels=INSIDE)], "only as an annotation"),
        ([service(INSIDE, type="NodePort")], "of type NodePort"),
        ([an_object("Service", "v1", INSIDE, ports=[{"port": 80}], selector={"app": "web"})], "of type ClusterIP"),
    ],
)
def test_a_mistake_is_one_warning(check, documents, words):
    (warning,) = check({"all.yaml": [*LAN, *documents]})
    assert words in warning


@pytest.mark.parametrize(
    "documents",
    [
        [service(INSIDE), service({POOL: "lan"}, "shop"), service({POOL: "lan"}, "mail"), service({}, "dns")],
        [service(INSIDE | {SHARE: "a"}), service(INSIDE | {SHARE: "a"}, "mail", 25)],
        [service(INSIDE), service(INSIDE | {TAKE_OVER_FROM: "default/web"}, "new")],
        [service(INSIDE), service(INSIDE, "shop", loadBalancerClass="a.org/lb")],
        [service(OUTSIDE, loadBalancerClass="a.org/lb")],
        [service(OUTSIDE), release(loadBalancerClass="a.org/lb")],
        [service(OUTSIDE), an_object("Service", "v1", INSIDE)],
        [service({POOL: "six"}), a_pool("six", "2001:db8::/120")],
        [service({POOL: "lan"}, ipFamilyPolicy="PreferDualStack")],
        [service({POOL: "shop"}), a_pool("shop", "203.0.113.0/28", serviceAllocation={"namespaces": ["shop"]})],
        [an_object("Gateway", "gateway.networking.k8s.io/v1", INSIDE)],
        [an_object("Ingress", "networking.k8s.io/v1", INSIDE, ingressClassName="cilium")],
        [an_object("Namespace", "v1", {"lb.metallb-py.io/max-addresses": "5"})],
        [service({}, labels={POOL: "lan"}), an_advertisement("some", serviceSelectors=[{"matchLabels": {POOL: "lan"}}])],
    ],
)
def test_what_may_work_gets_no_warning(check, documents):
    assert check({"all.yaml": [*LAN, *documents]}) == []


def test_files_without_pools_prove_only_that_an_ip_is_requested_twice(check):
    (warning,) = check({"all.yaml": [service(OUTSIDE), service(OUTSIDE, "shop"), service({POOL: "lan"}, "mail")]})
    assert warning.startswith("requested-twice")


def test_a_pool_with_a_variable_may_contain_any_ip(check):
    assert check({"all.yaml": [*LAN, a_pool("dmz", "${RANGE}"), service(OUTSIDE)]}, status=2) == []


def test_each_cluster_may_have_its_own_pools_and_use_the_same_ips(check):
    files = {"a/lb.yaml": LAN, "b/lb.yaml": OTHER_LAN, "a/apps/all.yaml": [service(INSIDE)]}
    assert check(files | {"b/apps/all.yaml": [service(INSIDE, "shop"), service(OUTSIDE, "mail")]}) == []
    assert len(check({"c/all.yaml": [service({PIN: "203.0.113.1"})]})) == 1


@pytest.mark.parametrize(("patched", "other"), [(LAN, [service(OUTSIDE)]), ([service(OUTSIDE)], LAN)])
@pytest.mark.parametrize(
    ("overlay", "sync", "warnings"),
    [({}, {}, 1), ({"patches": PATCHES}, {}, 0), ({"commonAnnotations": INSIDE}, {}, 0), ({}, {"patches": PATCHES}, 0)],
)
def test_what_an_overlay_may_change_is_not_checked(check, patched, other, overlay, sync, warnings):
    files = {
        "base/all.yaml": patched,
        "base/kustomization.yaml": [{"resources": ["all.yaml"]}],
        "a/kustomization.yaml": [{"resources": ["../base"]} | overlay],
        "b/all.yaml": other,
        "flux/sync.yaml": [flux(**sync)],
    }
    assert len(check(files)) == warnings
    assert sum("its request" in said for said in check(files, codes=["left-out"])) == 1 - warnings


@pytest.mark.parametrize(
    ("entry", "is_checked"),
    [
        ({"patch": json.dumps(service({}, "proxy"))}, True),
        ({"target": {"kind": "Deployment"}, "path": "missing.yaml"}, True),
        ({"patch": json.dumps(service({}))}, False),
        ({"target": {"kind": "IPAddressPool"}, "patch": "[]"}, False),
        ({"target": {"name": "w.*"}, "patch": "[]"}, False),
        ({"path": "missing.yaml"}, False),
    ],
)
@pytest.mark.parametrize("place", ["a/kustomization.yaml", "component/kustomization.yaml", "flux/sync.yaml"])
def test_a_patch_leaves_out_only_what_it_may_change(check, place, entry, is_checked):
    files = {
        "a/all.yaml": [*LAN, service(OUTSIDE), service({}, "proxy")],
        "a/kustomization.yaml": [{"resources": ["all.yaml"], "components": ["../component"]}],
        "component/kustomization.yaml": [{"kind": "Component"}],
        "flux/sync.yaml": [flux()],
    }
    (patching,) = files[place]
    patching.get("spec", patching)["patches"] = [entry]
    assert len(check(files)) == is_checked
    assert any("its request" in said for said in check(files, codes=["left-out"])) != is_checked


def test_a_patch_in_a_sibling_folder_changes_nothing(check):
    files = {
        "a/kustomization.yaml": [{"resources": ["all.yaml", "proxy"]}],
        "a/all.yaml": [*LAN, service(OUTSIDE)],
        "a/proxy/kustomization.yaml": [{"patches": PATCHES, "namePrefix": "edge-"}],
    }
    assert len(check(files)) == 1


def test_a_variable_in_a_foreign_annotation_changes_nothing(check):
    assert len(check({"all.yaml": [*LAN, service(OUTSIDE | {"example.org/host": "www.${DOMAIN}"})]})) == 1


@pytest.mark.parametrize(
    ("documents", "reason"),
    [
        ([service(INSIDE)], "these files have no pool"),
        ([*LAN, service({POOL: "${POOL}"})], "has a placeholder"),
        ([*LAN, service(INSIDE, port="${PORT}")], "no valid Service"),
        ([a_pool("shop", serviceAllocation={"namespaces": ["shop"]}), service({POOL: "shop"})], "only some namespaces"),
        ([*LAN, {"kind": "Values", "apiVersion": "a/v1", "annotations": INSIDE}], "renders no charts"),
    ],
)
def test_a_request_that_cannot_be_judged_is_not_checked(check, documents, reason):
    (said,) = check({"all.yaml": documents}, codes=["left-out"])
    assert reason in said


@pytest.mark.parametrize(
    "files",
    [
        {"traefik/values.yaml": [{"service": {"annotations": OUTSIDE}}]},
        {"traefik/values.yaml": [{"service": {"loadBalancerIP": "198.51.100.1"}}]},
        {"a/kustomization.yaml": [{"patches": [{"path": "pin.yaml"}]}], "a/pin.yaml": [service(OUTSIDE)]},
    ],
)
def test_an_ip_in_the_values_of_another_chart_or_in_a_patch_needs_a_pool(check, files):
    (warning,) = check({"all.yaml": LAN} | files)
    assert "198.51.100.1 is requested here" in warning
