"""lbctl on a workstation, with only a kubeconfig and kubectl's flags, against a real API server."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from controller.gateways.observe import GATEWAYS
from lab.waiting import until
from lbctl.facts import api
from lbctl.facts.workloads import CSI_DRIVERS, PERSISTENT_VOLUMES
from lbctl.routes.read import OTHER_ROUTES
from metallb_py.kube.resources import (
    ENDPOINT_SLICES,
    EVENTS,
    INGRESSES,
    L2_ADVERTISEMENTS,
    NAMESPACES,
    NODES,
    PODS,
    SECRETS,
    SERVICE_L2_STATUSES,
    SERVICES,
)
from tests.integration.controller.gateways import DEFINITION, LISTENER
from tests.integration.lbctl.commands import lbctl
from tests.integration.lbctl.traefik import KINDS, definition
from tests.integration.permissions import allow, bind_reader, binding, create, documents
from tests.support.api_servers import define
from tests.support.builders import NAMESPACE, a_pool_document, an_l2_document
from tests.support.controller.cluster import Cluster, a_cluster

ANNOUNCED = "Announced by n2"


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    """A cluster with one Service that has an external IP and a ServiceL2Status from n2."""
    for name in ("KUBECONFIG", "METALLB_STATUS_SOCKET", "KUBERNETES_SERVICE_HOST"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("METALLB_LAB", str(tmp_path / "none"))
    monkeypatch.setenv("HOME", str(tmp_path))
    async with a_cluster(tmp_path) as made:
        await made.pool()
        await made.client.create(L2_ADVERTISEMENTS, an_l2_document(), namespace=NAMESPACE)
        await made.service()
        async with made.controlled():
            await made.address()
            await made.quiet()
        await made.add(SERVICE_L2_STATUSES, "l2-1")
        await made.set_status(SERVICE_L2_STATUSES, "l2-1", node="n2", serviceName="web", serviceNamespace="default")
        yield made


async def test_every_verb_answers_from_the_api_server_alone(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    where = ("--kubeconfig", str(cluster.server.kubeconfig))
    expected = {
        "explain svc/web": (0, ANNOUNCED),
        "explain svc web": (0, ANNOUNCED),
        "explain 192.168.20.20": (0, ANNOUNCED),
        "status": (1, "1 total, 1 with an external IP, 1 announced"),  # No Pods run here.
        "who 192.168.20.20": (0, "default/web has 192.168.20.20 from pool default, announced by n2"),
        "who 192.168.20.21": (1, "No Service uses 192.168.20.21 (in pool default)"),
        "services -A": (0, "default/web  192.168.20.20"),
        "pools": (0, "default  1       2"),
        "peers": (0, "No BGPPeers"),
        "members": (1, "NODE"),
        "events svc/web": (0, 'IPAllocated: Assigned IP ["192.168.20.20"]'),
    }
    for command, (status, said) in expected.items():
        assert (command, await lbctl(*command.split(), *where)) == (command, status)
        assert said in " ".join(capsys.readouterr().out.split("\n  "))


async def publish(cluster: Cluster, ip: str) -> None:
    status = {"loadBalancer": {"ingress": [{"ip": ip}]}}
    await cluster.client.patch(INGRESSES, "shop", {"status": status}, namespace="default", subresource="status")


async def serve(cluster: Cluster, service: str) -> None:
    await cluster.endpoint(service, "n2")
    await cluster.client.patch(ENDPOINT_SLICES, f"{service}-1", {"ports": [{"name": "http", "port": 80}]}, namespace="default")


@pytest.fixture
async def shop(cluster: Cluster, capsys: pytest.CaptureFixture[str]):
    """Adds an Ingress behind the Service web. Runs lbctl, and returns its exit status and output."""
    backend = {"service": {"name": "shop", "port": {"number": 80}}}
    spec = {"defaultBackend": backend, "tls": [{"secretName": "shop-tls"}]}
    await cluster.add(INGRESSES, "shop", {"namespace": "default"}, spec=spec)
    await serve(cluster, "web")

    async def run(line: str) -> tuple[int, str]:
        capsys.readouterr()
        status = await lbctl("--kubeconfig", str(cluster.server.kubeconfig), *line.split())
        printed = capsys.readouterr()
        return status, printed.out or printed.err

    return run


async def test_only_the_events_that_lbctl_shows_are_read(cluster: Cluster, shop) -> None:
    subjects = {
        "Pod default/app": False,
        "Deployment default/app": False,
        "Ingress default/shop": False,
        "Service default/other": True,
        "Node n1": True,
        "Namespace team": True,
        f"DaemonSet {NAMESPACE}/speaker": True,
    }
    for number, subject in enumerate(subjects):
        kind, key = subject.split()
        namespace, _, name = key.rpartition("/")
        about = {"kind": kind, "namespace": namespace, "name": name}
        where = {"namespace": namespace or "default"}
        await cluster.add(EVENTS, f"e{number}", where, involvedObject=about, type="Warning", reason="Trouble")
    facts = await api.read(cluster.client, lb_namespace=NAMESPACE, namespace="default")
    read = [event.object for event in facts.events if event.reason == "Trouble"]
    assert sorted(read) == sorted(subject for subject, is_shown in subjects.items() if is_shown)
    await publish(cluster, "192.168.20.20")
    assert "Trouble" in (await shop("explain ingress/shop"))[1]


async def test_explain_follows_an_ingress_to_its_backend(cluster: Cluster, shop) -> None:
    async def expect(line: str, status: int, said: str) -> None:
        exit_status, output = await shop(line)
        assert said in output
        assert exit_status == status

    for verb in ("explain", "probe"):
        await expect(f"{verb} ingress/shpo", 1, "Ingress default/shpo not found, nor Service ingress/shpo")
        await expect(f"{verb} httproute/shop", 1, "its CRD is installed")
        await expect(f"{verb} httproute/shop -n team", 1, "HTTPRoute team/shop not found")
    await expect("explain ingress/shop", 1, "Ingress default/shop has no address")
    await expect("probe ingress/shop", 1, "no request was sent")
    await publish(cluster, "192.168.20.20")
    await expect("explain ingress/shop", 1, "Service default/shop does not exist")
    await cluster.service("shop", type="ClusterIP")
    for subject in ("ingress/shop", "svc/shop", "http://192.168.20.20/cart"):
        await expect(f"explain {subject}", 1, "Fails at backend default/shop:80 (endpoints)")
    await serve(cluster, "shop")
    await expect("explain ingress/shop", 0, "Ingress default/shop has 192.168.20.20.\nService default/web\n")
    await expect("explain ingress/shop", 0, "Secret default/shop-tls does not exist")
    await cluster.add(SECRETS, "shop-tls", {"namespace": "default"}, stringData={"tls.key": "private"})
    await expect("explain ingress/shop", 0, "Secret default/shop-tls exists")
    assert (await cluster.client.metadata(SECRETS, "shop-tls", "default")).data is None


async def test_a_backend_keeps_the_json_keys_of_a_service_and_needs_no_external_ip(cluster: Cluster, shop) -> None:
    await publish(cluster, "192.168.20.20")
    await cluster.service("shop", type="ClusterIP")
    await cluster.service("database", type="ClusterIP")
    _, backend = await shop("explain svc/shop -o json")
    _, other = await shop("explain svc/database -o json")
    assert json.loads(backend).keys() >= json.loads(other).keys()
    assert "LB018" in other
    assert "LB018" not in backend


async def test_explain_follows_a_gateway_to_its_service_and_class(cluster: Cluster, shop) -> None:
    await define(cluster.client, DEFINITION)
    await cluster.add(GATEWAYS, "main", spec={"gatewayClassName": "missing", "listeners": [LISTENER]})
    await cluster.set_status(GATEWAYS, "main", addresses=[{"value": "192.168.20.20"}])
    status, output = await shop(f"explain gateway/main -n {NAMESPACE}")
    assert ANNOUNCED in output
    assert "GatewayClass missing does not exist" in output
    assert "no route is attached" in output
    assert status == 1


async def test_the_hops_that_a_tenant_may_not_read_are_not_tested(cluster: Cluster, shop) -> None:
    await publish(cluster, "192.168.20.21")
    await cluster.service("shop", type="ClusterIP")
    get_ingress = {"apiGroups": ["networking.k8s.io"], "resources": ["ingresses"], "verbs": ["get"]}
    list_services = {"apiGroups": [""], "resources": ["services"], "verbs": ["list"]}
    await allow(cluster, "tenant", get_ingress, list_services, namespace="default")
    status, output = await shop("explain ingress/shop --as tenant -o json")
    states = {hop["hop"]: hop["state"] for hop in json.loads(output)["hops"]}
    assert states == dict.fromkeys(("class", "rule", "Service"), "OK") | dict.fromkeys(
        ("address", "TLS", "endpoints", "settings", "application", "policy"), "not tested"
    )
    assert status == 2
    assert (await shop("explain http://192.168.20.21/ --as tenant"))[0] == 2
    status, output = await shop("explain ingress shop --as nobody")
    assert "cannot read Ingress default/shop" in output
    assert status == 2


async def test_a_tenant_finds_its_service_in_a_namespace_named_like_a_kind(cluster: Cluster, shop) -> None:
    await cluster.add(NAMESPACES, "ingress")
    await cluster.add(SERVICES, "shop", {"namespace": "ingress"}, spec={"ports": [{"port": 80}]})
    await allow(cluster, "tenant", {"apiGroups": [""], "resources": ["services"], "verbs": ["list"]}, namespace="ingress")
    _, output = await shop("explain ingress/shop --as tenant -o json")
    assert json.loads(output)["service"] == "ingress/shop"


async def test_what_if_names_the_permissions_that_the_reader_roles_lack(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    await bind_reader(cluster, "reader")
    what_if = ("what-if", "--kubeconfig", str(cluster.server.kubeconfig), "--as", "reader")
    for flags in ((), ("--fail-above=1h",), ("-o", "json")):
        assert await lbctl(*what_if, *flags) == 2
        assert "no permission to list ingresses and pods in all namespaces" in capsys.readouterr().err
    await allow(cluster, "reader", {"apiGroups": ["networking.k8s.io"], "resources": ["ingresses"], "verbs": ["list"]})
    assert await lbctl(*what_if) == 2
    assert "no permission to list pods in all namespaces" in capsys.readouterr().err


async def test_the_application_reader_may_list_the_routes_of_every_installed_kind(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    kinds = [KINDS["IngressRoute"], KINDS["GRPCRoute"]]
    await define(cluster.client, *map(definition, kinds))
    for kind in kinds:
        await cluster.add(kind, "shop", {"namespace": "default"}, spec={})
    await cluster.add(NODES, "n2")
    await bind_reader(cluster, "reader")
    what_if = ("what-if", "-o", "json", "--kubeconfig", str(cluster.server.kubeconfig), "--as", "reader")
    assert await lbctl(*what_if) == 2
    gaps = " ".join(json.loads(capsys.readouterr().out)["gaps"])
    assert ("grpcroutes" in gaps, "ingressroutes" in gaps, "httproutes" in gaps) == (True, True, False)

    (role,) = documents("components/application-reader/role.yaml")
    await create(cluster, role, binding("ClusterRole", role["metadata"]["name"], "reader"))
    await lbctl(*what_if)
    printed = capsys.readouterr()
    assert "no permission to list" not in printed.err
    assert [row["kind"] for row in json.loads(printed.out)["outages"]] == ["GRPCRoute", "IngressRoute", "Service"]
    granted = {(group, name) for rule in role["rules"] for group in rule["apiGroups"] for name in rule["resources"]}
    assert granted >= {(group, name) for group, names in OTHER_ROUTES.items() for name in names}


async def test_partial_rbac_is_reported_and_output_stays_correct(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    may = [{"apiGroups": [""], "resources": ["services"], "verbs": ["list"]}]
    may.append({"apiGroups": ["metallb.io"], "resources": ["servicel2statuses"], "verbs": ["list"]})
    await allow(cluster, "somebody", *may)
    where = ("--kubeconfig", str(cluster.server.kubeconfig), "--as", "somebody")
    assert await lbctl("explain", "svc/web", *where) == 0
    said = capsys.readouterr()
    assert ANNOUNCED in said.out
    assert "cannot read EndpointSlice objects: no permission to list endpointslices" in said.err
    assert "cannot read Service objects" not in said.err


async def test_forbidden_list_is_an_error_not_an_empty_result(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    for verb in ("explain svc/web", "who 192.168.20.20", "status", "services", "events", "pools", "peers", "members", "doctor"):
        assert await lbctl(*verb.split(), "--kubeconfig", str(cluster.server.kubeconfig), "--as", "nobody") == 2
        assert "no permission to list services" in capsys.readouterr().err


async def test_flags_work_without_a_kubeconfig(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    server = ("--server", cluster.server.url, "--certificate-authority", str(cluster.server.ca_file))
    assert await lbctl("explain", "web", "-o", "json", *server, "--token", cluster.server.token) == 0
    assert json.loads(capsys.readouterr().out)["announced_by"] == "n2"
    assert await lbctl("explain", "web", *server, "--token", "wrong") == 2
    assert "Unauthorized" in capsys.readouterr().err
    assert await lbctl("explain", "web", "--context", "other", "--kubeconfig", str(cluster.server.kubeconfig)) == 2
    assert 'context "other" not found' in " ".join(capsys.readouterr().err.split())


async def test_a_change_is_shown_before_it_is_made(
    cluster: Cluster, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    where, file = ("--kubeconfig", str(cluster.server.kubeconfig)), tmp_path / "pool.yaml"
    for ranges, status, said in (
        ("192.168.20.20-192.168.20.25", 0, "No Services are affected"),
        ("192.168.20.30-192.168.20.35", 1, "default/web external IP 192.168.20.20 192.168.20.30 assigned 192.168.20.30"),
        ("192.168.20.35-192.168.20.30", 1, "would be rejected: IPAddressPool metallb-system/default"),
    ):
        file.write_text(json.dumps(a_pool_document("default", (ranges,))))
        assert await lbctl("diff", "-f", str(file), *where) == status
        assert said in " ".join(capsys.readouterr().out.split())
    file.write_text("kind: IPAddressPool")
    assert await lbctl("diff", "-f", str(file), *where) == 2
    assert "pool.yaml:1: is not a Kubernetes object" in " ".join(capsys.readouterr().err.split())
    assert await lbctl("what-if", "node", "n9", "down", *where) == 2
    assert "node n9 not found" in capsys.readouterr().err


async def test_what_if_says_that_a_node_is_already_down(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    what_if = ("what-if", "--kubeconfig", str(cluster.server.kubeconfig))
    await lbctl(*what_if)
    assert "further failure" not in " ".join(capsys.readouterr().err.split())

    status = {"conditions": [{"type": "Ready", "status": "Unknown"}]}
    await cluster.client.create(NODES, {"metadata": {"name": "dead"}, "status": status})
    spec = {"nodeName": "dead", "containers": [{"name": "speaker", "image": "i"}]}
    pod = {"metadata": {"name": "dead", "labels": {"component": "speaker"}}, "spec": spec}
    await cluster.client.create(PODS, pod, namespace=NAMESPACE)
    await lbctl(*what_if)
    warnings = " ".join(capsys.readouterr().err.split())
    assert "node dead is NotReady: Unknown, so these are the costs of a further failure" in warnings


async def test_what_if_reads_ingresses_and_names_what_it_cannot_know(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    where = ("--kubeconfig", str(cluster.server.kubeconfig))
    await cluster.client.create(NODES, {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "spare"}})
    spec = {"defaultBackend": {"service": {"name": "shop", "port": {"number": 80}}}}
    ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "shop"}, "spec": spec}
    await cluster.client.create(INGRESSES, ingress, namespace="default")
    for namespace, names in (("default", ["shop", "web"]), ("other", [])):
        assert await lbctl("what-if", "node/spare", "-n", namespace, "-o", "json", *where) == 2
        forecast = json.loads(capsys.readouterr().out)
        assert [(row["name"], row["outage"]) for row in forecast["outages"]] == [(name, "unknown") for name in names]
        (gap,) = forecast["gaps"]
        assert "speakers" in gap
    assert await lbctl("what-if", "node/n9", *where) == 2
    assert "node n9 not found" in capsys.readouterr().err


async def test_what_if_reads_volumes_beside_metallb_with_permission_only_to_list(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    default = {"namespace": "default"}
    for node in ("n1", "n2"):
        await cluster.add(NODES, node)
        await cluster.client.patch(NODES, node, {"spec": {"taints": None}})
        container = {"name": "speaker", "image": "quay.io/metallb/speaker:v0.15.2"}
        container["ports"] = [{"name": "monitoring", "containerPort": 7472}]
        await cluster.add(PODS, node, {"labels": {"component": "speaker"}}, spec={"nodeName": node, "containers": [container]})
        await cluster.set_status(PODS, node, phase="Running", conditions=[{"type": "Ready", "status": "True"}])
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "wiki-5d9f", "uid": "wiki"}
    owned = default | {"labels": {"pod-template-hash": "5d9f"}, "ownerReferences": [owner]}
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "own", "downwardAPI": {}}]
    await cluster.add(PODS, "wiki", owned, spec={"containers": [{"name": "wiki", "image": "wiki"}], "volumes": volumes})
    await cluster.endpoint("web", "n2")
    endpoint = {"addresses": ["198.18.0.1"], "nodeName": "n2", "targetRef": {"kind": "Pod", "name": "wiki"}}
    await cluster.client.patch(ENDPOINT_SLICES, "web-1", {"endpoints": [endpoint]}, namespace="default")
    spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "claimRef": default | {"name": "data"}}
    await cluster.add(PERSISTENT_VOLUMES, "data", spec=spec | {"csi": {"driver": "files", "volumeHandle": "data"}})
    await cluster.add(CSI_DRIVERS, "files", spec={"attachRequired": False})
    await cluster.client.patch(PERSISTENT_VOLUMES, "data", {"status": {"phase": "Bound"}}, subresource="status")
    await allow(cluster, "lister", {"apiGroups": ["*"], "resources": ["*"], "verbs": ["list"]})
    assert await lbctl("what-if", "--kubeconfig", str(cluster.server.kubeconfig), "--as", "lister") == 0
    printed = capsys.readouterr()
    assert re.search(
        "Found MetalLB.*minutes +minutes .* can move.*deployment/wiki .default.: Do not add", printed.out, re.DOTALL
    )
    assert "warning" not in printed.out + printed.err


async def test_a_tenant_sees_its_namespace_and_the_rest_is_unknown(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    await cluster.add(NAMESPACES, "team")
    await allow(cluster, "dev", {"apiGroups": [""], "resources": ["services"], "verbs": ["list"]}, namespace="team")
    where = ("--kubeconfig", str(cluster.server.kubeconfig), "--as", "dev")
    for command in ("who 192.168.20.20", "peers", "pools", "status", "explain default/web", "what-if node n1 down", "what-if"):
        assert await lbctl(*command.split(), "-n", "team", *where) == 2, command
        assert not re.search(r"\bno |not found", capsys.readouterr().out, re.IGNORECASE), command
    assert await lbctl("explain", "team/web", *where) == 1
    assert "Service team/web not found" in capsys.readouterr().out


async def test_a_wrong_installation_namespace_names_the_right_one(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    where = ("--kubeconfig", str(cluster.server.kubeconfig), "--metallb-namespace", "default")
    for command in ("explain web", "pools", "maintenance start n2"):
        assert await lbctl(*command.split(), *where) == 2
        assert f"--metallb-namespace {NAMESPACE}" in capsys.readouterr().err


async def test_maintenance_warns_of_both_moves_without_steering(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    metadata = {"name": "speaker-n9", "namespace": NAMESPACE, "labels": {"app": "metallb", "component": "speaker"}}
    spec = {"nodeName": "n9", "containers": [{"name": "speaker", "image": "image:7"}]}
    await create(cluster, {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n9"}})
    await create(cluster, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    for verb, warns in (("start", True), ("stop", True), ("stop", False)):
        assert await lbctl("maintenance", verb, "n9", "--kubeconfig", str(cluster.server.kubeconfig)) == 0
        assert ("n9 cannot forward them" in capsys.readouterr().out) == warns


async def test_the_installation_namespace_is_detected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async with a_cluster(tmp_path) as cluster:
        for namespace, said in (("lb", "controller: image:7"), ("lb2", "lb, lb2; choose one")):
            await create(cluster, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})
            metadata = {"name": "c", "namespace": namespace, "labels": {"app": "metallb", "component": "controller"}}
            spec = {"containers": [{"name": "controller", "image": "image:7"}]}
            await create(cluster, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
            assert await lbctl("version", "--kubeconfig", str(cluster.server.kubeconfig)) == 0
            assert said in "".join(capsys.readouterr())


async def test_a_kubeconfig_wins_over_sockets(
    cluster: Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def source() -> str:
        capsys.readouterr()
        await lbctl("explain", "web")
        return capsys.readouterr().err.rpartition("cluster: ")[2]

    monkeypatch.setenv("METALLB_STATUS_SOCKET", str(tmp_path / "s"))
    (tmp_path / ".kube").mkdir()
    (tmp_path / ".kube/config").symlink_to(cluster.server.kubeconfig)
    assert cluster.server.url in await source()  # The socket is dead.

    async def local() -> bool:
        return "local daemons" in await source()

    async with cluster.controlled(f"--status-socket={tmp_path / 's'}"):
        await until(local)
        monkeypatch.setenv("KUBECONFIG", str(cluster.server.kubeconfig))
        assert cluster.server.url in await source()


async def test_piped_output_is_not_wrapped_and_flags_may_be_abbreviated(
    cluster: Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("KUBECONFIG", str(cluster.server.kubeconfig))
    capsys.readouterr()
    assert await lbctl("explain", "web", "--out", "json", "--n", "default") == 0
    sentence = json.loads(capsys.readouterr().out)["sentence"]
    await lbctl("who", "192.168.20.20")
    assert capsys.readouterr().out.splitlines() == [sentence]
    await lbctl("complete", "--", "explain", "-n", "default", "svc/")
    assert capsys.readouterr().out == "svc/web\n"


async def test_the_dashboard_turns_stale_and_stops_its_clock_without_the_api_server(tmp_path: Path) -> None:
    async with contextlib.AsyncExitStack() as stack:
        session = await stack.enter_async_context(aiohttp.ClientSession())
        async with a_cluster(tmp_path) as cluster:
            command = sys.executable, "-m", "lbctl", "dashboard", "--kubeconfig", cluster.server.kubeconfig
            process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
            stack.push_async_callback(process.communicate)
            stack.callback(process.terminate)
            url, server = (await process.stdout.readline()).decode().strip(), cluster.server.url

        async def stale(older_than_s: int = -1) -> tuple[str, int] | None:
            async with session.get(url) as response:
                page = await response.text()
            assert server in page
            at, age = re.findall(r'id="(?:at|age)">([^<]+)', page)
            return (at, int(age)) if 'id="verdict" class="stale"' in page and int(age) > older_than_s else None

        at, age_s = await until(stale)
        assert (await until(lambda: stale(age_s + 1)))[0] == at
