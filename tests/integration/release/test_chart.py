"""The chart as the real helm renders it: the same objects as the manifests, from any values that MetalLB's charts accept."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import yaml

from lab.harness.site import BASIC
from tests.integration.release.helm import EVERYTHING, NAMESPACE, Values, ignored, images, template
from tests.support.installs.manifests import MANIFESTS, Objects, by_name, with_components
from tests.support.installs.newest_metallb import NEWEST
from tests.support.marks import LONG
from tools.release.chart import CHART, generated
from tools.release.chart_archive import package_chart
from tools.release.product import product

OTHERS = {
    "extraObjects": [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x"}}],
    "scope": "LoadBalancer",
    "logLevel": "debug",
    "naming": "metallb-py",
    "validationFailurePolicy": "Fail",
    "profile": "fast",
    "minVersion": "VersionTLS12",
    "curvePreferences": "29",
    "mlBindAddrOverride": "192.0.2.1",
    "thresholds": [{"percent": 50}],
}


def objects(text: str) -> Objects:
    return by_name(filter(None, yaml.load_all(text, yaml.CSafeLoader)))


def comparable(found: Objects) -> Objects:
    """Drop what only the chart adds, and the order of flags."""
    found.pop(("Namespace", "", NAMESPACE), None)
    for one in found.values():
        del one["metadata"]
        spec = one.get("spec", {})
        spec.pop("jobLabel", None)
        spec.pop("matchConditions", None)
        if pod := spec.get("template"):
            pod["metadata"]["labels"] = {key: value for key, value in pod["metadata"]["labels"].items() if "/" not in key}
            pod["spec"]["containers"][0]["args"].sort()
    return found


def test_the_generated_files_are_up_to_date_and_none_is_a_link() -> None:
    assert [name for name, text in generated().items() if (CHART / name).read_text() != text] == [], "run `make generate`"
    assert [path for path in CHART.rglob("*") if path.is_symlink()] == []


@pytest.mark.needs("kubectl")
def test_the_defaults_render_the_manifests(tmp_path: Path) -> None:
    assert comparable(objects(template("prometheus: {scrapeAnnotations: true}"))) == comparable(with_components(tmp_path))


@pytest.mark.needs("kubectl")
def test_the_switches_render_the_components(tmp_path: Path) -> None:
    names = [
        path.name for path in (MANIFESTS / "components").iterdir() if not path.name.startswith(("ingress-nginx", "without-"))
    ]
    service_monitors = objects((MANIFESTS / "components" / "prometheus" / "service-monitors.yaml").read_text())
    assert comparable(objects(template(EVERYTHING))) == comparable(with_components(tmp_path, *names) | service_monitors)


@pytest.mark.needs("kubectl")
@pytest.mark.parametrize(
    ("flags", "components"),
    [
        ("--set=recommended.enabled=false", BASIC),
        ("--set=recommended.trafficSteering=false", ["without-traffic-steering"]),
        ("--set=trafficSteering.enabled=false", ["without-traffic-steering"]),
        ("--set=fastFailover.enabled=false", ["without-fast-failover"]),
        ("--set=recommended.enabled=true,fastFailover.enabled=false,trafficSteering.enabled=false", []),
        ("--kube-version=1.29.4", ["without-fast-failover"]),
        ("--kube-version=1.29.4 --set=recommended.enabled=true", ["without-fast-failover"]),
        ("--api-versions=security.openshift.io/v1", BASIC),
    ],
)
def test_a_declined_or_impossible_feature_gets_no_permission(tmp_path: Path, flags: str, components: list[str]) -> None:
    chart = template("prometheus: {scrapeAnnotations: true}", *flags.split())
    assert comparable(objects(chart)) == comparable(with_components(tmp_path, *components))


@pytest.mark.parametrize(
    ("flag", "left_out"),
    [
        ("--kube-version=1.29.4", ["fastFailover"]),
        ("--set=speaker.memberlist.enabled=false", ["fastFailover", "trafficSteering"]),
        ("--set=speaker.wanConfig=true", ["fastFailover"]),
        ("--set=speaker.layer2=false", ["trafficSteering"]),
        ("--set=rbac.create=false", ["fastFailover"]),
        ("--set=rbac.create=false,recommended.enabled=true", []),
    ],
)
def test_the_chart_names_what_it_leaves_out(flag: str, left_out: list[str]) -> None:
    text = template("", flag)
    assert re.findall(r"(?m)^# left out: (\w+)", text) == left_out
    assert ("--fast-failover" in text) == ("fastFailover" not in left_out)
    assert ("--traffic-steering" in text) == ("trafficSteering" not in left_out)


@pytest.mark.parametrize(
    ("values", "volumes"),
    [
        ("tls: {webhookSecret: own, webhookCA: pem}", ["webhook-certificate"]),
        (
            "controller: {extraContainers: [{name: sidecar, image: i, volumeMounts: [{name: run, mountPath: /sockets}]}]}",
            ["run"],
        ),
        ("controller: {extraArgs: [--status-socket=/run/metallb/own.sock]}", ["run"]),
        ("controller: {extraEnv: [{name: METALLB_STATUS_SOCKET, value: ''}]}", ["run"]),
    ],
)
def test_the_controller_gets_an_empty_dir_only_for_values_that_rely_on_it(values: str, volumes: list[str]) -> None:
    pod = objects(template(values))["Deployment", NAMESPACE, "controller"]["spec"]["template"]["spec"]
    container = pod["containers"][0]
    assert [volume["name"] for volume in pod["volumes"]] == volumes
    assert [mount["name"] for mount in container["volumeMounts"]] == volumes
    assert ("controller.sock" in str(container["env"])) == (volumes != ["run"])


@pytest.mark.parametrize("name", ["manifests/ipaddresspools.yaml", "manifests/alerts.yaml", "defaults.yaml"])
def test_a_missing_file_fails_the_render(tmp_path: Path, name: str) -> None:
    chart = shutil.copytree(CHART, tmp_path / "chart")
    (chart / name).unlink()
    with pytest.raises(AssertionError, match=f"{name} is missing"):
        template(EVERYTHING, chart=chart)


def test_the_archive_defaults_to_the_built_image(tmp_path: Path) -> None:
    image = "registry.example.org/lb:nightly"
    (tmp_path / "chart.tgz").write_bytes(package_chart(product(image)))
    assert images(template(chart=tmp_path / "chart.tgz")) == images(template("image:", chart=tmp_path / "chart.tgz")) == {image}


def leaves(values: Mapping[str, Any], *above: str) -> Iterator[tuple[tuple[str, ...], Any]]:
    for key, value in values.items():
        if isinstance(value, dict) and value:
            yield from leaves(value, *above, key)
        else:
            yield (*above, key), value


def another(key: str, value: object) -> object:
    """A value that is not the usual one."""
    if key in OTHERS:
        return OTHERS[key]
    match value:
        case bool():
            return not value
        case int():
            return value + 1
        case list():
            return [{"name": "x", "key": "x"}]
        case dict():
            return {"a": "b"} if key != "image" else {"repository": "example.org/metallb-py"}
    return "other"


def with_value(values: Values, path: tuple[str, ...], value: object) -> Values:
    key, *rest = path
    inner = with_value(values.get(key) or {}, tuple(rest), value) if rest else value
    return values | {key: inner}


def test_every_value_has_an_effect() -> None:
    everything = yaml.safe_load(EVERYTHING) | {"naming": "metallb", "crds": {"enabled": False}}
    everything |= {"fastFailover": {"enabled": True, "scope": "All"}, "trafficSteering": {"enabled": True}}
    need_memberlist = {"fastFailover": {}, "trafficSteering": {}}
    without = everything | need_memberlist
    current = dict(leaves(yaml.safe_load((CHART / "values.yaml").read_text()))) | dict(leaves(everything))
    tested_elsewhere = {"frr-k8s", "confirm", "recommended", "cipherSuites", "layer2", "webhookSecret", "webhookCA"}
    del current["speaker", "bgpResources"], current["speaker", "frr", "resources"]  # There is no BGP container here.
    changed = {
        path: with_value(everything if path[0] in need_memberlist else without, path, another(path[-1], value))
        for path, value in list(current.items())[:: 1 if LONG else 4]
        if not tested_elsewhere & {*path}
    }
    before = {True: template(everything), False: template(without)}
    with ThreadPoolExecutor(2) as pool:
        rendered = zip(changed, pool.map(template, changed.values()), strict=True)
        assert [path for path, text in rendered if text == before[path[0] in need_memberlist] or ignored(text)] == []


def test_only_frr_related_metallb_values_are_ignored() -> None:
    defaults = dict(leaves(yaml.safe_load((CHART / "values.yaml").read_text())))
    values: Values = {}
    for path in (tuple(key.split(".")) for key in NEWEST["values"].split()):
        values = with_value(values, path, defaults.get(path, 17472))
    for component in ("controller", "speaker"):
        values[component]["image"]["repository"] = "example.org/metallb-py"
    assert [key for key in ignored(template(values)) if "frr" not in key] == [
        "speaker.bgpDebounceTimeout",
        "speaker.initContainers",
        "speaker.reloader",
    ]


@pytest.mark.parametrize(
    ("values", "keys"),
    [
        (
            "{psp: {create: false}, existingConfigMap: pools, speaker: {metrics: {enabled: true}}}",
            "existingConfigMap psp speaker.metrics",
        ),
        ("{crds: {global: {}}, global: {a: b}, enabled: true, configInline: {}}", ""),
        ("{tls: null, prometheus: {serviceMonitor: null}, speaker: {memberlist: null, labels: [], resources: null}}", ""),
        ("{image: metallb, speaker: {bgp: {asn: 64512}}, controller: {webhookMode: ''}}", "image speaker.bgp"),
        (
            "speaker: {readinessProbe: {port: 1, periodSecond: 1}}",
            "speaker.readinessProbe.periodSecond speaker.readinessProbe.port",
        ),
    ],
)
def test_leftover_empty_and_misshapen_values_change_nothing_and_are_listed(values: str, keys: str) -> None:
    text = template(values)
    assert ignored(text) == keys.split()
    assert objects(text) == objects(template())


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        (
            "{controller: {tlsCipherSuites: TLS_AES_128_GCM_SHA256}, prometheus: {rbacProxy: {}, speakerMetricsTLSSecret: s}}",
            "tls: {minVersion: VersionTLS12, cipherSuites: TLS_AES_128_GCM_SHA256, speakerMetricsTLSSecret: s}",
        ),
        ("prometheus: {podMonitor: {enabled: true, interval: 30}}", "prometheus: {podMonitor: {enabled: true, interval: 30s}}"),
        (
            "speaker: {nodeSelector: {lb: true}, labels: {n: 20240101}}",
            "speaker: {nodeSelector: {lb: 'true'}, labels: {n: '20240101'}}",
        ),
        (
            (
                "frr-k8s: {prometheus: {serviceAccount: p, namespace: m, serviceMonitor: {enabled: true, "
                "additionalLabels: {a: b}}}}"
            ),
            (
                "prometheus: {serviceAccount: p, namespace: m, serviceMonitor: {enabled: true, "
                "speaker: {additionalLabels: {a: b}}}}"
            ),
        ),
    ],
)
def test_other_spellings_are_translated(theirs: str, ours: str) -> None:
    assert template(theirs) == template(ours)


def test_null_removes_the_controllers_fixed_user() -> None:
    controller = objects(template("controller: {securityContext: {runAsUser: null}}"))["Deployment", NAMESPACE, "controller"]
    context = controller["spec"]["template"]["spec"]["securityContext"]
    assert (context.get("runAsUser"), context["runAsNonRoot"]) == (None, True)


@pytest.mark.parametrize(
    ("release", "values", "fullname", "app"),
    [
        ("my-metallb", "", "my-metallb", "metallb"),
        ("lb", "nameOverride: x", "lb-x", "x"),
        ("lb", "fullnameOverride: x", "x", "metallb"),
    ],
)
def test_metallb_naming_gives_its_names_and_selectors(release: str, values: str, fullname: str, app: str) -> None:
    found = objects(template(values, "--set=naming=metallb,fastFailover.enabled=true", release=release))
    spec = found["DaemonSet", NAMESPACE, f"{fullname}-speaker"]["spec"]
    selector = {"app.kubernetes.io/name": app, "app.kubernetes.io/instance": release, "app.kubernetes.io/component": "speaker"}
    assert spec["selector"]["matchLabels"] == selector
    assert spec["template"]["spec"]["volumes"][0]["secret"]["secretName"] == f"{fullname}-memberlist"
    (condition,) = found["ValidatingAdmissionPolicy", "", f"{fullname}-fast-failover"]["spec"]["matchConditions"]
    assert f":{NAMESPACE}:{spec['template']['spec']['serviceAccountName']}'" in condition["expression"]


def test_the_values_of_a_release_without_a_marking_scope_do_not_widen_it(tmp_path: Path) -> None:
    chart = shutil.copytree(CHART, tmp_path / "chart")
    (chart / "values.yaml").write_text("{recommended: {enabled: false}, fastFailover: {enabled: true}}")  # As --reuse-values.
    assert re.findall("--fast-failover.*|all-services", template(chart=chart)) == ["--fast-failover"]


def test_pods_have_the_label_that_names_the_job() -> None:
    found = objects(template("prometheus: {podMonitor: {enabled: true}}"))
    labels = found["DaemonSet", NAMESPACE, "speaker"]["spec"]["template"]["metadata"]["labels"]
    assert labels[found["PodMonitor", NAMESPACE, "speaker"]["spec"]["jobLabel"]] == "metallb"


def test_as_a_subchart_it_leaves_the_parents_values_alone(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts" / "metallb-py")
    dependency = {"name": "metallb-py", "alias": "metallb", "version": "*", "condition": "metallb.enabled"}
    (tmp_path / "Chart.yaml").write_text(
        yaml.safe_dump({"apiVersion": "v2", "name": "site", "version": "1.0.0", "dependencies": [dependency]})
    )
    (tmp_path / "templates").mkdir()
    (tmp_path / "templates" / "own.yaml").write_text("# parent sees {{ .Values.metallb.enabled }}")
    text = template("metallb: {enabled: true, naming: metallb}", chart=tmp_path, release="site")
    assert ("DaemonSet", NAMESPACE, "site-metallb-speaker") in objects(text)
    assert "parent sees true" in text


def test_without_lookup_frr_k8s_needs_confirmation_and_keeps_its_metric_names() -> None:
    served = "--api-versions=frrk8s.metallb.io/v1beta1"
    with pytest.raises(AssertionError, match="Pruning removes a bundled frr-k8s"):
        template("naming: metallb", served)
    assert "METALLB_BGP_TYPE, value: frr-k8s" in template("{naming: metallb, migration: {confirm: true}}", served)
    assert "METALLB_BGP_TYPE" not in template("", served)


@pytest.mark.parametrize(
    ("flags", "remedy"),
    [
        ("--set=configInline.peers=x", "lbctl migrate convert"),
        ("--set=fastFailover.enabled=true --kube-version=1.29.4", "Kubernetes 1.30"),
        ("--set=fastFailover.enabled=true,speaker.memberlist.enabled=false", "memberlist.enabled=true"),
        ("--set-string=recommended.enabled=false", "boolean"),
        ("--set-string=fastFailover.enabled=false", "boolean"),
        ("--set=fastFailover.scope=all", "LoadBalancer"),
    ],
)
def test_harmful_values_are_rejected_with_the_remedy(flags: str, remedy: str) -> None:
    with pytest.raises(AssertionError, match=remedy):
        template("", *flags.split())


def test_argo_cd_and_flux_prune_nothing_that_holds_pools(tmp_path: Path) -> None:
    everything = [*objects(template()).values(), *with_components(tmp_path).values()]
    holders = [document for document in everything if document["kind"] in {"CustomResourceDefinition", "Namespace"}]
    assert {document["kind"] for document in holders} == {"CustomResourceDefinition", "Namespace"}
    for document in holders:
        annotations = document["metadata"]["annotations"]
        assert annotations["argocd.argoproj.io/sync-options"] == "Prune=false,Delete=false"
        assert annotations["kustomize.toolkit.fluxcd.io/prune"] == "disabled"


def test_without_a_controller_edits_stay_possible() -> None:
    found = objects(template("{controller: {enabled: false}, speaker: {secretName: own}}"))
    hooks = found["ValidatingWebhookConfiguration", "", "metallb-webhook-configuration"]["webhooks"]
    assert {hook["failurePolicy"] for hook in hooks} == {"Ignore"}


def test_the_delete_webhook_never_blocks_namespace_deletion() -> None:
    found = objects(template("crds: {validationFailurePolicy: Fail}"))
    hooks = found["ValidatingWebhookConfiguration", "", "metallb-webhook-configuration"]["webhooks"]
    assert {("DELETE" in hook["rules"][0]["operations"], hook["failurePolicy"]) for hook in hooks} == {
        (True, "Ignore"),
        (False, "Fail"),
    }


@pytest.mark.parametrize(
    ("values", "left_out"),
    [
        ("controller: {enabled: false}", {"MetalLBNoLeader"}),
        ("controller: {webhookMode: onlywebhook}", {"MetalLBNoLeader"}),
        ("speaker: {enabled: false}", {"MetalLBAddressNotAnnounced"}),
        ("controller: {replicas: 2}", set()),
    ],
)
def test_no_alert_watches_a_component_that_is_turned_off(values: str, left_out: set[str]) -> None:
    found = objects(template(values, "--set=prometheus.prometheusRule.enabled=true"))
    alerts = {one["alert"] for one in found["PrometheusRule", NAMESPACE, "metallb"]["spec"]["groups"][0]["rules"]}
    assert {"MetalLBNoLeader", "MetalLBAddressNotAnnounced"} - alerts == left_out


@pytest.mark.parametrize(
    ("usage", "percents"),
    [
        ({}, []),
        ({"enabled": True}, ["75", "85", "95"]),
        ({"excludePools": "full"}, ["75", "85", "95"]),
        ({"enabled": False, "thresholds": [{"percent": 60}]}, []),
    ],
)
def test_a_filling_pool_alerts_only_those_who_ask(usage, percents) -> None:
    rendered = template({"prometheus": {"prometheusRule": {"enabled": True, "addressPoolUsage": usage}}})
    assert re.findall(r"alert: MetalLBAddressPoolUsage(\d+)Percent", rendered) == percents


def test_pool_alerts_take_thresholds_severities_and_exclusions() -> None:
    usage = {"thresholds": [{"percent": 60, "labels": {"severity": "info"}}], "excludePools": "vlan75-.*"}
    found = objects(template({"prometheus": {"prometheusRule": {"enabled": True, "addressPoolUsage": usage}}}))
    (rule,) = (
        one for one in found["PrometheusRule", NAMESPACE, "metallb"]["spec"]["groups"][0]["rules"] if "Usage" in one["alert"]
    )
    assert (rule["alert"], rule["labels"]) == ("MetalLBAddressPoolUsage60Percent", {"severity": "info"})
    assert rule["expr"].count('_total{pool!~"vlan75-.*"}') == rule["expr"].count("_total") == 4
    assert rule["expr"].endswith("> 60")


@pytest.mark.parametrize(
    ("values", "limits"),
    [
        ("speaker: {frr: {resources: {limits: {memory: 1Gi, cpu: 0.5}}}}", {"memory": "1Gi", "cpu": 0.5}),
        ("speaker: {frr: {resources: {limits: {memory: 30000000, cpu: 5m}}}}", {"memory": "128Mi", "cpu": "250m"}),
        ("speaker: {bgpResources: {limits: {memory: 80Mi}}, frr: {resources: {limits: {cpu: 1}}}}", {"memory": "80Mi"}),
        ("{naming: metallb, speaker: {resources: {limits: {memory: 200M}}}}", {"memory": "200M"}),
        ("speaker: {resources: {limits: {memory: 200M}}}", None),
    ],
)
def test_limits_of_the_bgp_container(values: str, limits: Values | None) -> None:
    (speakers,) = (found for found in objects(template(values)).values() if found["kind"] == "DaemonSet")
    _, bgp = speakers["spec"]["template"]["spec"]["containers"]
    assert bgp["resources"].get("limits") == limits


@pytest.mark.parametrize("limit", [0, 25])
def test_both_workloads_take_a_revision_history_limit(limit: int) -> None:
    rendered = objects(template({component: {"revisionHistoryLimit": limit} for component in ("controller", "speaker")}))
    assert rendered["Deployment", NAMESPACE, "controller"]["spec"]["revisionHistoryLimit"] == limit
    assert rendered["DaemonSet", NAMESPACE, "speaker"]["spec"]["revisionHistoryLimit"] == limit


def test_the_alert_about_a_missing_controller_has_the_releases_namespace() -> None:
    rendered = objects(template("prometheus: {prometheusRule: {enabled: true}}", "--namespace=edge"))
    rules = rendered["PrometheusRule", "edge", "metallb"]["spec"]["groups"][0]["rules"]
    (no_leader,) = (rule for rule in rules if rule["alert"] == "MetalLBNoLeader")
    assert '"namespace", "edge"' in no_leader["expr"]
