"""`lbctl check` and `lbctl migrate plan` on repositories as Flux, Argo CD, Helm and Ansible users lay them out."""

from __future__ import annotations

import base64
import json
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from lbctl.__main__ import main
from lbctl.gitops import limits
from lbctl.gitops.releases import find
from lbctl.gitops.repository import read
from tests.support.lbctl.gitops import argo, flux, resource
from tests.support.marks import system
from tests.unit.lbctl.migrate.broken import with_anything_anywhere
from tools.release.chart import CHART
from tools.release.product import ROOT

Lbctl = Callable[[str], tuple[int, str]]


def pool(*addresses: str, name: str = "main", namespace: str = "metallb-system") -> dict[str, Any]:
    return resource("metallb.io/v1beta1", "IPAddressPool", name, namespace, spec={"addresses": list(addresses)})


def flux_kustomization(path: str, **spec: Any) -> dict[str, Any]:
    return resource("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "sync", spec={"path": path, **spec})


def write(files: Mapping[str, Any]) -> None:
    for name, content in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(content if isinstance(content, str) else yaml.safe_dump(content), encoding="utf-8")


@pytest.fixture
def lbctl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Lbctl:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LBCTL_DEBUG", "1")
    (tmp_path / ".git").mkdir()
    return lambda line: (main(line.split()), "".join(capsys.readouterr()))


def codes(lbctl: Lbctl) -> tuple[int, list[str]]:
    status, output = lbctl("check -o json .")
    return status, [one["code"] for one in json.loads(output)]


L2 = resource("metallb.io/v1beta1", "L2Advertisement", "all")
VALUES = {"speaker": {"logLevel": "loud"}}
TEXT = yaml.safe_dump(VALUES)
WRAPPER = {"apiVersion": "v2", "name": "edge", "dependencies": [{"name": "metallb", "alias": "lb", "version": "0.15.2"}]}
OPERATIONS = [{"target": {"kind": "HelmRelease"}, "patch": "[{op: add, path: /spec/values/speaker/logLevel, value: loud}]"}]
BASE = {"base/release.yaml": flux(), "base/kustomization.yaml": {"resources": ["release.yaml"]}}
LAYOUTS = {
    "flux inline": {"a/r.yaml": flux(values=VALUES)},
    "flux ConfigMap": {
        "b/r.yaml": flux(valuesFrom=[{"kind": "ConfigMap", "name": "v"}]),
        "b/v.yaml": resource("v1", "ConfigMap", "v", data={"values.yaml": TEXT}),
        "another/v.yaml": resource("v1", "ConfigMap", "v", data={"values.yaml": "wrong: one"}),
    },
    "flux Secret": {
        "r.yaml": flux(valuesFrom=[{"kind": "Secret", "name": "v", "valuesKey": "k", "targetPath": "speaker.logLevel"}]),
        "v.yaml": resource("v1", "Secret", "v", data={"k": base64.b64encode(b"loud").decode()}),
    },
    "flux generator": {
        "a/kustomization.yaml": {
            "resources": ["r.yaml"],
            "configMapGenerator": [{"name": "v", "files": ["values.yaml=helm/x.yaml"]}],
        },
        "a/r.yaml": flux(valuesFrom=[{"kind": "ConfigMap", "name": "v"}]),
        "a/helm/x.yaml": VALUES,
    },
    "flux OCI": {
        "r.yaml": flux(chartRef={"kind": "OCIRepository", "name": "c"}, values=VALUES),
        "c.yaml": resource(
            "source.toolkit.fluxcd.io/v1", "OCIRepository", "c", spec={"url": "oci://example.org/charts/metallb"}
        ),
    },
    "flux overlay": {
        "prod/kustomization.yaml": {"resources": ["../base"], "patches": [{"path": "patches/p.yaml"}]},
        "prod/patches/p.yaml": flux(values=VALUES),
        **BASE,
    },
    "flux component": {
        "prod/kustomization.yaml": {"resources": ["../base"], "components": ["../debug"]},
        "debug/kustomization.yaml": {"kind": "Component", "patches": OPERATIONS},
        **BASE,
    },
    "flux Kustomization": {"clusters/prod/sync.yaml": flux_kustomization("./base", patches=OPERATIONS), **BASE},
    "argo text": {"a.yaml": argo({"chart": "metallb", "helm": {"values": TEXT}})},
    "argo object": {"a.yaml": argo({"chart": "metallb", "helm": {"valuesObject": VALUES}})},
    "argo parameters": {
        "a.yaml": argo({"chart": "metallb", "helm": {"parameters": [{"name": "speaker.logLevel", "value": "loud"}]}})
    },
    "argo sources": {
        "apps/a.yaml": argo({"chart": "metallb", "helm": {"valueFiles": ["$git/env/x.yaml"]}}, {"ref": "git"}),
        "env/x.yaml": VALUES,
    },
    "argo wrapper": {
        "apps/a.yaml": argo({"path": "edge", "helm": {"valueFiles": ["prod.yaml"]}}),
        "edge/Chart.yaml": WRAPPER,
        "edge/prod.yaml": {"lb": VALUES},
    },
    "argo set": {
        "a.yaml": resource(
            "argoproj.io/v1alpha1",
            "ApplicationSet",
            "s",
            spec={"template": argo({"chart": "metallb", "helm": {"values": TEXT}})},
        )
    },
    "wrapper": {"edge/Chart.yaml": WRAPPER, "edge/values.yaml": {"lb": VALUES}},
    "kustomize": {"a/kustomization.yaml": {"helmCharts": [{"name": "metallb", "valuesFile": "v.yaml"}]}, "a/v.yaml": VALUES},
    "helmfile": {
        "helmfile.yaml": {"releases": [{"name": "lb", "chart": "metallb/metallb", "values": ["v.yaml"]}]},
        "v.yaml": VALUES,
    },
    "k3s": {"a.yaml": resource("helm.cattle.io/v1", "HelmChart", "lb", spec={"chart": "metallb", "valuesContent": TEXT})},
    "k3s override": {
        "a.yaml": resource("helm.cattle.io/v1", "HelmChart", "lb", spec={"chart": "metallb"}),
        "b.yaml": resource("helm.cattle.io/v1", "HelmChartConfig", "lb", spec={"valuesContent": TEXT}),
    },
    "values file": {"metallb/values.yaml": VALUES},
}
UNRELATED = {
    "renovate.json": '{"extends": []}',
    ".github/pool.yaml": pool("wrong"),
    "ansible/site.yaml": "- hosts: all\n  vars: {key: !vault x}\n",
    "web/templates/service.yaml": "{{- if .Values.service }}\nkind: Service\n{{- end }}\n",
    "ingress/kustomization.yaml": {"resources": ["https://example.org/nginx.yaml"], "namePrefix": "x"},
    "ingress/release.yaml": flux(
        chart={"spec": {"chart": "nginx"}}, values={"controller": {"annotations": {"metallb.io/address-pool": "a"}}}
    ),
    "rendered/account.yaml": {
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": {"labels": {"helm.sh/chart": "metallb-0.15.2"}},
    },
    "scripts/logs.sh": "helm list -A; kubectl logs -n metallb-system daemonset/speaker\n",
    "nginx/values.yaml": {"controller": {"logLevel": "loud"}},
    "nginx/d.yaml": resource(
        "apps/v1", "Deployment", "n", spec={"template": {"spec": {"containers": [{"name": "controller", "args": ["-v"]}]}}}
    ),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_helm_values_are_found_wherever_they_are_kept(lbctl: Lbctl, layout: str) -> None:
    write(LAYOUTS[layout] | UNRELATED)
    assert [(one.values, one.unread) for one in find(read(["."])[0])] == [(VALUES, [])]
    assert codes(lbctl) == (1, ["helm-rejected"])
    status, output = lbctl("migrate plan .")
    assert (status, "speaker.logLevel" in output) == (1, True)


@pytest.mark.parametrize("layout", LAYOUTS)
@system
def test_no_malformed_field_causes_a_traceback(lbctl: Lbctl, layout: str) -> None:
    write(LAYOUTS[layout])
    name = next(iter(LAYOUTS[layout]))
    for broken in with_anything_anywhere(Path(name)):
        write({name: "".join(map(json.dumps, broken))})
        assert lbctl("migrate plan .")[0] in {0, 1, 2}


@pytest.mark.parametrize("command", ["check", "migrate plan"])
def test_reads_subfolders_and_empty_input_does_not_pass(lbctl: Lbctl, command: str) -> None:
    write(UNRELATED | {"empty.yaml": ""})
    Path("web/loop").symlink_to("..")
    for path in (".", "empty.yaml"):
        status, output = lbctl(f"{command} {path}")
        assert (status, "nothing was checked" in output) == (2, True)
    write({"a/b/pool.yaml": pool("192.0.2.0/28"), "a/c/l2.yaml": L2})
    assert codes(lbctl) == (0, [])
    write({"a/b/pool.yaml": pool("192.0.2.9-192.0.2.1")})
    status, output = lbctl(f"{command} .")
    assert (status, "spec.addresses[0]" in output) == (1, True)


def test_clusters_in_one_repository_do_not_conflict(lbctl: Lbctl) -> None:
    write({"prod/pool.yaml": pool("192.0.2.0/28"), "test/pool.yaml": pool("192.0.2.0/28"), "common/l2.yaml": L2})
    assert codes(lbctl) == (0, [])
    write({"lab/pool.yaml": pool("192.0.2.0/29", name="other")})
    assert codes(lbctl) == (0, ["overlap"])
    write({"prod/second.yaml": pool("192.0.2.0/29", name="other")})
    assert codes(lbctl)[0] == 1


def test_resources_inside_values_are_checked(lbctl: Lbctl) -> None:
    write({"raw/values.yaml": {"resources": [pool("192.0.2.1"), L2]}})
    assert codes(lbctl)[0] == 1
    assert len(read(["raw"], recursive=False)[0]) == 1


@pytest.mark.parametrize("command", ["check", "migrate plan"])
@pytest.mark.parametrize(
    ("name", "address", "tool"),
    [
        ("pool.yaml", "${RANGE}", "envsubst"),
        ("pool.yaml", "${FIRST:=192.0.2.1}-${LAST}", "envsubst"),
        ("pool.yaml", "[${RANGE}]", "envsubst"),
        ("pool.yaml", "{{ .Values.range | quote }}", "helm template"),
        ("pool.yaml", '"{{ metallb_range }}"', "Jinja"),
        ("pool.yaml.j2", "a\n{% for one in ranges %}\n  - {{ one }}\n{% endfor %}", "Jinja"),
        ("pool.yaml", "ENC[AES256_GCM,data:eA==]", "SOPS"),
    ],
)
def test_placeholders_are_reported_and_do_not_pass(lbctl: Lbctl, command: str, name: str, address: str, tool: str) -> None:
    write({f"a/{name}": yaml.safe_dump(pool("HERE")).replace("HERE", address)})
    status, output = lbctl(f"{command} .")
    assert (status, tool in output, "CIDR" in output, "Ready" in output) == (2, True, False, False)


def test_a_placeholder_hides_no_other_error(lbctl: Lbctl) -> None:
    write({"pool.yaml": pool("${RANGE}", "192.0.2.1")})
    assert codes(lbctl)[0] == 1


def test_missing_values_do_not_pass(lbctl: Lbctl) -> None:
    write({"r.yaml": flux(valuesFrom=[{"kind": "Secret", "name": "v"}], upgrade={"chartNameChangeStrategy": "InPlaceUpdate"})})
    status, output = lbctl("migrate plan .")
    assert (status, "cannot read Secret v" in output) == (2, True)


def test_pools_must_be_in_the_namespace_of_the_installation(lbctl: Lbctl) -> None:
    write({"config/pool.yaml": pool("192.0.2.0/28", namespace="edge")})
    status, output = lbctl("migrate plan .")
    assert (status, "reads only namespace metallb-system" in output) == (1, True)
    write({"a.yaml": argo({"chart": "metallb", "targetRevision": "0.15.2"})})
    assert (lbctl("migrate plan .")[0], codes(lbctl)) == (0, (0, ["unannounced"]))
    write({"sync.yaml": flux_kustomization("./config", targetNamespace="elsewhere")})
    assert lbctl("migrate plan .")[0] == 1


def test_each_cluster_that_patches_a_release_is_checked(lbctl: Lbctl) -> None:
    write(LAYOUTS["flux Kustomization"] | {"clusters/dev/sync.yaml": flux_kustomization("./base")})
    assert [one.values for one in find(read(["."])[0])] == [{}, VALUES]
    assert codes(lbctl) == (1, ["helm-rejected"])


def test_a_vendored_chart_is_not_the_users_configuration(lbctl: Lbctl) -> None:
    shutil.copytree(CHART, "charts/metallb-py")
    write({"a.yaml": argo({"path": "charts/metallb-py"})})
    assert codes(lbctl) == (0, [])
    assert "Upgrade" not in lbctl("migrate plan .")[1]


def test_a_values_file_takes_its_namespace_from_the_command_line(lbctl: Lbctl) -> None:
    write({"values.yaml": {"speaker": {"logLevel": "info"}}, "pool.yaml": pool("192.0.2.0/28", namespace="edge")})
    assert lbctl("migrate plan .")[0] == 1
    status, output = lbctl("migrate plan . -n edge")
    assert status == 0
    assert " --reuse-values --namespace edge\n" in output


INLINE = {"configInline": {"address-pools": [{"name": "main", "protocol": "layer2", "addresses": ["192.0.2.0/28"]}]}}
OTHER_TOOLS = {
    "patch.yaml": resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "metallb", spec={"values": {"controller": {"a": 1}}}),
    "parent.yaml": flux(chart={"spec": {"chart": "platform"}}, values={"metallb": VALUES}),
    "values-map.yaml": resource("v1", "ConfigMap", "v", data={"values.yaml": TEXT}),
    "fleet.yaml": {"helm": {"chart": "metallb", "valuesFiles": ["x.yaml"]}},
    "playbook.yaml": [{"tasks": [{"kubernetes.core.helm": {"chart_ref": "metallb/metallb"}}]}],
    "k0s.yaml": resource("helm.k0sproject.io/v1beta1", "Chart", "lb", spec={"chartName": "metallb/metallb"}),
    "crossplane.yaml": resource(
        "helm.crossplane.io/v1beta1", "Release", "lb", spec={"forProvider": {"chart": {"name": "metallb"}}}
    ),
    "main.tf": 'resource "helm_release" "lb" {\n  chart = "metallb"\n}\n',
    "install.sh": "helm upgrade --install lb metallb/metallb --set speaker.frr.enabled=false\n",
}


@pytest.mark.parametrize("name", OTHER_TOOLS)
def test_possible_helm_values_files_are_reported(lbctl: Lbctl, name: str) -> None:
    write({f"a/{name}": OTHER_TOOLS[name], "b/pool.yaml": pool("192.0.2.0/28"), "b/l2.yaml": L2})
    found = json.loads(lbctl("check -o json .")[1])
    assert [one["file"] for one in found if one["code"] == "helm-unread"] == [f"a/{name}"]
    status, output = lbctl("migrate plan .")
    assert (status != 0, name in output, "Ready" in output, "Upgrade" in output) == (True, True, False, False)


def test_the_values_of_a_patch_are_checked_without_its_release(lbctl: Lbctl) -> None:
    write({"patch.yaml": resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "lb", spec={"values": INLINE})})
    status, output = lbctl("check patch.yaml")
    assert (status, "configInline" in output) == (1, True)


POOL_PARAMETERS = {"name": "main", "protocol": "layer2", "addresses[0]": "192.0.2.0/28"}


@pytest.mark.parametrize(
    "release",
    [
        flux(values=INLINE),
        argo(
            {
                "chart": "metallb",
                "helm": {
                    "parameters": [
                        {"name": f"configInline.address-pools[0].{key}", "value": one} for key, one in POOL_PARAMETERS.items()
                    ]
                },
            }
        ),
        argo(
            {
                "chart": "metallb",
                "helm": {
                    "valuesObject": {"configInline": {"address-pools": [{"name": "main", "protocol": "layer2"}]}},
                    "parameters": [{"name": "configInline.address-pools[0].addresses", "value": "{192.0.2.0/28}"}],
                },
            }
        ),
    ],
)
def test_config_inline_is_found_and_converted_however_it_is_set(lbctl: Lbctl, release: dict[str, Any]) -> None:
    write({"release.yaml": release, "plain.yaml": INLINE})
    status, output = lbctl("migrate plan release.yaml")
    assert (status, "configInline" in output) == (1, True)
    converted = lbctl("migrate convert release.yaml")
    assert converted == lbctl("migrate convert plain.yaml")
    assert "192.0.2.0/28" in converted[1]


@pytest.mark.parametrize("command", ["check", "migrate plan"])
@pytest.mark.parametrize("key", ["lanPool", "speakers"])
def test_parent_chart_values_are_preserved(lbctl: Lbctl, command: str, key: str) -> None:
    write({"edge/Chart.yaml": WRAPPER, "edge/values.yaml": {"lb": {key: ["192.0.2.0/28"]}}})
    (line,) = (one for one in lbctl(f"{command} .")[1].splitlines() if f" {key}: " in one)
    assert line.endswith("(keep it if the templates of a parent chart read it)")


@pytest.mark.parametrize("resources", [[pool("192.0.2.0/28")], [yaml.safe_dump(pool("192.0.2.0/28"))]])
def test_resources_that_only_the_old_chart_renders_are_a_prerequisite(lbctl: Lbctl, resources: list[Any]) -> None:
    write({"metallb/values.yaml": {"speaker": {}, "extraDeploy": resources}})
    status, output = lbctl("migrate plan .")
    assert (status, "to the value extraObjects" in output, "remove it" in output) == (1, True, False)


def speakers_with(limit: dict[str, Any]) -> dict[str, Any]:
    container = {"name": "speaker", "image": "quay.io/metallb/speaker:v0.16.1", "resources": {"limits": limit}}
    return resource("apps/v1", "DaemonSet", "speaker", spec={"template": {"spec": {"containers": [container]}}})


@pytest.mark.parametrize(
    ("document", "too_small"),
    [
        ({"speaker": {"resources": {"limits": {"memory": "32Mi"}}}}, "speaker.resources.limits.memory"),
        ({"speaker": {"resources": {"limits": {"cpu": 0.02}}}}, "speaker.resources.limits.cpu"),
        ({"speaker": {"bgpResources": {"limits": {"memory": "32Mi"}}}}, "speaker.bgpResources.limits.memory"),
        ({"controller": {"resources": {"limits": {"memory": "50M"}}}}, "controller.resources.limits.memory"),
        ({"speaker": {"resources": {"limits": {"cpu": 1, "memory": "100Mi"}}}}, ""),
        (speakers_with({"memory": "100Mi"}), "resources.limits.memory"),  # Below the request in manifests/.
        (speakers_with({"memory": "1Gi"}), ""),
        (
            resource("v1", "LimitRange", "l", spec={"limits": [{"type": "Container", "default": {"memory": "64Mi"}}]}),
            "default.memory",
        ),
        (resource("v1", "LimitRange", "l", "web", spec={"limits": [{"type": "Container", "max": {"memory": "64Mi"}}]}), ""),
    ],
)
def test_limits_too_small_for_the_pods_are_a_prerequisite(lbctl: Lbctl, document: dict[str, Any], too_small: str) -> None:
    write({"metallb/values.yaml": document, "l2.yaml": L2, "pool.yaml": pool("192.0.2.0/28")})
    status, output = lbctl("migrate plan .")
    assert (status, f"{too_small}: " in output and "too small" in output) == ((1, True) if too_small else (0, False))


def test_limits_are_compared_with_the_requests_of_the_manifests() -> None:
    documents = [one for file in (ROOT / "manifests/base").glob("[34]0-*.yaml") for one in yaml.safe_load_all(file.read_text())]
    first = [one["spec"]["template"]["spec"]["containers"][0] for one in documents if "template" in one.get("spec", {})]
    assert {one["name"]: one["resources"]["requests"] for one in first} == limits.REQUESTED


TO_EDGE = [{"target": {"kind": "Kustomization"}, "patch": "[{op: add, path: /spec/targetNamespace, value: edge}]"}]


@pytest.mark.parametrize(
    "parent",
    [
        {"syncs/kustomization.yaml": {"resources": ["sync.yaml"], "patches": TO_EDGE}},
        {"cluster/root.yaml": flux_kustomization("./syncs", patches=TO_EDGE)},
    ],
    ids=["kustomize", "flux"],
)
def test_patch_sets_the_target_namespace(lbctl: Lbctl, parent: dict[str, Any]) -> None:
    write({"syncs/sync.yaml": flux_kustomization("./app"), "app/release.yaml": flux() | {"metadata": {"name": "lb"}}})
    write({"app/pool.yaml": pool("192.0.2.0/28", namespace="")})
    assert "namespace is assumed" in lbctl("migrate plan .")[1]
    write(parent)
    assert "Upgrade of release edge/lb" in lbctl("migrate plan .")[1]
    assert codes(lbctl) == (0, ["unannounced"])


def chained_bases(levels: int) -> dict[str, Any]:
    """Kustomizations that each reach the next one by two paths."""
    files = {f".bases/{level}/kustomization.yaml": {"resources": [f"../{level + 1}"] * 2} for level in range(levels)}
    return files | {"kustomization.yaml": {"resources": [".bases/0"]}, f".bases/{levels}/pool.yaml": pool("wrong")}


DEEP_PATCH = [{"target": {"kind": "HelmRelease"}, "patch": f"[{{op: add, path: /spec/values{'/a' * 2000}, value: 1}}]"}]
TOO_DEEP = {
    "values": {"values.yaml": "speaker: " + "{a: " * 900 + "}" * 900},
    "beyond the parser": {"values.yaml": "speaker: " + "[" * 100_000},
    "patch": {"release.yaml": flux(), "kustomization.yaml": {"resources": ["release.yaml"], "patches": DEEP_PATCH}},
    "kustomizations": chained_bases(110),
}


@pytest.mark.parametrize("command", ["check", "migrate plan", "migrate convert"])
@pytest.mark.parametrize("name", TOO_DEEP)
def test_deep_nesting_is_rejected(lbctl: Lbctl, monkeypatch: pytest.MonkeyPatch, command: str, name: str) -> None:
    monkeypatch.delenv("LBCTL_DEBUG")
    write(TOO_DEEP[name])
    status, output = lbctl(f"{command} .")
    assert status == 2
    assert "nested too deeply" in output


def test_shared_bases_are_read_once(lbctl: Lbctl) -> None:
    write(chained_bases(40))
    assert "spec.addresses[0]" in lbctl("check .")[1]


def test_overlong_version_is_unknown(lbctl: Lbctl) -> None:
    write({"release.yaml": flux(chart={"spec": {"chart": "metallb", "version": "0.14." + "9" * 6000}})})
    assert "version is unknown" in lbctl("migrate plan .")[1]
