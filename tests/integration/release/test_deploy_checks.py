"""`make deploy DRY_RUN=1` with a real API server, Helm and kubectl. The nodes claim to be kind's, so they need no SSH."""

from __future__ import annotations

import asyncio
import base64
import json
import os
import re
import time
from collections.abc import Iterator

import pytest
import trustme
import yaml

from lab.apiserver.server import running
from lab.cluster import binaries
from lab.cluster.relay import Listen
from lab.runtime.processes import GO_ENV
from lab.waiting import wait_for
from tests.integration.release.helm import template
from tests.support.installs.clone import FAILED, Clone, command
from tests.support.marks import long
from tests.support.ports import free_port
from tests.support.programs import skip_if_missing
from tools.deploy import admission, helm, history, ingress, installation, plan, services, values
from tools.deploy.cluster import Cluster
from tools.deploy.records import Record
from tools.deploy.shell import DeployError

HELM = "helm upgrade --install metallb charts/metallb-py -n metallb-system --create-namespace"
REPOSITORY = "localhost/metallb-py"
INFO = {"speaker": {"logLevel": "info"}}


def add_node(clone: Clone, number: int, ready: str) -> None:
    node = {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": f"n{number}", "labels": {"uplink": "a"}},
        "spec": {"providerID": f"kind://docker/test/n{number}"},
        "status": {
            "addresses": [{"type": "InternalIP", "address": f"192.0.2.1{number}"}],
            "conditions": [{"type": "Ready", "status": ready}],
            "nodeInfo": {"architecture": "amd64"},
        },
    }
    clone.shell(f"echo '{json.dumps(node)}' | kubectl create -f -")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clone]:
    folder = tmp_path_factory.mktemp("deploy")
    with skip_if_missing():
        path = f"{binaries.install()}:{os.environ['PATH']}"
    with running([Listen("127.0.0.1", free_port())], folder / "api") as server:
        asyncio.run(server.until_ready())
        environment = {"PATH": path, "HOME": str(folder), "KUBECONFIG": str(server.kubeconfig), "BUILDER": "apt"}
        clone = Clone(folder / "clone", environment | GO_ENV)
        clone.add_program("kind", "exit 1")
        add_node(clone, 1, "True")
        yield clone


@pytest.fixture
def clone(site: Clone) -> Clone:
    site.values.unlink(missing_ok=True)
    return site


def test_a_dry_run_shows_the_change_and_makes_none(clone: Clone) -> None:
    printed = clone.deploy("""DRY_RUN=1 POOL="'192.0.2.20 - 39'" INGRESS=Yes""")
    assert "rbac.asking: (unset) → true" in printed
    assert "192.0.2.20-192.0.2.39 (20 IPs)" in printed
    assert "$ kubectl" not in printed
    assert not clone.values.exists()
    assert clone.shell("helm list --short --all-namespaces") == ""


@pytest.mark.parametrize(
    ("variables", "text", "cause"),
    [
        ("NAMESPACE=lb", "", "has no variable NAMESPACE"),
        ("IMAGE_ONLY=1 INGRESS=1", "", "INGRESS would have no effect"),
        ("POOL=192.0.2.20 192.0.2.39", "", "neither a variable nor a target"),
        ("POOL=192.0.2.240/24", "", "192.0.2.0-192.0.2.255 (256 IPs)"),
        ("", "speaker: {nodeHealth.enabled: false}", "would ignore `speaker.nodeHealth.enabled`"),
        ("", "speaker: {nodeHealth: false}", "would ignore `speaker.nodeHealth`"),
        ("", "speaker: {nodeSelector: {edge: a}}", "no speaker would run"),
        ("", "speaker: {resources: {requests: {cpu: 2}, limits: {cpu: 1}}}", "the API server would reject"),
        pytest.param("", "speaker: {logLevel: loud}", "$ helm upgrade", marks=long),
    ],
)
def test_a_mistake_stops_the_checks(clone: Clone, variables: str, text: str, cause: str) -> None:
    clone.values.write_text(text)
    assert cause in clone.deploy(f"DRY_RUN=1 {variables}", FAILED)


NO_HOST_NETWORK = """
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-host-network}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [apps], apiVersions: [v1], operations: [CREATE], resources: [daemonsets]}]
    namespaceSelector: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [metallb-system]}]}
  validations: [{expression: "!has(object.spec.template.spec.hostNetwork)"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-host-network}
spec: {policyName: no-host-network, validationActions: [Deny]}
"""


def test_a_policy_for_other_namespaces_does_not_stop_an_installation(clone: Clone) -> None:
    (clone.folder / "policy.yaml").write_text(NO_HOST_NETWORK)
    (clone.folder / "speaker.yaml").write_text(template({}, "--show-only=templates/speaker/daemonset.yaml"))
    elsewhere = "sed /namespace:/d speaker.yaml | kubectl create --dry-run=server -f - || true"
    clone.shell("kubectl create -f policy.yaml")
    try:
        wait_for(lambda: "denied request" in clone.shell(elsewhere), "the policy to take effect")
        clone.deploy("DRY_RUN=1")
    finally:
        clone.shell("kubectl delete -f policy.yaml")


def test_advice_reaches_the_cluster_of_the_run_from_any_shell(clone: Clone) -> None:
    add_node(clone, 2, "False")
    context = clone.shell("kubectl config current-context").strip()
    (advice,) = re.findall(r"`(kubectl .*)`", clone.deploy("DRY_RUN=1", FAILED))
    assert f"--context={context}" in advice
    clone.shell(f"KUBECONFIG=/dev/null {advice}")
    assert clone.shell("kubectl get nodes -o name").split() == ["node/n1"]


@long
def test_a_release_without_a_record_keeps_what_helm_has_set(clone: Clone) -> None:
    clone.values.write_text("rbac: {asking: true}\nspeaker: {nodeSelector: {edge: null, uplink: a}}")
    wait_for(lambda: time.time() > clone.values.stat().st_ctime + 1, "a later second, to which Helm may round")
    clone.shell(f"{HELM} -f values.yaml && {HELM} --reuse-values --set rbac.asking=false")
    both = "rbac.asking: false in the release, true in the file"
    assert both in clone.deploy("DRY_RUN=1")
    clone.values.touch()
    assert both in clone.deploy("DRY_RUN=1", FAILED)
    assert "rbac.asking: false → true" in clone.deploy("DRY_RUN=1 OVERWRITE=rbac.asking")
    clone.shell("helm uninstall metallb -n metallb-system")


@pytest.fixture
def installed(clone: Clone, monkeypatch) -> Iterator[Cluster]:
    """A cluster to which INFO was deployed, with the clone as the working directory."""
    for name, value in clone.environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(clone.folder)
    (clone.folder / "build/deploy").mkdir(parents=True, exist_ok=True)
    cluster = Cluster(clone.shell("kubectl config current-context").strip())
    helm.create_namespace(cluster)
    run_helm(cluster, INFO)
    yield cluster
    clone.shell("helm uninstall metallb -n metallb-system")


def run_helm(cluster: Cluster, in_file: dict, *, force_conflicts: bool = False) -> None:
    all_values = helm.with_image(in_file, REPOSITORY, "build")
    helm.upgrade(cluster, installation.Release(), all_values, history.description(in_file), force_conflicts=force_conflicts)


def test_an_edited_workload_stops_the_checks_until_helm_may_replace_the_edit(clone: Clone, installed: Cluster) -> None:
    release = installation.find(installed)
    rehearsal = helm.rehearse(installed, release, INFO, REPOSITORY, "")
    clone.shell("kubectl rollout restart daemonset/speaker -n metallb-system")
    assert not admission.check(installed, release, rehearsal, [], clone.values)

    read = "kubectl get daemonset/speaker -n metallb-system -o json"
    clone.shell(f"{read} | sed s/log-level=info/log-level=debug/ | kubectl replace --field-manager=kubectl-edit -f -")
    with pytest.raises(DeployError, match=r"(?s)of DaemonSet/speaker were edited.*kubectl-edit.*args") as stop:
        admission.check(installed, release, rehearsal, [], clone.values)
    assert "OVERWRITE=OBJECTS" in stop.value.remedy
    forces_conflicts = admission.check(installed, release, rehearsal, ["OBJECTS"], clone.values)
    assert "log-level=debug" in clone.shell(read)
    run_helm(installed, INFO, force_conflicts=forces_conflicts)
    assert "log-level=debug" not in clone.shell(read)


def test_an_own_webhook_ca_joins_the_injected_one_without_overwrite(clone: Clone, installed: Cluster) -> None:
    webhooks = "validatingwebhookconfiguration/metallb-webhook-configuration"
    own_ca = trustme.CA().cert_pem.bytes()
    injected_ca = trustme.CA().cert_pem.bytes()
    injected = base64.b64encode(injected_ca).decode()

    def patch(what: str, path: str, value: object) -> None:
        change = json.dumps([{"op": "add", "path": path, "value": value}])
        clone.shell(f"kubectl patch {what} -n metallb-system --field-manager=MetalLB --type=json -p '{change}'")

    patch("secret/metallb-webhook-cert", "/data", {"ca.crt": injected})
    patch(webhooks, "/webhooks/0/clientConfig/caBundle", injected)
    release = installation.find(installed)
    with_own = INFO | {"tls": {"webhookSecret": "own", "webhookCA": own_ca.decode()}}
    rehearsal = helm.rehearse(installed, release, with_own, REPOSITORY, "")
    assert base64.b64encode(own_ca + b"\n" + injected_ca).decode() in rehearsal.manifest
    assert admission.check(installed, release, rehearsal, [], clone.values)

    patch(webhooks, "/webhooks/0/timeoutSeconds", 9)
    with pytest.raises(DeployError, match="timeoutSeconds"):
        admission.check(installed, release, rehearsal, [], clone.values)


def test_the_service_to_try_has_a_ready_endpoint(clone: Clone, installed: Cluster, capsys) -> None:
    for host, (name, ready) in enumerate([("broken", False), ("working", True)], 20):
        clone.shell(f"kubectl create service loadbalancer {name} --tcp=80")
        status = {"status": {"loadBalancer": {"ingress": [{"ip": f"192.0.2.{host}"}]}}}
        clone.shell(f"kubectl patch service/{name} --subresource=status -p '{json.dumps(status)}'")
        endpoint_slice = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["198.51.100.1"], "conditions": {"ready": ready}}],
        }
        clone.shell(f"echo '{json.dumps(endpoint_slice)}' | kubectl create -f -")
    services.report(installed, "", "")
    clone.shell("kubectl delete services,endpointslices broken working")
    assert "Try default/working" in capsys.readouterr().out


@long
def test_an_edited_crd_that_an_uninstall_has_kept_stops_the_checks(clone: Clone, installed: Cluster) -> None:
    clone.shell("helm uninstall metallb -n metallb-system")
    release = installation.Release()
    rehearsal = helm.rehearse(installed, release, INFO, REPOSITORY, "")
    assert not admission.check(installed, release, rehearsal, [], clone.values)

    edit = [{"op": "add", "path": "/spec/versions/0/schema/openAPIV3Schema/description", "value": "edited"}]
    clone.shell(f"kubectl patch crd ipaddresspools.metallb.io --type=json -p '{json.dumps(edit)}'")
    with pytest.raises(DeployError, match=r"of CustomResourceDefinition/ipaddresspools\.metallb\.io were edited"):
        admission.check(installed, release, rehearsal, [], clone.values)
    run_helm(installed, INFO, force_conflicts=admission.check(installed, release, rehearsal, ["OBJECTS"], clone.values))


@long
@pytest.mark.usefixtures("installed")
def test_an_edit_of_the_controllers_nodes_stops_the_checks(clone: Clone) -> None:
    terms = [{"matchExpressions": [{"key": "uplink", "operator": "Exists"}]}]
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}
    patch = {"spec": {"template": {"spec": {"affinity": affinity}}}}
    clone.shell(f"kubectl patch deployment/controller -n metallb-system -p '{json.dumps(patch)}'")
    assert "fields of Deployment/controller were edited" in clone.deploy("DRY_RUN=1", FAILED)


@long
def test_a_shared_file_that_may_revert_another_clones_values_stops_the_checks(clone: Clone, installed: Cluster) -> None:
    def merged(in_file: dict, record: Record, *overwrite: str) -> dict:
        clone.values.write_text(json.dumps(in_file))
        file = values.Values(clone.values, json.dumps(in_file))
        return plan._merge(installed, installation.find(installed), file, record, overwrite).values

    first_clone = Record(values=INFO, revision=1)
    by_hand = {"rbac": {"asking": True}}
    clone.shell(f"{HELM} --reuse-values --set rbac.asking=true --wait --timeout=1s", 1)  # No Pod runs here.
    clone.shell(f"{HELM} --reuse-values --set rbac.asking=true")
    helm.upgrade(installed, installation.Release(), INFO | by_hand, history.description(INFO))
    assert merged(INFO, first_clone) == INFO | by_hand, "another clone has deployed the same file"

    changed = {"speaker": {"logLevel": "info", "ignoreExcludeLB": True}}
    helm.upgrade(installed, installation.Release(), changed | by_hand, history.description(changed))
    for record in (first_clone, Record()):
        assert merged(changed, record) == changed | by_hand
        with pytest.raises(DeployError, match="out of date") as stop:
            merged(INFO, record)
        assert stop.value.remedy.endswith("OVERWRITE=speaker.ignoreExcludeLB.")
    assert merged(INFO, first_clone, "speaker.ignoreExcludeLB") == INFO | by_hand


def test_helm_without_the_kubeconfig_of_kubectl_is_told_where_k3s_has_it(clone: Clone) -> None:
    kubectl = clone.shell("command -v kubectl").strip()
    clone.add_program("kubectl", f'KUBECONFIG={clone.environment["KUBECONFIG"]} exec {kubectl} "$@"')
    try:
        printed = clone.shell(f"env -u KUBECONFIG {command('DRY_RUN=1')}", FAILED)
    finally:
        (clone.folder / "bin/kubectl").unlink()
    assert "Helm may lack its kubeconfig" in printed
    assert "/etc/rancher/k3s/k3s.yaml" in printed


@pytest.fixture
def with_ingress(clone: Clone, monkeypatch, tmp_path) -> Iterator[Cluster]:
    """A cluster with the bundle, of which the working directory has a copy."""
    for name, value in clone.environment.items():
        monkeypatch.setenv(name, value)
    cluster = Cluster(clone.shell("kubectl config current-context").strip())
    clone.shell(f"mkdir -p {tmp_path}/build/deploy; cp -rL manifests {tmp_path}")
    monkeypatch.chdir(tmp_path)
    clone.shell(f"kubectl get namespace {ingress.NAMESPACE} || kubectl create namespace {ingress.NAMESPACE}")
    ingress.apply(cluster, ingress.inspect(cluster, "").to_apply)
    yield cluster
    delete_ingress(clone)


def delete_ingress(clone: Clone) -> None:
    """Leave the namespace, whose deletion no controller would finish."""
    bundle = yaml.safe_load_all(clone.shell(f"kubectl kustomize {ingress.BUNDLE}"))
    names = [ingress.name_of(document) for document in bundle if document["kind"] != "Namespace"]
    clone.shell(f"kubectl delete --ignore-not-found --wait=false -n {ingress.NAMESPACE} {' '.join(names)}")


def restore_only(clone: Clone, kinds: str, edit: str = "") -> None:
    """Leave of the bundle what a backup of some kinds brings back. `edit` is a script for sed."""
    clone.shell(f"kubectl get {kinds} -n {ingress.NAMESPACE} -o yaml > backup.yaml")
    delete_ingress(clone)
    clone.shell(f"sed '{edit}' backup.yaml | kubectl create -f -")


def test_ingress_is_installed_around_a_customized_service_and_config_map(clone: Clone, with_ingress: Cluster) -> None:
    kubectl = f"kubectl -n {ingress.NAMESPACE}"
    restore_only(clone, "services", "s/targetPort: https/targetPort: http/")
    clone.shell(f"{kubectl} create configmap {ingress.NAME} --from-literal=use-http2=false")
    read_own_objects = f"{kubectl} get service,configmap {ingress.NAME} -o yaml"
    before = clone.shell(read_own_objects)

    restored = ingress.inspect(with_ingress, "")
    assert f"stay as they are: ConfigMap/{ingress.NAME}, Service/{ingress.NAME}" in restored.summary
    ingress.apply(with_ingress, restored.to_apply)
    assert not ingress.inspect(with_ingress, "").missing
    assert clone.shell(read_own_objects) == before

    clone.shell("kubectl delete ingressclass nginx")
    assert "IngressClass/nginx (missing)" in ingress.inspect(with_ingress, "").summary


def test_a_customized_daemon_set_without_its_service_account_is_no_installation(clone: Clone, with_ingress: Cluster) -> None:
    restore_only(clone, "services,daemonsets", "s/grace-period=5/grace-period=6/")
    with pytest.raises(DeployError, match="not installed"):
        ingress.inspect(with_ingress, "")


def test_only_an_untouched_or_restored_ingress_bundle_is_upgraded(clone: Clone, with_ingress: Cluster, tmp_path) -> None:
    cluster = with_ingress
    patch = f"kubectl patch -n {ingress.NAMESPACE}"
    assert ingress.inspect(cluster, "").state is ingress.State.CURRENT

    restore_only(clone, "services")
    restored = ingress.inspect(cluster, "")
    assert restored.state is ingress.State.MISSING
    ingress.apply(cluster, restored.to_apply)

    clone.shell(f"""{patch} service/{ingress.NAME} -p '{{"spec": {{"ports": [{{"name": "git", "port": 2222}}]}}}}'""")
    file = tmp_path / ingress.BUNDLE / "20-controller.yaml"
    file.write_text(file.read_text().replace("grace-period=5", "grace-period=6"))
    newer = ingress.inspect(cluster, "")
    assert newer.state is ingress.State.OUTDATED, "add the bundle's digest to ingress.KNOWN_DIGESTS"
    ingress.apply(cluster, newer.to_apply)
    assert ingress.inspect(cluster, "").state is ingress.State.CURRENT

    flag = [{"op": "add", "path": "/spec/template/spec/containers/0/args/-", "value": "--enable-ssl-passthrough"}]
    clone.shell(f"{patch} daemonset/{ingress.NAME} --type=json -p '{json.dumps(flag)}'")
    assert ingress.inspect(cluster, newer.digest).state is ingress.State.CUSTOMIZED

    components = [f"manifests/components/{name}" for name in ("ingress-nginx", "ingress-nginx-one-namespace")]
    (tmp_path / "kustomization.yaml").write_text(json.dumps({"components": components}))
    clone.shell(f"kubectl apply -k {tmp_path}")
    assert ingress.inspect(cluster, newer.digest).state is ingress.State.CUSTOMIZED


@pytest.mark.parametrize(("repository", "nodes"), [("localhost/metallb-py", ["n1", "n2"]), ("example.org/metallb-py", [])])
def test_the_controller_stays_on_the_nodes_with_a_local_image(repository: str, nodes: list[str]) -> None:
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    own = {"matchExpressions": [{"key": "zone", "operator": "Exists"}]}
    controller = {"imageNodes": ["n1", "n2"], "affinity": {"nodeAffinity": {required: {"nodeSelectorTerms": [own]}}}}
    values = {"image": {"repository": repository}, "controller": controller}
    deployment = yaml.safe_load(template(values, "--show-only=templates/controller/deployment.yaml"))
    terms = deployment["spec"]["template"]["spec"]["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"]
    narrowed = [own | {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]} for node in nodes]
    assert terms == (narrowed or [own])
