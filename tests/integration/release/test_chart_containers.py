"""The chart's values give containers that start with the features asked for, or are rejected with the reason."""

from __future__ import annotations

import base64
import re
from typing import Any

import pytest
import yaml

from controller import settings as controller
from memberlist.extensions import PROFILE_NAMES
from speaker import settings as speaker
from tests.integration.release.helm import NAMESPACE, template
from tests.support.installs.manifests import by_name
from tools.release.chart import CHART
from tools.release.product import ROOT


def rendered(values: str) -> dict[str, Any]:
    """Return the Pod specs of the controller and the speaker, and all objects."""
    found = by_name(filter(None, yaml.load_all(template(values), yaml.CSafeLoader)))
    workloads = {"controller": "Deployment", "speaker": "DaemonSet"}
    return {name: found[kind, NAMESPACE, name]["spec"]["template"]["spec"] for name, kind in workloads.items()} | {"all": found}


def test_every_flag_that_the_manual_recommends_has_a_value() -> None:
    pages = [
        path
        for folder in ("how-to", "explanation", "troubleshooting", "networks")
        for path in (ROOT / "docs" / folder).glob("*.md")
    ]
    named = {flag for path in pages for flag in re.findall(r"--([a-z-]+)", path.read_text())}
    ours = {flag.name for flag in (*controller.FLAGS, *speaker.FLAGS)} - {"namespace", "kubeconfig"}  # As kubectl's.
    templates = "".join(path.read_text() for path in (CHART / "templates").rglob("*.*"))
    assert named & ours - set(re.findall(r"- --([a-z-]+)", templates)) == {"ml-bindport"}  # The chart sets its variable.
    assert f"One of: {', '.join((speaker.AUTO, *PROFILE_NAMES))}\n" in (CHART / "values.yaml").read_text()


def test_the_daemons_accept_the_flags_and_variables_of_the_values() -> None:
    found = rendered("""
        controller: {extraArgs: [--lease-duration, 30s], extraEnv: [{name: A, value: 1}, {name: B, value: false}], replicas: 2}
        speaker:
          gratuitousARPInterval: 60
          returnPath: {markShift: 8, priority: 300, table: 900}
          memberlist: {profile: subsecond}
          extraArgs: [--log-level=debug]
          extraEnv: [{name: C, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        tls: {webhookSecret: own, webhookCA: PEM}
    """)
    first, second = (found[name]["containers"][0] for name in ("controller", "speaker"))
    one = controller.settings(first["args"][1:], {})
    assert (one.lease.duration_s, one.cert_rotation) == (30, False)
    assert {"name": "webhook-certificate", "mountPath": str(one.cert_dir), "readOnly": True} in first["volumeMounts"]
    other = speaker.read([*second["args"][1:], "--node-name=a", "--ml-bindaddr=::1", "--ml-labels=a"], {})
    assert other.gossip is not None
    assert (other.gratuitous_interval_s, other.gossip.profile, other.log_level) == (60, "subsecond", "debug")
    assert first["env"][-2:] == [{"name": "A", "value": "1"}, {"name": "B", "value": "false"}]
    assert second["env"][-1] == {"name": "C", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}
    hooks = found["all"]["ValidatingWebhookConfiguration", "", "metallb-webhook-configuration"]["webhooks"]
    hooks.append(found["all"]["CustomResourceDefinition", "", "bgppeers.metallb.io"]["spec"]["conversion"]["webhook"])
    assert {base64.b64decode(hook["clientConfig"]["caBundle"]) for hook in hooks} == {b"PEM"}


def test_without_layer_2_both_containers_run_as_the_pods_user_and_can_read_their_files() -> None:
    pod = rendered("speaker: {layer2: false, securityContext: {runAsNonRoot: true, runAsUser: 999}}")["speaker"]
    assert pod["securityContext"].items() >= {"runAsNonRoot": True, "runAsUser": 999, "fsGroup": 65534}.items()
    contexts = [one["securityContext"] for one in pod["containers"]]
    assert [(one.get("runAsUser"), one["capabilities"]) for one in contexts] == [(None, {"drop": ["ALL"]})] * 2
    assert contexts[1]["runAsGroup"] != 0


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ("speaker: {securityContext: {runAsNonRoot: true}}", "speaker.layer2=false"),
        ("speaker: {layer2: false, securityContext: {runAsUser: 0}}", "contradicts runAsNonRoot"),
        ("speaker: {layer2: false, bgp: false}", "nothing would be announced"),
        ("{speaker: {layer2: false}, trafficSteering: {enabled: true}}", "traffic steering needs"),
        ("speaker: {gratuitousARPInterval: 1m}", "number of seconds"),
        ("speaker: {memberlist: {mlBindAddrOverride: eth0}}", "use an IP address"),
        ("speaker: {extraArgs: [--traffic-steering=true]}", "set trafficSteering.enabled"),
        ("prometheus: {metricsPort: 7946}", "mlBindPort must be different"),
        ("controller: {livenessProbe: {port: 9443}}", "9443 must be different"),
        ("tls: {cipherSuites: TLS_AES_128_GCM_SHA256}", "minVersion=VersionTLS12"),
        ("tls: {minVersion: '1.2'}", "not one of VersionTLS12"),
        ("tls: {curvePreferences: '29, X25519'}", '"X25519" is not one of'),
        ("tls: {webhookSecret: own}", "set both"),
    ],
)
def test_a_value_that_cannot_work_is_rejected_with_the_reason(values: str, reason: str) -> None:
    with pytest.raises(AssertionError, match=reason):
        template(values)
