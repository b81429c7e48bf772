"""lbctl on the objects of a stock k3s, in an API server without our CRDs. The commands that it advises work."""

import asyncio
import json
import re
import shlex
from pathlib import Path

from lab.apiserver.server import serving
from lab.cluster import binaries
from lab.cluster.relay import Listen
from lab.waiting import until
from metallb_py.kube.errors import NotFound
from metallb_py.kube.k3s import ARGUMENTS, CLEANUP_FINALIZER
from metallb_py.kube.objects import SERVICE_NAME_LABEL
from metallb_py.kube.resources import ENDPOINT_SLICES, INGRESS_CLASSES, INGRESSES, NAMESPACES, NODES, PODS, SERVICES
from tests.integration.lbctl.commands import lbctl
from tests.support.api_servers import client_of
from tests.support.controller.cluster import Cluster
from tests.support.ports import free_port

NODE_IPS = {"n1": "192.0.2.11", "n2": "192.0.2.12", "n3": "192.0.2.13"}
AT_NODE_IPS = {"status": {"loadBalancer": {"ingress": [{"ip": ip} for ip in NODE_IPS.values()]}}}
SPREAD = [{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}]


async def application(cluster, namespace, name, nodes, port, **spec):
    """Create a Service, and a Deployment's Pod on each of the nodes."""
    where = {"namespace": namespace}
    labels = {"app.kubernetes.io/name": name}
    await cluster.add(SERVICES, name, where | {"labels": labels}, spec={"ports": [{"port": port}], "selector": labels, **spec})
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{name}-5d9f", "uid": name}
    metadata = where | {"labels": labels | {"pod-template-hash": "5d9f"}, "ownerReferences": [owner]}
    endpoints = []
    for number, node in enumerate(nodes, 1):
        pod = {"nodeName": node, "containers": [{"name": name, "image": name}], "topologySpreadConstraints": SPREAD}
        await cluster.add(PODS, f"{name}-{number}", metadata, spec=pod | {"terminationGracePeriodSeconds": 0})
        reference = {"kind": "Pod", "name": f"{name}-{number}", **where}
        endpoints.append({"addresses": [f"198.18.{port}.{number}"], "nodeName": node, "targetRef": reference})
    labelled = where | {"labels": {SERVICE_NAME_LABEL: name}}
    await cluster.add(ENDPOINT_SLICES, name, labelled, addressType="IPv4", endpoints=endpoints, ports=[{"port": port}])


async def stock_k3s(cluster):
    for namespace in ("default", "kube-system"):
        await until(lambda name=namespace: cluster.client.get(NAMESPACES, name), retry=NotFound)
    for name, ip in NODE_IPS.items():
        role = "server" if name == "n1" else "agent"
        status = {"addresses": [{"type": "InternalIP", "address": ip}], "conditions": [{"type": "Ready", "status": "True"}]}
        await cluster.add(NODES, name, {"annotations": {ARGUMENTS: json.dumps([role])}}, status=status)
        await cluster.client.patch(NODES, name, {"spec": {"taints": None}})
    await application(cluster, "kube-system", "traefik", ["n1"], 80, type="LoadBalancer")
    await application(cluster, "kube-system", "coredns", ["n1", "n1"], 53)
    await application(cluster, "default", "shop", ["n2", "n3"], 81, type="LoadBalancer")
    await cluster.add(INGRESS_CLASSES, "traefik", spec={"controller": "traefik.io/ingress-controller"})
    backend = {"service": {"name": "shop", "port": {"number": 81}}}
    rule = {"http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}
    await cluster.add(INGRESSES, "shop", {"namespace": "default"}, spec={"ingressClassName": "traefik", "rules": [rule]})
    await cluster.client.patch(SERVICES, "traefik", AT_NODE_IPS, namespace="kube-system", subresource="status")
    for resource in (SERVICES, INGRESSES):
        await cluster.client.patch(resource, "shop", AT_NODE_IPS, namespace="default", subresource="status")


async def paste(printed: str, start: str, tmp_path: Path) -> None:
    """Run the printed kubectl command that contains `start`."""
    (command,) = re.findall(rf"`kubectl ([^`]*{start}[^`]*)`", printed)
    program = await asyncio.create_subprocess_exec(
        binaries.install() / "kubectl", f"--cache-dir={tmp_path}", *shlex.split(command)
    )
    assert await program.wait() == 0


async def test_what_if_works_before_the_install(tmp_path, capsys):
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server, client_of(server) as client:
        await stock_k3s(Cluster(server, client, tmp_path))
        access = f"--kubeconfig={server.kubeconfig}"
        assert await lbctl("what-if", access, "--output=json") == 0
        rows = json.loads(capsys.readouterr().out)["outages"]
        assert {(row["kind"], row["name"]): (row["outage"], row["switched"]["outage"]) for row in rows} == {
            ("Service", "shop"): ("until_repair", "seconds"),
            ("Service", "traefik"): ("until_repair", "minutes"),
            ("Ingress", "shop"): ("until_repair", "minutes"),
            ("ClusterDNS", "coredns"): ("minutes", "minutes"),
        }

        assert await lbctl("what-if", access) == 0
        printed = capsys.readouterr()
        assert "warning" not in printed.err
        assert "apply -f docs/examples/k3s.yaml" in printed.out
        await paste(printed.out, "delete pod", tmp_path)
        pods, _ = await client.list(PODS, namespace="kube-system")
        assert sorted(pod.metadata.name for pod in pods) == ["coredns-2", "traefik-1"]


async def test_the_advised_command_completes_a_deletion(cluster, tmp_path, capsys):
    await cluster.service()
    await cluster.change("web", metadata={"finalizers": ["example.org/hold", CLEANUP_FINALIZER]})
    await cluster.client.delete(SERVICES, "web", namespace="default")
    access = f"--kubeconfig={cluster.server.kubeconfig}"

    await lbctl("doctor", access)
    await paste(capsys.readouterr().out, "patch service", tmp_path)
    assert (await cluster.get()).metadata.finalizers == ("example.org/hold",)

    assert await lbctl("explain", "svc/web", access) == 1
    await paste(capsys.readouterr().out, "patch service", tmp_path)
    services, _ = await cluster.client.list(SERVICES, namespace="default")
    assert "default/web" not in [service.key for service in services]
