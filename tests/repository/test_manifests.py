"""The manifests give the same objects however they are applied, and the Kustomize components can be combined."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from lab.clients.kubectl import basic_documents
from lab.harness.site import BASIC
from tests.support.installs.manifests import MANIFESTS, built, by_name, with_components
from tests.support.marks import system
from tools.release.manifest import combined_manifest
from tools.release.product import product

COMPONENTS = sorted(path.name for path in (MANIFESTS / "components").iterdir() if path.name not in BASIC)

pytestmark = [system, pytest.mark.needs("kubectl")]


def test_the_folders_kustomize_and_the_one_file_install_the_same() -> None:
    files = [path for folder in ("crds", "base") for path in sorted((MANIFESTS / folder).glob("*.yaml"))]
    applied = by_name(document for path in files for document in yaml.safe_load_all(path.read_text()))
    assert applied == built(MANIFESTS) == by_name(yaml.safe_load_all(combined_manifest(product())))


def test_the_overlay_its_components_and_the_lab_give_the_same_basic_install(tmp_path: Path) -> None:
    assert built(MANIFESTS / "overlays" / "basic") == with_components(tmp_path, *BASIC) == by_name(basic_documents())


def test_folders_that_are_applied_as_they_are_hold_nothing_but_objects() -> None:
    found = [path for name in ("crds", "base", "ingress-nginx") for path in (MANIFESTS / name).glob("*.y*ml")]
    kinds = {document["kind"] for path in found for document in yaml.safe_load_all(path.read_text())}
    assert not kinds & {"Kustomization", "Component"}


def test_all_components_go_together(tmp_path: Path) -> None:
    plain, found = built(MANIFESTS), with_components(tmp_path, *COMPONENTS)
    assert plain.keys() < found.keys()
    speaker = found["DaemonSet", "metallb-system", "speaker"]["spec"]["template"]["spec"]
    assert [one["name"] for one in speaker["containers"]] == ["speaker"]
    controller = found["Deployment", "metallb-system", "controller"]["spec"]
    assert controller["replicas"] == 2
    assert "--lease-duration=4s" in controller["template"]["spec"]["containers"][0]["args"]
    assert ("PodMonitor", "metallb-system", "speaker") in found
    assert ("Service", "ingress-nginx", "ingress-nginx-controller") in found
    everywhere = found["ClusterRole", "", "ingress-nginx"]["rules"]
    assert all("secrets" not in rule["resources"] for rule in everywhere)


def test_ingress_nginx_finds_its_configmaps_in_the_namespace_that_it_watches(tmp_path: Path) -> None:
    found = with_components(tmp_path, "ingress-nginx", "ingress-nginx-one-namespace")
    (container,) = found["DaemonSet", "ingress-nginx", "ingress-nginx-controller"]["spec"]["template"]["spec"]["containers"]
    flags = dict(flag.split("=") for flag in container["args"][1:])
    read = {("ConfigMap", *value.split("/")) for flag, value in flags.items() if flag.endswith("configmap")}
    assert len(read) == 3
    assert read == {key for key in found if key[:2] == ("ConfigMap", flags["--watch-namespace"])}
