"""The page about leaving ingress-nginx, as a reader does what it says, while a client keeps asking at the address."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from lab.clients.kubectl import INGRESS_MANIFESTS, documents
from tests.e2e.conftest import Lab
from tests.e2e.installed import clear, install
from tests.e2e.pages import LAB, ROOT, Step, run, steps, unchecked

PAGE = ROOT / "docs" / "how-to" / "leave-ingress-nginx.md"
HAPROXY = ROOT / "docs" / "examples" / "haproxy.yaml"
ASK = "while [ ! -e {0}/enough ]; do curl -s -f -m 20 -o /dev/null http://192.168.20.20/ && echo ok || echo failed; done > {0}/answers"


def the_shop() -> list[dict[str, Any]]:
    """A web server, its Service, and the Ingress that ingress-nginx serves."""
    labels = {"app": "shop"}
    pod = {"containers": [{"name": "nginx", "image": "nginx:latest", "ports": [{"name": "http", "containerPort": 80}]}]}
    template = {"metadata": {"labels": labels}, "spec": pod}
    backend = {"service": {"name": "shop", "port": {"number": 80}}}
    meta = {"name": "shop", "namespace": "default"}
    return [
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": meta,
            "spec": {"selector": {"matchLabels": labels}, "template": template},
        },
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": meta,
            "spec": {"selector": labels, "ports": [{"port": 80, "targetPort": "http"}]},
        },
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": meta,
            "spec": {"ingressClassName": "nginx", "defaultBackend": backend},
        },
    ]


def before(home: Path) -> list[Step]:
    """A cluster in which ingress-nginx serves the shop at 192.168.20.20, and a client that asks there all the time."""
    (home / "shop.yaml").write_text(yaml.safe_dump_all(the_shop()))
    return unchecked(
        f'lbctl() {{ {ROOT}/.venv/bin/python -m cli "$@"; }}',
        f'curl() {{ {LAB} exec client -- curl "$@"; }}',
        "kubectl apply -f docs/tutorial/iptool.yaml -f manifests/ingress-nginx -f ~/shop.yaml",
        "kubectl rollout status daemonset/ingress-nginx-controller -n ingress-nginx",
        "curl -s -f -m 2 --fail-early 'http://192.168.20.20/?[1-20]'",
        f"{LAB} exec client -- bash -c '{ASK.format(home)}' & asking=$!",
    )


@pytest.mark.needs("root", "nft", "nginx", "haproxy")
def test_documented_migration_loses_no_request(lab: Lab, tmp_path: Path) -> None:
    (first,), page = steps(PAGE.read_text().partition("## ")[0]), steps(PAGE.read_text().partition("## ")[2])
    back = next(number for number, step in enumerate(page) if step.command.startswith("lbctl handover"))
    todo = [*before(tmp_path), *page[:back], first, *page[back:], Step("touch ~/enough; wait $asking", "...")]
    install(lab)
    clear(lab)
    run(todo, tmp_path, limit_s=500, lab=lab.paths)
    made = [*the_shop(), *documents([HAPROXY, INGRESS_MANIFESTS])]
    lab.user.delete_documents(one for one in made if one["kind"] in {"Deployment", "DaemonSet", "Service", "Ingress"})
    clear(lab)
    answers = (tmp_path / "answers").read_text().split()
    assert answers.count("ok") > 20
    assert "failed" not in answers
