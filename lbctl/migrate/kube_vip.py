"""Converts kube-vip's configuration: pools from the ConfigMap `kubevip`, announcements from its Pods' environment.

A ConfigMap key has the form SETTING-NAMESPACE or SETTING-global.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Any, Final

from lbctl.documents.trees import Object, at, objects_at, reference
from lbctl.migrate.reading import FieldReader
from lbctl.migrate.writing import ResourceWriter, without_ends
from lbctl.output.shell import pasteable
from metallb_py.bootstrap.flags import is_on

GLOBAL: Final = "global"
DHCP: Final = "0.0.0.0"  # noqa: S104 - kube-vip's marker for DHCP.
SETTINGS: Final = ("kubevip", "kube-vip")
IMAGE: Final = re.compile(r"/kube-vip(?:-iptables)?(?:[:@]|$)")
INTERNALS: Final = (
    "vip_nodename", "vip_leaderelection", "vip_leasename", "vip_leaseduration", "vip_renewdeadline", "vip_retryperiod",
    "svc_enable", "svc_election", "svc_leasename",
)  # fmt: skip
"""Variables for what the speakers do without being configured."""
CONTROL_PLANE: Final = ("cp_enable", "address", "vip_address", "vip_ddns", "dns_mode", "port", "cp_namespace")
"""Variables that the note on the control plane VIP covers."""
SWITCHES: Final = {"controlplane": "cp_enable", "services": "svc_enable", "arp": "vip_arp", "ddns": "vip_ddns"}
"""The boolean flags that decide what becomes of the control plane VIP, each with its variable."""
TRUE: Final = frozenset({"1", "t", "true"})
PEER: Final = re.compile(r"(?:\[([^\]]*)\]|([^:]*)):?(.*)", re.DOTALL)
"""An entry of bgp_peers: an IPv6 address in brackets or an IPv4 address, and the other fields."""


def can_convert(document: Object) -> bool:
    """Return whether this module converts a document."""
    return _pools(document) is not None or bool(_containers(document))


def settings(variables: Mapping[str, str], arguments: Sequence[str]) -> dict[str, str]:
    """Return a container's variables, in which each of the SWITCHES is "true" or "false". A variable overrides its flag."""
    merged = dict(variables)
    for flag, variable in SWITCHES.items():
        text = variables.get(variable)
        enabled = text.lower() in TRUE if text else is_on(flag, arguments)
        merged[variable] = "true" if enabled else "false"
    return merged


def address(container_settings: Mapping[str, str]) -> str:
    """Return the control plane VIP, which may be a host name; empty if no variable has it."""
    return container_settings.get("address") or container_settings.get("vip_address", "")


def serves_only_control_plane(container_settings: Mapping[str, str]) -> bool:
    """Return whether a kube-vip with these settings() holds the API server's IP, and serves no Services."""
    return container_settings["cp_enable"] == "true" and container_settings["svc_enable"] != "true"


def control_planes(document: Object) -> list[dict[str, str]]:
    """Return the settings() of a workload's kube-vip containers that hold the API server's IP."""
    all_settings = [_settings_of(document, container) for container in _containers(document)]
    return [container_settings for container_settings in all_settings if container_settings["cp_enable"] == "true"]


def _settings_of(document: Object, container: Mapping[str, Any]) -> dict[str, str]:
    variables = _environment(document, container).value
    words = [*at(container, "command", list[Any]()), *at(container, "args", list[Any]())]
    return settings(variables, list(map(str, words)))


def _serves_no_services(document: Object) -> bool:
    """Return whether a workload is known to hold only the API server's IP. A variable from elsewhere could change that."""
    containers = _containers(document)
    for container in containers:
        unseen = [entry.get("name") for entry in objects_at(container, "env") if "valueFrom" in entry]
        if container.get("envFrom") or "svc_enable" in unseen:
            return False
        if not serves_only_control_plane(_settings_of(document, container)):
            return False
    return bool(containers)


def write(documents: Sequence[Object], writer: ResourceWriter) -> Iterable[FieldReader]:
    """Write the equivalent resources; yield the readers, whose notes the caller reports."""
    left_alone = list(filter(_serves_no_services, documents))
    yield from (FieldReader(reference(document), {}) for document in left_alone)
    documents = [document for document in documents if document not in left_alone]
    announcers = [_environment(document, container) for document in documents for container in _containers(document)]
    for document in documents:
        for holder in control_planes(document):
            workload = FieldReader(reference(document), {})
            workload.warn("spec", "kube-vip also announces the control plane VIP", _control_plane_advice(holder))
            yield workload
    by_bgp = False
    by_arp = False
    interface = ""
    has_pools = any(_pools(document) is not None for document in documents)
    for environment in announcers:
        by_bgp |= _peers(environment, writer)
        by_arp |= environment.get("vip_arp", "") == "true"
        default_interface = environment.get("vip_interface", "")
        own_interface = environment.get("vip_servicesinterface", default_interface)
        if interface and own_interface not in {"", interface}:
            environment.warn("", f"announces on {own_interface}, but {interface} was converted", "add it to spec.interfaces")
        interface = interface or own_interface
        if not has_pools:
            text = "kube-vip's pools are not in these files, so its mode and interface were not converted"
            environment.warn("", text, "also pass the ConfigMap kubevip, or create a pool and an advertisement")
        yield environment
    for document in documents:
        pools = _pools(document)
        if pools is None:
            continue
        if not announcers:
            text = "kube-vip's mode is not in these files, so layer 2 is assumed"
            pools.warn("", text, "also pass its DaemonSet or Pod", "assumed")
        _advertised_pools(pools, writer, interface, by_bgp=by_bgp, by_layer2=by_arp or not by_bgp)
        yield pools


def _advertised_pools(pools: FieldReader, writer: ResourceWriter, interface: str, *, by_bgp: bool, by_layer2: bool) -> None:
    """Write a pool and its advertisements for each scope. `interface` applies where the ConfigMap names none."""
    scopes = {key.partition("-")[2] for key in pools.value if key.startswith(("cidr-", "range-"))}
    for scope in sorted(scopes):
        own_interface = pools.get(f"interface-{scope}", "") or pools.get(f"interface-{GLOBAL}", "") or interface
        name = _pool(pools, scope, writer)
        if not name:
            continue
        if by_bgp:
            writer.add("BGPAdvertisement", name, {"ipAddressPools": [name]})
        if by_layer2:
            interfaces = [own_interface] if own_interface else []
            writer.add("L2Advertisement", name, {"ipAddressPools": [name], "interfaces": interfaces})


def _pools(document: Object) -> FieldReader | None:
    ref = reference(document)
    data = document.get("data")
    if ref.kind != "ConfigMap" or ref.name not in SETTINGS or not isinstance(data, Mapping):
        return None
    return FieldReader(ref, data, "data")


def _pool(pools: FieldReader, scope: str, writer: ResourceWriter) -> str:
    with_ends = pools.get("skip-end-ips-in-cidr", "false") != "true"
    networks = [entry for entry in pools.get(f"cidr-{scope}", "").split(",") if entry.strip()]
    ranges = [entry for entry in pools.get(f"range-{scope}", "").split(",") if entry.strip()]
    if any(entry.strip().startswith(DHCP) for entry in (*networks, *ranges)):
        pools.warn(f"cidr-{scope}", "DHCP is not supported", "reserve a range for a pool in the DHCP server")
        return ""
    if pools.get(f"allow-share-{scope}", "false") == "true":
        text = "IP sharing must be enabled on each Service"
        pools.warn(f"allow-share-{scope}", text, "annotate them with one key: metallb.io/allow-shared-ip: KEY")
    if not with_ends:
        networks = [without_ends(network) for network in networks]
    allocation = {} if scope == GLOBAL else {"namespaces": [scope]}
    return writer.pool(scope, [*networks, *ranges], serviceAllocation=allocation)


def _containers(document: Object) -> list[Mapping[str, Any]]:
    """Return the kube-vip containers of a Pod, DaemonSet or Deployment."""
    containers = objects_at(document, "spec.template.spec.containers") or objects_at(document, "spec.containers")
    return [container for container in containers if IMAGE.search(at(container, "image", ""))]


def _environment(document: Object, container: Mapping[str, Any]) -> FieldReader:
    """Return a reader for a container's variables, with notes on the settings that it gets in other ways."""
    entries = {str(entry.get("name")): entry for entry in objects_at(container, "env")}
    variables = {name: str(entry["value"]) for name, entry in entries.items() if entry.get("value")}
    environment = FieldReader(reference(document), variables, "env")
    environment.ignore(*INTERNALS, *CONTROL_PLANE)
    for name in ("vip_cidr", "vip_subnet"):
        lengths = environment.get(name, "32").replace("/", "").split(",")
        if not {"32", "128"}.issuperset(lengths):
            environment.skip(name)
    for name, entry in entries.items():
        if "valueFrom" in entry and name not in INTERNALS:
            environment.skip(name, "its value is set elsewhere")
    other_fields = FieldReader(environment.ref, container, notes=environment.notes)
    for name in ("command", "args"):
        # Only the names, because a value may be a password.
        flags = [word.partition("=")[0] for word in other_fields.strings(name) if word.startswith("--")]
        if flags:
            other_fields.skip(name, f"flags are not converted: {' '.join(flags)}")
    if container.get("envFrom"):
        other_fields.skip("envFrom", "its variables are set elsewhere")
    return environment


def _control_plane_advice(environment: Mapping[str, str]) -> str:
    """Return how to replace kube-vip's control plane VIP."""
    if environment.get("vip_arp") != "true" or environment.get("vip_ddns") == "true":
        return "keep it running for that, with svc_enable=false: metallb-py api-ip needs layer 2 and a static IP"
    try:
        ip = str(ip_address(address(environment)))
    except ValueError:
        ip = "IP"
    port = _number(environment.get("port", ""))
    custom_port = isinstance(port, int) and port != 6443
    flags = [f"--api-port={port}"] if custom_port else []
    command = pasteable("metallb-py api-ip {} --print-manifest", [ip, *flags])
    return f"keep it with svc_enable=false, or replace it with the experimental {command}"


def _peer_entries(environment: FieldReader) -> Iterator[Sequence[str]]:
    """Yield the address, AS number, password and multihop switch of each peer."""
    entries = [entry.strip() for entry in environment.get("bgp_peers", "").split(",")]
    for entry in filter(None, entries):
        ipv6, ipv4, rest = PEER.findall(entry)[0]
        address = ipv6 or ipv4
        number, password, hops, *options = f"{rest}::".split(":")  # The last fields may be left out.
        if any(options):
            environment.skip("bgp_peers", f"the further options of {address} have no equivalent")
        yield address, number, password, hops
    single = [environment.get(f"bgp_{name}", "") for name in ("peeraddress", "peeras", "peerpass", "multihop")]
    if not any(entries):
        yield single
    elif single[0]:
        environment.skip("bgp_peeraddress", "only bgp_peers was converted")


def _peers(environment: FieldReader, writer: ResourceWriter) -> bool:
    """Write the BGP peers in an environment; return whether it announces Services by BGP."""
    if environment.get("bgp_enable", "") != "true":
        return False
    for address, number, password, hops in _peer_entries(environment):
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
    is_number = text.isascii() and text.isdigit()
    return int(text) if is_number else text
