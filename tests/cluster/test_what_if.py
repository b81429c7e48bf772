"""One power cut with real kubelets and Traefik confirms the different predictions of `lbctl what-if`.

`-s` shows the outages.
"""

# ruff: noqa: T201

import json
import time

import pytest

from lab.cluster import images
from lab.cluster.handle import INGRESS_MANIFEST
from lab.faults import model as faults
from lab.harness.client import Client, clean_for_s
from lab.harness.traffic import Target
from lab.waiting import wait_for
from tests.cluster.services import create_service, owner_of
from tests.support.marks import long

PORTS = {"shop": 81, "chat": 82, "files": 83, "wiki": 84}
"""Each Ingress has an entry point of its own, so that the client needs no host names."""
LIMITS_S = {"web": 1.5, "ranges": 5, "shop": 1.5, "chat": 5, "files": 56, "wiki": None}
TIMEOUT_S = 3
"""For a request. So a busy machine fails none, but one whose SYN is repeated also passes."""
WATCH_S = 65
LABELS = {"test": "what-if"}


def application(name, *, kind="Deployment", only_on=None, **service):
    """Return a workload with a Pod on each node or on one, its Service and its Ingress."""
    metadata = {"name": name, "labels": LABELS}
    selector = {"matchLabels": {"app": name}}
    apart = {"topologyKey": "kubernetes.io/hostname", "labelSelector": selector}
    container = {
        "name": "web",
        "image": images.WEB,
        "env": [{"name": "NODE", "value": name}],
        "resources": {"requests": {"cpu": "50m"}},
    }
    pod = {
        "nodeName": only_on,
        "terminationGracePeriodSeconds": 0,
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]}},
        "containers": [container],
    }
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    workload = {"replicas": 1 if only_on else 3, "selector": selector, "template": template}
    if kind == "StatefulSet":
        workload |= {"serviceName": name, "podManagementPolicy": "Parallel"}
    service |= {"selector": {"app": name}, "ports": [{"port": 80}]}
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}
    annotated = metadata | {"annotations": {"traefik.ingress.kubernetes.io/router.entrypoints": name}}
    rules = [{"http": {"paths": [path]}}]
    return [
        {"apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": workload},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service},
        {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": annotated, "spec": {"rules": rules}},
    ]


def append(cluster, target, path, *values):
    patch = [{"op": "add", "path": f"{path}/-", "value": value} for value in values]
    cluster.kubectl("patch", target, "--type=json", f"--patch={json.dumps(patch)}")


@pytest.fixture
def traefik_ip(cluster):
    """The IP of a Traefik that publishes it in the Ingresses."""
    cluster.deploy_ingress()
    cluster.kubectl("delete", "ingress/backend")
    rule = {"apiGroups": ["networking.k8s.io"], "resources": ["ingresses/status"], "verbs": ["update"]}
    append(cluster, "clusterrole/ingress", "/rules", rule)
    flags = [f"--entrypoints.{name}.address=:{port}" for name, port in PORTS.items()]
    flags.append("--providers.kubernetesingress.ingressendpoint.publishedservice=default/traefik")
    cluster.kubectl(
        "patch", "deployment/ingress", '--patch={"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}'
    )
    append(cluster, "deployment/ingress", "/spec/template/spec/containers/0/args", *flags)
    ports = [{"name": name, "port": port} for name, port in PORTS.items()]
    (ip,) = create_service(
        cluster, "traefik", "default", selector={"app": "ingress"}, ports=ports, externalTrafficPolicy="Local"
    )
    cluster.wait_installed("default")
    yield ip
    cluster.kubectl("delete", "ingresses,statefulsets", "--selector=test=what-if")
    cluster.kubectl("delete", f"--filename={INGRESS_MANIFEST}", "--ignore-not-found")


def predictions(cluster, *words):
    rows = json.loads(cluster.lbctl("what-if", *words, "-o", "json").stdout)["outages"]
    return {row["name"]: row for row in rows}


@long
@pytest.mark.components
def test_a_power_cut_costs_what_was_predicted(cluster, traefik_ip):
    web_ip = cluster.external_ip("web")
    victim = owner_of(cluster, web_ip)
    cluster.apply(
        *application("shop"),
        *application("chat", clusterIP="None"),
        *application("files", kind="StatefulSet"),
        *application("wiki", only_on=victim),
    )
    (ranges_ip,) = create_service(cluster, "ranges", "default", loadBalancerSourceRanges=["0.0.0.0/0"])
    cluster.kubectl("rollout", "status", "statefulset/files", "--timeout=180s")
    cluster.wait_installed("default")
    targets = [Target("web", (web_ip,)), Target("ranges", (ranges_ip,))]
    targets += [Target(name, (traefik_ip,), port) for name, port in PORTS.items()]

    def settled_predictions():
        rows = predictions(cluster, f"node/{victim}")
        return rows if rows["shop"]["outage_s"] == LIMITS_S["shop"] else None

    with Client(cluster.topology) as client:
        traffic = {target.name: client.by_name[target.name] for target in targets}
        began_at = time.monotonic()
        client.start(*targets, every_s=0.1, limit_s=TIMEOUT_S)
        wait_for(lambda: clean_for_s(traffic, began_at, TIMEOUT_S) >= 2, "all requests to succeed")
        overview = cluster.lbctl("what-if", "--fail-above=1m")
        print(overview.stdout)
        predicted = wait_for(settled_predictions, "fast failure detection")
        cluster.inject(faults.Kill(victim))
        cut_at = time.monotonic()
        time.sleep(WATCH_S + TIMEOUT_S)

    def last_s(attempts):
        return max((attempt.start - cut_at for attempt in attempts if attempt.end > cut_at), default=0)

    outages_s = {}
    for name, attempts in traffic.items():
        outages_s[name] = last_s(attempt for attempt in attempts if not attempt.good)
        delays_s = last_s(attempt for attempt in attempts if attempt.end - attempt.start > 1)
        print(f"{name}: limit {predicted[name]['outage_s']}, failed until {outages_s[name]:.2f}, slow until {delays_s:.2f}")
    assert overview.returncode == 1
    assert {name: predicted[name]["outage_s"] for name in LIMITS_S} == LIMITS_S
    assert predicted["web"]["successors"]["layer2"] == cluster.announcer(web_ip)
    assert predicted["wiki"]["outage"] == "until_repair"  # Its nodeName ties every replacement to the dead node.
    assert outages_s.pop("wiki") > LIMITS_S["files"]
    assert outages_s["files"] > 20
    assert not {name: seconds for name, seconds in outages_s.items() if seconds > LIMITS_S[name]}
