"""Ends a deployment with the external IPs, and the commands that should now reach them."""

from __future__ import annotations

import time
from ipaddress import ip_address
from typing import Final

from config.model import IPAddress
from lbctl.output.shell import ShellText, pasteable, shell_text
from tools.deploy import shell
from tools.deploy.cluster import Cluster, Document
from tools.deploy.shell import DeployError

ASSIGNMENT_TIMEOUT_S: Final = 30.0
SHOWN: Final = 5
FIRST_SERVICE: Final = (
    "kubectl create deployment web --image nginx",
    "kubectl expose deployment web --port 80 --type LoadBalancer",
    "kubectl get service web",
)


def key(service: Document) -> str:
    """Return namespace/name."""
    return f"{service['metadata']['namespace']}/{service['metadata']['name']}"


def external_ips(service: Document) -> list[IPAddress]:
    """Return the IPs in a Service's status."""
    entries = service.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
    return [ip_address(entry["ip"]) for entry in entries if entry.get("ip")]


def curl_command(service: Document) -> str:
    """Return the command that fetches a page from a Service; empty if it has no IP, or no port that looks like HTTP."""
    ips = external_ips(service)
    if not ips:
        return ""
    host = f"[{ips[0]}]" if ips[0].version == 6 else str(ips[0])
    ports = [port for port in service["spec"]["ports"] if port["protocol"] == "TCP"]
    if any(port["port"] == 80 for port in ports):
        return shell_text("curl {}", f"http://{host}/")
    for port in ports:
        if port["port"] == 8080 or "http" in {port.get("name"), port.get("appProtocol")}:
            return shell_text("curl {}", f"http://{host}:{port['port']}/")
    if any(port["port"] == 443 for port in ports):
        return shell_text("curl --insecure {}", f"https://{host}/")
    return ""


def report(cluster: Cluster, lb_class: str, required: str) -> None:
    """Print the Services' IPs, after a short wait for those that have none. The Service `required`, if any, must get one."""
    deadline = time.monotonic() + ASSIGNMENT_TIMEOUT_S
    services = _served(cluster, lb_class)
    while not all(map(external_ips, services)) and time.monotonic() < deadline:
        time.sleep(1)
        services = _served(cluster, lb_class)
    if not services:
        shell.note("No Service has an external IP yet. To try one:")
        for line in FIRST_SERVICE:
            shell.note("  " + cluster.advice(pasteable("{}", ShellText(line))).strip("`"))
    services.sort(key=lambda service: key(service) != required)
    for service in services[:SHOWN]:
        ips = ", ".join(map(str, external_ips(service)))
        shell.note(f"{key(service)}: {ips or 'no external IP'}")
    if len(services) > SHOWN:
        shell.note(f"... and {len(services) - SHOWN} more")
    for service in services:
        if external_ips(service):
            continue
        if key(service) == required:
            raise DeployError(f"Service {required} got no external IP", explain(required))
        shell.note(cluster.advice(f"Service {key(service)} has no external IP. {explain(key(service))}"))
        break
    with_endpoints = _with_ready_endpoints(cluster)
    for service in services:
        command = curl_command(service)
        if command and key(service) in with_endpoints:
            answer = " It gets nginx's 404 until you add an Ingress." if key(service) == required else ""
            shell.note(f"Try {key(service)} from a machine in the LAN that is not a node.{answer}\n      {command}")
            break


def explain(service_key: str) -> str:
    """Return the advice for a Service that does not work."""
    namespace, _, name = service_key.partition("/")
    return f"{pasteable('lbctl explain svc/{} -n {}', name, namespace)} says why."


def load_balancers(cluster: Cluster) -> list[Document]:
    """Return the Services of type LoadBalancer."""
    services = cluster.items("services", "--all-namespaces", shown=False)
    return [service for service in services if service["spec"]["type"] == "LoadBalancer"]


def _with_ready_endpoints(cluster: Cluster) -> set[str]:
    """Return the keys of the Services that have a ready endpoint."""
    keys = set()
    for endpoint_slice in cluster.items("endpointslices", "--all-namespaces", shown=False):
        metadata = endpoint_slice["metadata"]
        name = metadata.get("labels", {}).get("kubernetes.io/service-name")
        endpoints = endpoint_slice.get("endpoints") or ()
        if any(endpoint.get("conditions", {}).get("ready", True) for endpoint in endpoints):
            keys.add(f"{metadata['namespace']}/{name}")
    return keys


def _served(cluster: Cluster, lb_class: str) -> list[Document]:
    return [service for service in load_balancers(cluster) if service["spec"].get("loadBalancerClass", "") == lb_class]
