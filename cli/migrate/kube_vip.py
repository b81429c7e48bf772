"""Converts kube-vip's configuration: pools from the ConfigMap `kubevip`, announcements from its Pods' environment.

A ConfigMap key has the form SETTING-NAMESPACE or SETTING-global.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Any, Final

from cli.migrate.reading import FieldReader, reader_for
from cli.migrate.writing import Document, ResourceWriter, without_ends

GLOBAL: Final = "global"
DHCP: Final = "0.0.0.0"  # noqa: S104 - kube-vip's marker for DHCP.
SETTINGS: Final = ("kubevip", "kube-vip")
IMAGE: Final = "kube-vip/kube-vip:"


def can_convert(document: Document) -> bool:
    """Return whether this module converts a document."""
    return _pools(document) is not None or next(_containers(document), None) is not None


def write(documents: Sequence[Document], writer: ResourceWriter) -> Iterable[FieldReader]:
    """Write the equivalent resources; yield the readers, whose notes the caller reports."""
    announcers = [(document, environment) for document in documents for environment in _containers(document)]
    by_bgp = False
    interface = ""
    for document, environment in announcers:
        found = reader_for(document)
        found.ignore("spec")
        if environment.get("cp_enable") == "true":
            found.warn("spec", "kube-vip also announces the control plane VIP", _control_plane_advice(environment))
        by_bgp = _peers(environment, writer) or by_bgp
        interface = interface or environment.get("vip_servicesinterface") or environment.get("vip_interface", "")
        yield found
    for document in documents:
        if (pools := _pools(document)) is not None:
            if not announcers:
                text = "kube-vip's mode is not in these files, so layer 2 is assumed"
                pools.warn("", text, "also pass its DaemonSet or Pod", "assumed")
            for scope in sorted({key.partition("-")[2] for key in pools.value if key.startswith(("cidr-", "range-"))}):
                own = pools.get(f"interface-{scope}", "") or interface
                if name := _pool(pools, scope, writer):
                    announced = {"ipAddressPools": [name]}
                    if by_bgp:
                        writer.add("BGPAdvertisement", name, announced)
                    else:
                        writer.add("L2Advertisement", name, announced | {"interfaces": [own] if own else []})
            yield pools


def _pools(document: Document) -> FieldReader | None:
    found = reader_for(document)
    data = document.get("data")
    if found.ref.kind != "ConfigMap" or found.ref.name not in SETTINGS or not isinstance(data, Mapping):
        return None
    return FieldReader(found.ref, data, "data")


def _pool(pools: FieldReader, scope: str, writer: ResourceWriter) -> str:
    whole = pools.get("skip-end-ips-in-cidr", "false") != "true"
    networks = [one for one in pools.get(f"cidr-{scope}", "").split(",") if one.strip()]
    ranges = [one for one in pools.get(f"range-{scope}", "").split(",") if one.strip()]
    if any(one.strip().startswith(DHCP) for one in (*networks, *ranges)):
        pools.warn(f"cidr-{scope}", "DHCP is not supported", "reserve a range for a pool in the DHCP server")
        return ""
    if pools.get(f"allow-share-{scope}", "false") == "true":
        text = "IP sharing must be enabled on each Service"
        pools.warn(f"allow-share-{scope}", text, "annotate them with one key: metallb.io/allow-shared-ip: KEY")
    addresses = [*(one if whole else without_ends(one) for one in networks), *ranges]
    return writer.pool(scope, addresses, serviceAllocation={} if scope == GLOBAL else {"namespaces": [scope]})


def _containers(document: Document) -> Iterator[Mapping[str, str]]:
    """Yield the environment of each kube-vip container in a Pod, DaemonSet or Deployment."""
    spec: Any = document.get("spec")
    if document.get("kind") in {"DaemonSet", "Deployment"} and isinstance(spec, Mapping):
        template = spec.get("template")
        spec = template.get("spec") if isinstance(template, Mapping) else None
    containers = spec.get("containers") if isinstance(spec, Mapping) else None
    for one in containers if isinstance(containers, list) else ():
        if isinstance(one, Mapping) and IMAGE in str(one.get("image")):
            variables = one.get("env")
            listed = variables if isinstance(variables, list) else ()
            yield {str(each.get("name")): str(each.get("value", "")) for each in listed if isinstance(each, Mapping)}


def _control_plane_advice(environment: Mapping[str, str]) -> str:
    """Return how to replace kube-vip's control plane VIP."""
    if environment.get("vip_arp") != "true" or environment.get("vip_ddns") == "true":
        return "keep it running for that, with svc_enable=false: metallb-py api-ip needs layer 2 and a static IP"
    try:
        ip = str(ip_address(environment.get("address") or environment.get("vip_address", "")))
    except ValueError:
        ip = "IP"
    port = _number(environment.get("port", ""))
    flags = f" --api-port={port}" if isinstance(port, int) and port != 6443 else ""
    return (
        f"keep it with svc_enable=false, or replace it with the experimental `metallb-py api-ip {ip}{flags} --print-manifest`"
    )


def _peers(environment: Mapping[str, str], writer: ResourceWriter) -> bool:
    """Write the BGP peers in an environment; return whether it announces Services by BGP."""
    if environment.get("bgp_enable") != "true":
        return False
    named = [(*one.split(":"), "", "", "")[:4] for one in environment.get("bgp_peers", "").split(",") if one]
    alone = tuple(environment.get(f"bgp_{name}", "") for name in ("peeraddress", "peeras", "peerpass", "multihop"))
    for address, number, password, hops in named or [alone]:
        session = {
            "myASN": _number(environment.get("bgp_as", "")),
            "peerASN": _number(number),
            "peerAddress": address,
            "routerID": environment.get("bgp_routerid", ""),
            "password": password,
            "ebgpMultiHop": hops == "true" or None,
        }
        writer.add("BGPPeer", f"peer-{address}", session)
    return True


def _number(text: str) -> int | str:
    """Parse a number; return anything else unchanged, for validation to report."""
    return int(text) if text.isascii() and text.isdigit() else text
