"""Local Services with different Pods share one IP, behind the real kube-proxy."""

import os
import re
import subprocess
from ipaddress import ip_address
from pathlib import Path

import pytest
import yaml

from lab.cluster.images import WEB
from lab.faults import model as faults
from lab.waiting import wait_for
from speaker.decide.election import elect
from tests.cluster.services import DUAL_STACK_POOL, owner_of
from tests.support.marks import long

IP, IP6 = "192.168.20.200", "2001:db8:20::1000"
HOSTNAME = "kubernetes.io/hostname"
PORTS = {"front": 80, "mail": 25, "voice": 5060}
HOW_TO = (Path(__file__).parents[2] / "docs/how-to/shared-ip.md").read_text()
CONTAINER = {
    "name": "web",
    "image": WEB,
    "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
    "resources": {"requests": {"cpu": "50m"}},
    "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 5},
    "lifecycle": {"preStop": {"exec": {"command": ["sleep", "6"]}}},
}


def from_how_to(word):
    """Return the how-to's YAML example that has this word."""
    return yaml.safe_load(next(block for block in re.findall(r"```yaml\n(.*?)```", HOW_TO, re.DOTALL) if word in block))


def shared_service(name):
    service = from_how_to("allow-different-pods") | {"apiVersion": "v1", "kind": "Service"}
    service["metadata"]["name"] = name
    service["metadata"]["annotations"]["metallb.io/loadBalancerIPs"] = f"{IP},{IP6}"
    service["spec"] |= {
        "selector": {"app": name},
        "ports": [{"port": PORTS[name], "targetPort": 80}],
        "ipFamilyPolicy": "RequireDualStack",
    }
    return service


def single_replica(name):
    """Return a Deployment with the how-to's affinity, whose Pod is evicted as soon as its node counts as dead."""
    template = from_how_to("podAffinity")
    template["metadata"]["labels"]["app"] = name
    toleration = {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0}
    template["spec"] |= {"containers": [CONTAINER], "terminationGracePeriodSeconds": 3, "tolerations": [toleration]}
    spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


def deploy(cluster, name, nodes):
    """Run a Pod on each of these nodes, behind a Service on the shared IPs."""
    labels = {"app": name}
    on_nodes = {"nodeSelectorTerms": [{"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": nodes}]}]}
    spread = {
        "maxSkew": 1,
        "topologyKey": HOSTNAME,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": labels},
        "matchLabelKeys": ["pod-template-hash"],
    }
    pod = {
        "containers": [CONTAINER],
        "terminationGracePeriodSeconds": 7,
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": on_nodes}},
        "topologySpreadConstraints": [spread],
    }
    deployment = {
        "replicas": len(nodes),
        "selector": {"matchLabels": labels},
        "strategy": {"rollingUpdate": {"maxSurge": "100%", "maxUnavailable": 0}},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    cluster.apply(
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": deployment}, shared_service(name)
    )


def pods_of(cluster, name):
    return {pod["metadata"]["name"] for pod in cluster.get("pods", f"--selector=app={name}")["items"]}


def assert_served(cluster, name, nodes):
    for ip, client_ip in ((IP, cluster.topology.client.ip), (IP6, cluster.topology.client.ip6)):
        pod, node, _, peer = wait_for(lambda ip=ip: cluster.curl(ip, PORTS[name]), f"an answer from {name} at {ip}").split()
        assert pod.startswith(name)
        assert node in nodes
        assert ip_address(peer.rpartition(":")[0]) == client_ip


def test_services_with_different_pods_see_the_client_ip(cluster):
    first, *common = elect(ip_address(IP), cluster.nodes, {})
    cluster.apply(DUAL_STACK_POOL)
    deploy(cluster, "front", [first, *common])
    deploy(cluster, "mail", common)
    cluster.kubectl("rollout", "status", "deployment/front", "deployment/mail")
    deploy(cluster, "voice", [first])
    wait_for(lambda: owner_of(cluster, IP) == common[0], "the first common node to announce the IP")
    for name in ("mail", "front"):
        assert_served(cluster, name, common)

    events = ("get", "events", "--field-selector=involvedObject.name=voice,reason=notAnnounced")
    wait_for(lambda: "podAffinity" in cluster.kubectl(*events), "an Event for the Service that is left out")
    assert "podAffinity" in cluster.lbctl("explain", "svc/voice").stdout
    cluster.kubectl("delete", "service/voice", "deployment/voice")


def common_node(cluster, ip, *, other_than=None):
    """Wait until the Pods of both Services answer from one node, and return it."""

    def answering():
        answers = [cluster.curl(ip, PORTS[name]) for name in ("front", "mail")]
        if not all(answers):
            return None
        front, mail = (answer.split()[1] for answer in answers)
        return front if front == mail != other_than else None

    return wait_for(answering, "both Services to answer from one node")


@pytest.fixture
def no_old_pods(cluster):
    """Terminating Pods would attract the new ones."""
    wait_for(lambda: not pods_of(cluster, "front") | pods_of(cluster, "mail"), "the Pods of other tests to end")


@pytest.mark.usefixtures("no_old_pods")
@pytest.mark.parametrize("event", ["drain", pytest.param("power cut", marks=long)])
def test_single_replicas_move_to_another_node_together(cluster, event):
    cluster.apply(DUAL_STACK_POOL)
    for name in ("front", "mail"):
        cluster.apply(single_replica(name), shared_service(name))
    first = common_node(cluster, IP)
    if event == "drain":
        cluster.kubectl("drain", first, "--pod-selector=shared-ip")
    else:
        cluster.inject(faults.Kill(first))
    for ip in (IP, IP6):
        common_node(cluster, ip, other_than=first)
    cluster.kubectl("uncordon", first)


@pytest.mark.usefixtures("no_old_pods")
def test_sharers_keep_their_automatic_ips_from_cluster_to_local(cluster):
    def ips_of(name):
        ingress = cluster.get("service", name)["status"]["loadBalancer"].get("ingress", ())
        return [entry["ip"] for entry in ingress]

    cluster.apply(DUAL_STACK_POOL)
    for name in ("front", "mail"):
        service = shared_service(name)
        service["metadata"]["annotations"] = {"metallb.io/allow-shared-ip": "public", "metallb.io/address-pool": "dual-stack"}
        service["spec"]["externalTrafficPolicy"] = "Cluster"
        cluster.apply(single_replica(name), service)
    ips = wait_for(lambda: ips_of("front"), "the first Service's IPs")
    wait_for(lambda: ips_of("mail") == ips, "the Services to share them")
    cluster.apply(DUAL_STACK_POOL.replace("/32", "/31").replace("/128", "/127"))  # Now they could be split.

    (steps,) = re.findall(r"```sh\n(.*?)```", HOW_TO, re.DOTALL)
    environment = {"KUBECONFIG": str(cluster.paths.kubeconfig), "PATH": f"{cluster.paths.binaries}:{os.environ['PATH']}"}
    subprocess.run(["sh", "-ec", steps], env=os.environ | environment, check=True)

    client_ip = f" {cluster.topology.client.ip}:"
    for name in ("front", "mail"):
        wait_for(lambda name=name: client_ip in (cluster.curl(ips[0], PORTS[name]) or ""), f"{name} to see the client IP")
    wait_for(lambda: ips_of("front") == ips_of("mail") == ips, "both Services to have their IPs")
