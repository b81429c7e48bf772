"""Builds a cluster with applications, for forecasts of outages."""

from __future__ import annotations

from ipaddress import ip_address
from itertools import count

from config.networks import NETWORKS
from lbctl.analysis.outages.forecast import forecast
from lbctl.applications import Applications
from lbctl.facts.workloads import CSI_DRIVERS, DEPLOYMENTS, PERSISTENT_VOLUMES, PODS, TEMPLATE_HASH
from lbctl.routes.model import Backend, Ingress, Listed, ListOutcome, PathMatch, Rule
from speaker.inputs.stores import CONTROL_PLANE_LABEL
from tests.support.lbctl.clusters import a_cluster, a_node, a_pod, a_pool, a_service, an_advertisement, an_object
from tests.support.lbctl.statuses import IDLE_SPEAKER, STEERING

RECOMMENDED = ("--fast-failover", "--fast-failover-scope=All", "--traffic-steering")
CLAIM = {"volumes": [{"persistentVolumeClaim": {}}]}


def _state(node):
    metadata = {"labels": {"metallb.io/node-name": node}, "annotations": {NETWORKS: '{"eth0": ["10.1.0.0/16"]}'}}
    return an_object("ConfigurationState", f"speaker-{node}", metadata=metadata)


class SiteBuilder:
    """Healthy nodes with a layer 2 pool and a BGP pool. A test may change the `peer`, the `statuses` and each find()."""

    def __init__(self, nodes=3, flags=RECOMMENDED, control_plane=()):
        self.nodes = [f"n{number}" for number in range(1, nodes + 1)]
        self.peer = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}
        self.statuses = {node: self._status(node, flags) for node in self.nodes}
        self._documents = [
            a_pod("controller", "n1"),
            a_pool("near", "10.1.0.0/16"),
            a_pool("routed", "10.2.0.0/16"),
            an_advertisement(ipAddressPools=["near"]),
            an_advertisement("bgp", "BGPAdvertisement", ipAddressPools=["routed"]),
            an_object("BGPPeer", "router", apiVersion="metallb.io/v1beta2", spec=self.peer),
            an_object("BFDProfile", "slow", apiVersion="metallb.io/v1beta1", spec={"transmitInterval": 1000}),
        ]
        for node in self.nodes:
            labels = {CONTROL_PLANE_LABEL: ""} if node in control_plane else {}
            self._documents += [a_node(node, **labels), a_pod("speaker", node, arguments=flags), _state(node)]
        self._pods = []
        self._ingresses = []
        self._numbers = count(1)

    def _status(self, node, flags):
        profile = "subsecond" if {"--fast-failover", "--traffic-steering"} <= set(flags) else "patient"
        members = [{"name": name, "state": "alive"} for name in self.nodes]
        health = {name: {"faults": [], "addresses": [], "bgp": True} for name in self.nodes}
        gossip = {"members": members, "profile": profile, "profile_configured": profile, "dead_for_s": {}}
        status = IDLE_SPEAKER | {"node": node, "gossip": gossip, "health": health}
        if "--fast-failover" in flags:
            status["fast_failover"] = {"permitted": True, "unanswered": []}
        if "--traffic-steering" in flags:
            status["steering"] = dict(STEERING)
        return status

    def service(self, name, *, on=None, owner="ReplicaSet", pod=None, namespace="default", address="", **spec):
        """Add a Service with a Pod on each node, or `on` some."""
        cluster_ip = str(ip_address("10.96.0.0") + next(self._numbers))
        spec = {"type": "ClusterIP", "clusterIP": cluster_ip, "clusterIPs": [cluster_ip]} | spec
        service = a_service(name, address, **spec)
        service["metadata"]["namespace"] = namespace
        endpoints = []
        for node in self.nodes if on is None else on:
            number = next(self._numbers)
            owners = [{"apiVersion": "apps/v1", "kind": owner, "name": name, "uid": name}] if owner else []
            owned = {"ownerReferences": owners}
            if owner == "ReplicaSet":
                owners[0]["name"] += "-5d9f"
                owned["labels"] = {TEMPLATE_HASH: "5d9f"}
            self._pods.append(an_object("Pod", f"{name}-{number}", namespace, metadata=owned, spec=pod or {}))
            reference = {"kind": "Pod", "name": f"{name}-{number}"}
            endpoints.append({"addresses": [str(ip_address("198.18.0.0") + number)], "nodeName": node, "targetRef": reference})
        labelled = {"labels": {"kubernetes.io/service-name": name}}
        ports = [{"protocol": "TCP"} | port for port in service["spec"]["ports"]]
        members = {"addressType": "IPv4", "endpoints": endpoints, "ports": ports}
        self._documents += [service, an_object("EndpointSlice", name, namespace, metadata=labelled, **members)]

    def load_balancer(self, name, *, bgp=False, policy="Local", **options):
        """Add a LoadBalancer Service, and return its IP."""
        address = str(ip_address("10.2.0.0" if bgp else "10.1.0.0") + next(self._numbers))
        self.service(name, address=address, type="LoadBalancer", externalTrafficPolicy=policy, **options)
        return address

    def ingress(self, name, address, **options):
        """Add an Ingress with its backend."""
        self.service(name, **options)
        rule = Rule("", "/", PathMatch.PREFIX, (Backend(f"default/{name}", 80),))
        self._ingresses.append(Ingress(key=f"default/{name}", rules=(rule,), addresses=(address,)))

    def volume(self, name, mode="ReadWriteOnce", phase="Bound", **spec):
        """Add a PersistentVolume, and return the volume of a Pod that claims it."""
        spec |= {"accessModes": [mode], "claimRef": {"namespace": "default", "name": name}}
        self._documents.append(an_object("PersistentVolume", name, "", spec=spec, status={"phase": phase}))
        return {"persistentVolumeClaim": {"claimName": name}}

    def csi_driver(self, name, *, attaches):
        self._documents.append(an_object("CSIDriver", name, "", spec={"attachRequired": attaches}))

    def deployment(self, name, **spec):
        self._documents.append(an_object("Deployment", name, "default", spec=spec))

    def use_metallb(self, image="quay.io/metallb/{}:v0.15.2", **variables):
        """Replace the daemons by MetalLB's."""
        self.statuses = {}
        self._documents = [document for document in self._documents if document["kind"] != "ConfigurationState"]
        for pod in self.find("Pod"):
            (container,) = pod["spec"]["containers"]
            container["image"] = image.format(container["name"])
            container["args"] = []
            container["env"] = [{"name": name, "value": value} for name, value in variables.items()]

    def find(self, kind):
        return [document for document in self._documents if document["kind"] == kind]

    def cluster_dns(self, **options):
        self.service("kube-dns", namespace="kube-system", ports=[{"port": 53, "protocol": "UDP"}], **options)

    def facts(self):
        return a_cluster(*self._documents, statuses=tuple(self.statuses.values()))

    def applications(self):
        pods = {pod.key: pod for pod in map(PODS.from_mapping, self._pods)}
        volumes = tuple(map(PERSISTENT_VOLUMES.from_mapping, self.find("PersistentVolume")))
        deployments = tuple(map(DEPLOYMENTS.from_mapping, self.find("Deployment")))
        ingresses = Listed(tuple(self._ingresses), ListOutcome.COMPLETE)
        drivers = tuple(map(CSI_DRIVERS.from_mapping, self.find("CSIDriver")))
        return Applications(ingresses, pods, volumes=volumes, deployments=deployments, csi_drivers=drivers)

    def forecast(self, node=None):
        return forecast(self.facts(), self.applications(), node)


def small_site():
    """Return the site of the manual's example."""
    site = SiteBuilder()
    address = site.load_balancer("traefik")
    site.ingress("shop", address)
    site.ingress("wiki", address, on=["n2"])
    site.ingress("files", address, pod=CLAIM)
    for name in ("photos", "recipes"):
        site.ingress(name, address, on=["n3"], pod={"volumes": [site.volume(name, hostPath={"path": f"/srv/{name}"})]})
    site.load_balancer("dns", bgp=True)
    site.cluster_dns()
    return site


def large_site(services, nodes=20):
    """Return a site whose Services have three Pods each. A third are behind an Ingress, and a third use BGP."""
    site = SiteBuilder(nodes)
    address = site.load_balancer("traefik", ports=[{"name": "http", "port": 80}, {"name": "https", "port": 443}])
    site.cluster_dns(on=site.nodes[:2])
    for number in range(services):
        on = [site.nodes[(number + step) % nodes] for step in range(3)]
        if number % 3 == 0:
            site.ingress(f"app{number}", address, on=on)
        else:
            site.load_balancer(f"app{number}", bgp=number % 3 == 1, policy=("Local", "Cluster")[number % 2], on=on)
    return site
