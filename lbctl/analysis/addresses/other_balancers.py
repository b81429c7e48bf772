"""Finds other load balancers, and advises how to stop each from serving Services while the API server keeps its IP. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.facts.model import Facts, PodInfo
from lbctl.migrate import kube_vip
from metallb_py.kube import k3s

_SERVICELB: Final = "klipper-lb"
_KUBE_VIP: Final = "kube-vip"
_CLOUD_PROVIDER: Final = "kube-vip-cloud-provider"
PRODUCTS: Final = {
    _SERVICELB: "k3s ServiceLB",
    _CLOUD_PROVIDER: "kube-vip's cloud provider",
    _KUBE_VIP: "kube-vip",
    "purelb": "PureLB",
    "openelb": "OpenELB",
    "quay.io/metallb/controller": "MetalLB",
}
"""Image name fragments of other load balancers, except those that can run without serving Services. The first match counts."""
_REMEDIES: Final = {
    _SERVICELB: "Start k3s with --disable=servicelb on every server: add servicelb to the list `disable` in "
    "/etc/rancher/k3s/config.yaml, or to that flag if k3s has it already, and restart k3s.",
    _CLOUD_PROVIDER: "Remove this Pod's Deployment, which only assigns IPs to Services. Leave kube-vip itself running.",
    "purelb": "Convert its configuration with `lbctl migrate convert`, and uninstall it.",
    "openelb": "Convert its configuration with `lbctl migrate convert`, and uninstall it.",
    "quay.io/metallb/controller": "Replace it in place, as `lbctl migrate plan` describes.",
}
_OWN_CLASS: Final = "Or give metallb-py its own loadBalancerClass (--lb-class)."
_API_SERVER_PORT: Final = 6443


def running(pods: Iterable[PodInfo], facts: Facts) -> Iterator[Finding]:
    """Yield a finding for each load balancer among these Pods; only a warning if it is limited to a loadBalancerClass."""
    first_pods: dict[tuple[str, bool], PodInfo] = {}
    for pod in pods:
        fragment = _fragment(pod)
        if fragment and not _leaves_services_alone(pod):
            first_pods.setdefault((fragment, pod.has_lb_class), pod)
    for (fragment, has_lb_class), pod in first_pods.items():
        remedy = _REMEDIES.get(fragment) or _without_services(pod)
        advice = f"{_precaution(facts)}{remedy} {_OWN_CLASS}"
        yield Finding("LB062", f"{PRODUCTS[fragment]} is running (Pod {pod.key})", advice, advisory=has_lb_class)


def idle_servicelb(pods: Iterable[PodInfo], facts: Facts) -> Iterator[Finding]:
    """Yield a finding if k3s's ServiceLB is on but has no Pod, as before the first Service.

    It is only a warning where metallb-py runs already.
    """
    if any(_fragment(pod) == _SERVICELB for pod in pods):
        return
    servers = servicelb_servers(facts)
    if not servers:
        return
    text = f"k3s ServiceLB is not disabled on {join_limited(servers, 3)}, and would claim LoadBalancer Services too"
    yield Finding("LB062", text, f"{_REMEDIES[_SERVICELB]} {_OWN_CLASS}", advisory=bool(facts.daemons))


def servicelb_servers(facts: Facts) -> list[str]:
    """Return the k3s servers that were started with ServiceLB."""
    nodes = (node.metadata for node in facts.nodes or ())
    return sorted(node.name for node in nodes if k3s.starts_servicelb(k3s.arguments(node.annotations)))


def _fragment(pod: PodInfo) -> str:
    """Return the key in PRODUCTS of what a Pod runs; empty for any other Pod."""
    matching = [fragment for fragment in PRODUCTS if any(fragment in image for image in pod.images)]
    return matching[0] if matching else ""


def _leaves_services_alone(pod: PodInfo) -> bool:
    settings = kube_vip.settings(pod.settings, pod.arguments)
    is_turned_off = bool(pod.settings.get("svc_enable")) and settings["svc_enable"] == "false"
    return is_turned_off or kube_vip.serves_only_control_plane(settings)


def _without_services(pod: PodInfo) -> str:
    """Return the remedy for kube-vip. It must stay: a setting that lbctl cannot see may make it hold the API server's IP."""
    is_holder = kube_vip.settings(pod.settings, pod.arguments)["cp_enable"] == "true"
    holds = "also holds" if is_holder else "may also hold"
    return f"Set svc_enable=false in this Pod's DaemonSet or static manifest. Do not remove it: it {holds} the API server's IP."


def _precaution(facts: Facts) -> str:
    """Return a first step if the API server seems to get its IP from a Service, as it does with some installers."""
    for service in facts.services or ():
        leads_there = any(_API_SERVER_PORT in {port.port, port.target_port} for port in service.spec.ports or ())
        if leads_there and service.status.load_balancer.ingress:
            return (
                f"Service {service.key} seems to have the API server's IP, so first point all kubeconfigs at a node's own IP. "
            )
    return ""
