"""Finds the node that plays a role in a stacked cluster with Traefik, and reads what Traefik knows."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import closing
from enum import Enum
from http.client import HTTPConnection, HTTPException
from itertools import permutations
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from lab.clients.kubectl import CommandError
from lab.cluster.handle import Cluster
from lab.network.setns import inside
from lab.network.topology import API_PORT
from lab.waiting import TIMEOUT_S, wait_for

TRAEFIK_API_PORT: Final = 8080
TRAEFIK_TIMEOUT_S: Final = 10


class Role(Enum):
    """What the node that fails does for the ingress controller."""

    LEADER = "leader"
    """It leads kube-controller-manager, and announces the IP."""
    WATCHED = "watched"
    """It runs the API server that the announcing node's Traefik watches. It neither leads nor announces."""
    NEITHER = "neither"
    """It does none of these."""


class Placement(NamedTuple):
    """The node that fails, and the one that announces the IP."""

    victim: str
    announcer: str


def arrange(cluster: Cluster, role: Role, *, spared: str = "") -> Placement:
    """Return a placement in which the victim has the role. Where there is a choice, it does not involve the node `spared`."""

    def attempt() -> Placement | None:
        wait_for(lambda: _all_up_to_date(cluster), "Traefik to watch and to know all Pods", retry=CommandError)
        if fitting := list(placements(cluster, role)):
            return min(fitting, key=lambda placement: (placement.victim == spared, placement.announcer == spared))
        # Replace the leader's Traefik and try again: kube-proxy chooses an API server at random for the new Pod.
        cluster.kubectl("delete", "pods", "--selector=app=ingress", f"--field-selector=spec.nodeName={cluster.leader()}")
        cluster.wait_installed("default")
        return None

    return wait_for(attempt, f"a node with the role {role.value}", timeout_s=4 * TIMEOUT_S, retry=CommandError)


def placements(cluster: Cluster, role: Role) -> Iterator[Placement]:
    """Yield the placements in which the victim has the role now."""
    leader = cluster.leader()
    if role is Role.LEADER:
        yield Placement(victim=leader, announcer=leader)
        return
    watched = {node: _watched_by(cluster, node, ip) for node, ip in pod_ips(cluster, "ingress").items()}
    for victim, announcer in permutations(watched, 2):
        actual = Role.WATCHED if victim in watched[announcer] else Role.NEITHER
        if victim != leader and actual is role:
            yield Placement(victim, announcer)


def pod_ips(cluster: Cluster, app: str) -> dict[str, str]:
    """Return the IP of an app's running Pod on each node."""
    pods = cluster.user.list("Pod", namespace="default", query=f"labelSelector=app={app}&fieldSelector=status.phase=Running")
    return {pod["spec"]["nodeName"]: pod["status"]["podIP"] for pod in pods if "podIP" in pod["status"]}


def traefik_servers(cluster: Cluster, node: str, traefik_ip: str) -> set[str]:
    """Return the IPs to which a node's Traefik sends requests. This needs no API server.

    Raises:
        CommandError: it did not answer.
    """
    with closing(HTTPConnection(traefik_ip, TRAEFIK_API_PORT, timeout=TRAEFIK_TIMEOUT_S)) as connection:
        try:
            with inside(cluster.topology.netns(node)):
                connection.connect()
            connection.request("GET", "/api/http/services")
            services = json.load(connection.getresponse())
        except (OSError, HTTPException, ValueError) as error:
            raise CommandError(f"Traefik on {node}: {error!r}") from None
    servers = (server for service in services for server in service.get("loadBalancer", {}).get("servers", ()))
    return {str(urlsplit(server["url"]).hostname) for server in servers}


def _watched_by(cluster: Cluster, node: str, pod_ip: str) -> set[str]:
    """Return the nodes whose API server has a connection from a Pod. The servers are asked: the Pod also lists dead ones.

    A real CNI masquerades these connections, so the conntrack entries of the Pod's node say how the API servers see them.
    """
    flows = cluster.run(node, "conntrack", "--dump", "--proto=tcp", f"--orig-src={pod_ip}", f"--reply-port-src={API_PORT}")
    clients = {f"{ip}:{port}" for ip, port in re.findall(rf"dst=(\S+) sport={API_PORT} dport=(\d+)", flows)}
    sockets = ("ss", "--tcp", "--numeric", "--no-header", "state", "established", f"sport = :{API_PORT}")

    def has_client(server: str) -> bool:
        listed = cluster.run(server, *sockets).replace("[::ffff:", "").replace("]", "")
        return not clients.isdisjoint(listed.split())

    return set(filter(has_client, cluster.nodes))


def _all_up_to_date(cluster: Cluster) -> bool:
    """Return whether every node's Traefik has a live watch, and lists the Pods of the backend and of any frontend."""
    traefiks = pod_ips(cluster, "ingress")
    backends = pod_ips(cluster, "backend")
    if not traefiks.keys() == backends.keys() == set(cluster.nodes):
        return False
    servers = {*backends.values(), *pod_ips(cluster, "frontend").values()}
    if any(traefik_servers(cluster, node, ip) != servers for node, ip in traefiks.items()):
        return False
    return all(_watched_by(cluster, node, ip) for node, ip in traefiks.items())
