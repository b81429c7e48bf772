"""A switch from MetalLB's manifest, the plan's rollback without a saved file, and the conversion that the guide shows.

MetalLB's own speakers play their part where they are offered. Elsewhere ours do, started as MetalLB's are: by its manifest's
names, flags and labels.
"""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

import pytest
import yaml

from lab.clients.kubectl import basic_documents
from tests.support.manual.pages import LAB, ROOT, Step, run, steps, unchecked
from tests.support.programs import METALLB

PAGE = ROOT / "docs" / "how-to" / "migrate-from-metallb.md"
VERSION = "v0.16.2"
SERVICES = ("first", "second", "third")
ADDRESSES = "kubectl get services -o jsonpath='{.items[*].status.loadBalancer.ingress[*].ip}'"
RIGHTS = [
    {"apiGroups": ["metallb.io"], "resources": ["*"], "verbs": ["*"]},
    {"apiGroups": [""], "resources": ["configmaps", "pods", "secrets"], "verbs": ["get", "list", "watch"]},
]


def metallbs_manifest() -> str:
    """What MetalLB's manifest installs, as far as the lab can run it: one container for each part, without BGP's."""
    documents = list(basic_documents())
    for one in documents:
        if one["kind"] in {"DaemonSet", "Deployment"}:
            pod = one["spec"]["template"]["spec"]
            container = pod["containers"][0]
            flags = container["args"][1:]
            command, more = [f"/{container['name']}"], dict[str, Any]()
            if one["kind"] == "DaemonSet" and METALLB.offered():
                path = str(METALLB.speaker(VERSION))
                command = ["python3", "-c", f"import os; os.execv({path!r}, [{path!r}, *{flags!r}])"]
                more = {"startupProbe": None, "livenessProbe": None, "readinessProbe": None}
            image = f"registry.example.org/metallb/{VERSION}/metallb-py"
            env = [variable for variable in container["env"] if variable["name"] != "METALLB_BGP_STARTER"]
            pod["containers"] = [
                container | more | {"image": image, "command": command, "args": [] if more else flags, "env": env}
            ]
    return yaml.safe_dump_all([*documents, *rights()])


def rights() -> list[dict[str, Any]]:
    """What MetalLB's speakers read and ours do not."""
    about = {"apiVersion": "rbac.authorization.k8s.io/v1", "metadata": {"name": "pod-lister", "namespace": "metallb-system"}}
    reference = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "pod-lister"}
    subjects = [{"kind": "ServiceAccount", "name": "speaker", "namespace": "metallb-system"}]
    return [
        about | {"kind": "Role", "rules": RIGHTS},
        about | {"kind": "RoleBinding", "roleRef": reference, "subjects": subjects},
    ]


def before(home: Path) -> list[Step]:
    """A cluster in which MetalLB runs, and three Services that have addresses."""
    (home / "metallb-native.yaml").write_text(metallbs_manifest())
    specification = {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}]}
    services = [{"apiVersion": "v1", "kind": "Service", "metadata": {"name": one}, "spec": specification} for one in SERVICES]
    (home / "services.yaml").write_text(yaml.safe_dump_all(services))
    has_address = "--for=jsonpath='{.status.loadBalancer.ingress[0].ip}'"
    return [
        Step(f"eval $({LAB} up | grep export)", ""),
        Step(f'lbctl() {{ {shlex.quote(str(ROOT))}/.venv/bin/python -m lbctl "$@" 2> >(grep -v "^cluster: " >&2); }}', ""),
        Step("kubectl apply -f ~/metallb-native.yaml", "..."),
        Step("kubectl rollout status deployment/controller -n metallb-system --timeout=60s", "..."),
        Step("kubectl rollout status daemonset/speaker -n metallb-system --timeout=60s", "..."),
        Step("kubectl apply -f docs/tutorial/iptool.yaml", "..."),
        Step("kubectl apply -f ~/services.yaml", "..."),
        Step(f"kubectl wait {has_address} --timeout=60s service {' '.join(SERVICES)}", "..."),
        Step(f"before=$({ADDRESSES})", ""),
    ]


@pytest.mark.needs("root", "nft")
def test_a_switch_and_the_printed_rollback_keep_all_ips(tmp_path: Path) -> None:
    """The lab runs only images with our name, so lbctl sees no MetalLB to plan for, or to save."""
    _, convert = steps(PAGE.read_text())
    move = unchecked(
        "kubectl apply -k manifests/",
        "kubectl rollout status daemonset/speaker -n metallb-system",
        "lbctl migrate plan | sed -n '/^To roll back:/,/^$/p' | grep '^  ' > ~/rollback.sh",
        "cp ~/metallb-native.yaml ~/$(grep -o 'metallb-rollback-[0-9a-f]*.yaml' ~/rollback.sh | sort -u)",
        "(cd ~ && . ./rollback.sh)",
    )
    old_configuration = Step("kubectl apply -f tests/unit/lbctl/migrate/files/metallb-layer2.yaml", "...")
    same_ips = Step(f'[ "$({ADDRESSES})" = "$before" ]', "")
    run([*before(tmp_path), *move, same_ips, old_configuration, convert], tmp_path, limit_s=500)
