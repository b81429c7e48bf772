"""A site for the tests of redirects to other Pods. This node is 1, and a Pod named X-N runs on node N."""

from __future__ import annotations

from ipaddress import ip_address

from msgspec.structs import replace

from metallb_py.kernel.netfilter.flows import Frontend
from metallb_py.kube import resources
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.objects import SERVICE_NAME_LABEL
from speaker.decide.failover_scope import ANNOTATION, Scope
from speaker.inputs import cache_transform
from speaker.steering.avoidance.ingress.pod_ips import PodIpPlanner
from tests.support.builders_speaker import a_service, a_world
from tests.support.wires import Lines

SUBNETS = {"ingress": 1, "web": 2, "other": 3}
OWNER = {"apiVersion": "apps/v1", "name": "owner", "uid": "1"}
REPLICA = {"metadata": {"ownerReferences": [OWNER | {"kind": "ReplicaSet"}]}}
STATEFUL = {"metadata": {"ownerReferences": [OWNER | {"kind": "StatefulSet"}]}}
WITH_CLAIM = REPLICA | {"spec": {"volumes": [{"persistentVolumeClaim": {}}]}}
ON_HOST = REPLICA | {"spec": {"hostNetwork": True}}


def ip(pod, version=4):
    workload, _, node = pod.partition("-")
    subnet = SUBNETS[workload]
    return ip_address(f"198.18.{subnet}.{node}" if version == 4 else f"2001:db8:{subnet}::{node}")


class Site:
    """An ingress controller behind a LoadBalancer Service, and the ClusterIP Service `web`."""

    def __init__(self, scope=Scope.ALL):
        self.world = a_world("1 2 3", a_service("ingress", ready_on="1 2 3"), me="1")
        self.failures = Failures(Lines())
        self.table = PodIpPlanner(self, scope, "", self.failures.isolate)
        self.services = {}
        self.slices = {}
        self.pods = {}
        self.reads = []
        self.slices_read = 0
        self.put("ingress", "ingress-1 ingress-2 ingress-3", type="LoadBalancer")
        self.put("web", "web-1 web-2 web-3")

    def cached_service(self, key):
        return self.services.get(key)

    def slices_of(self, key):
        self.slices_read += 1
        return self.slices.get(key, [])

    def services_with_slices(self):
        return self.slices.keys()

    def put(self, name, pods, *, port=80, protocol="TCP", setting=None, versions=(4,), addresses=None, hints=None, **spec):
        """A Pod with "!" is not ready."""
        key = f"default/{name}"
        annotations = {ANNOTATION: setting} if setting else {}
        labels = {"app.kubernetes.io/name": "traefik"} if name == "ingress" else {}
        metadata = {"name": name, "namespace": "default", "annotations": annotations, "labels": labels}
        self.services[key] = cache_transform.SERVICES.from_mapping({"metadata": metadata, "spec": spec})
        self.slices[key] = []
        for version in versions:
            endpoints = []
            for word in pods.split():
                pod = word.rstrip("!")
                address = (addresses or {}).get(pod, ip(pod, version))
                endpoints.append(
                    {
                        "addresses": [str(address)],
                        "nodeName": pod.partition("-")[2],
                        "conditions": {"ready": word == pod or "publishNotReadyAddresses" in spec, "serving": word == pod},
                        "targetRef": {"kind": "Pod", "name": pod},
                        "hints": hints,
                    }
                )
            document = {
                "metadata": {"name": f"{name}-{version}", "namespace": "default", "labels": {SERVICE_NAME_LABEL: name}},
                "addressType": f"IPv{version}",
                "ports": [{"protocol": protocol, "port": port}],
                "endpoints": endpoints,
            }
            self.slices[key].append(cache_transform.ENDPOINT_SLICES_WITH_ADDRESSES.from_mapping(document))
        self.table.changed([key])
        self.table.workloads.changed([key])

    def describe(self, service, **metadata):
        """Replace fields of a Service's metadata."""
        key = f"default/{service}"
        cached = self.services[key]
        self.services[key] = cache_transform.service(replace(cached, metadata=replace(cached.metadata, **metadata)))
        self.table.changed([key])

    def read_pods(self):
        workloads = self.table.workloads
        while unread := workloads.next_unread(self.world):
            self.reads.append(unread.pod)
            document = self.pods.get(unread.pod.partition("-")[0], REPLICA)
            workloads.record(unread, None if document is None else resources.PODS.from_mapping(document))
            self.table.changed([unread.service])

    def redirects(self, failed="3", unreliable=""):
        self.read_pods()
        return self.table.update(self.world, set(failed.split()), set(unreliable.split()))

    def replacements(self, lost="web-3", port=80, **nodes):
        backends = self.redirects(**nodes).backends.get(Frontend(ip(lost), "tcp", port), ())
        assert all(backend_port == port for _, backend_port in backends)
        return {address for address, _ in backends}
