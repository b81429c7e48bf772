"""The answer to `python -m lab status`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lab.cluster.host import Host
from lab.faults.injector import Injector
from lab.network.topology import Topology
from lab.paths import Paths
from lab.pods.cache import Cache
from lab.pods.kinds import is_ready


def network(paths: Paths, plan: Topology, faults: Injector) -> dict[str, Any]:
    """Describe the hosts and the active faults."""
    return {
        "lab_id": plan.lab_id,
        "state": str(paths.root),
        "kubeconfig": str(paths.kubeconfig),
        "network": str(plan.network),
        "machines": {
            one.name: {"address": str(one.ip), "address6": str(one.ip6), "mac": one.mac, "netns": plan.netns(one.name)}
            for one in plan.machines
        },
        "faults": [{"fault": str(fault), "since": since} for fault, since in faults.active.items()],
    }


def objects(paths: Paths, hosts: Mapping[str, Host], pids: Mapping[str, Mapping[str, int]], cache: Cache) -> dict[str, Any]:
    """Describe Nodes, Pods and Services as last seen, so that this works while the API server is down."""
    ready = {node.metadata.name for node in cache.nodes.snapshot().values() if is_ready(node)}
    return {
        "nodes": {
            name: {"powered": host.booted_at is not None, "ready": name in ready}
            for name, host in hosts.items()
            if host.is_node
        },
        "pods": [
            {
                "namespace": pod.metadata.namespace,
                "name": pod.metadata.name,
                "node": pod.spec.node_name,
                "ip": pod.status.pod_ip,
                "phase": pod.status.phase,
                "ready": is_ready(pod),
                "terminating": pod.metadata.deletion_timestamp is not None,
                "pids": pids.get(pod.key, {}),
                "directory": str(paths.pods / pod.metadata.uid),
            }
            for pod in sorted(cache.pods.snapshot().values(), key=lambda pod: pod.key)
        ],
        "services": [
            {
                "namespace": service.metadata.namespace,
                "name": service.metadata.name,
                "type": service.spec.type,
                "cluster_ip": service.spec.cluster_ip,
                "addresses": [each.ip for each in service.status.load_balancer.ingress or ()],
            }
            for service in sorted(cache.services.snapshot().values(), key=lambda service: service.key)
        ],
    }
