"""Finds other load balancers' annotations on Services, and suggests the equivalent ones.

It prints a kubectl command instead of a Service, because Services are managed by whoever deploys them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from config.rules import DIFFERENT_PODS
from lbctl.documents.trees import Object, at, metadata_map
from lbctl.migrate.reading import FieldReader, reader_for
from lbctl.output.shell import shell_text

ADDRESSES: Final = "metallb.io/loadBalancerIPs"
POOL: Final = "metallb.io/address-pool"
SHARED: Final = "metallb.io/allow-shared-ip"
EQUIVALENTS: Final[Mapping[str, str]] = {
    "lbipam.cilium.io/ips": ADDRESSES,
    "io.cilium/lb-ipam-ips": ADDRESSES,
    "lbipam.cilium.io/sharing-key": SHARED,
    "io.cilium/lb-ipam-sharing-key": SHARED,
    "lbipam.cilium.io/sharing-permit-different-pods": DIFFERENT_PODS,
    "kube-vip.io/loadbalancerIPs": ADDRESSES,
    "purelb.io/service-group": POOL,
    "purelb.io/addresses": ADDRESSES,
    "purelb.io/allow-shared-ip": SHARED,
    "eip.openelb.kubesphere.io/v1alpha1": ADDRESSES,
    "eip.openelb.kubesphere.io/v1alpha2": POOL,
}
"""Foreign annotation → ours, which takes the same value."""
GO_TRUE: Final = frozenset({"1", "t", "T", "true", "True", "TRUE"})
CLASSES: Final = ("io.cilium/", "kube-vip.io/", "purelb.io/", "openelb.io/")
FOREIGN_KEY: Final = re.compile(r"(?:[\w.-]+\.)?(?:kube-vip\.io|purelb\.io|openelb\.kubesphere\.io|cilium\.io|io\.cilium)[/.]")
STATUS_KEYS: Final = ("kube-vip.io/vipHost", "kube-vip.io/active-endpoint", "purelb.io/allocated-", "purelb.io/announcing-")
"""What the other load balancers write themselves."""
DHCP_REQUESTS: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 - kube-vip's markers
NO_DHCP: Final = "DHCP is not supported"
INSTEAD_OF_DHCP: Final = f"reserve the IP in the DHCP server, and request it with {ADDRESSES}"


def asks_for_dhcp(ips: str) -> bool:
    """Return whether a list of requested IPs has one of kube-vip's markers."""
    return not DHCP_REQUESTS.isdisjoint(ips.split(","))


def can_convert(document: Object) -> bool:
    """Return whether this module converts a document."""
    return document.get("kind") == "Service" and document.get("apiVersion") == "v1"


def read(documents: Sequence[Object]) -> Iterable[FieldReader]:
    """Yield a reader for each Service, with notes on the annotations that it needs instead."""
    for document in filter(can_convert, documents):
        service = reader_for(document)
        service.ignore("spec")
        for theirs, value in metadata_map(document, "annotations").items():
            _annotation(service, theirs, value)
        wanted = at(document, "spec.loadBalancerClass", "")
        if wanted.startswith(CLASSES):
            remedy = f"start controller and speakers with --lb-class={wanted}, or recreate the Service without it"
            service.warn("spec.loadBalancerClass", f"{wanted} belongs to another load balancer", remedy, "annotation")
        yield service


def _annotation(service: FieldReader, theirs: str, value: str) -> None:
    """Note the equivalent of another load balancer's annotation, or that it has none."""
    path = f"metadata.annotations[{theirs}]"
    ours = EQUIVALENTS.get(theirs)
    if ours == ADDRESSES and asks_for_dhcp(value):
        service.warn(path, NO_DHCP, INSTEAD_OF_DHCP)
    elif ours:
        switched_on = ours == DIFFERENT_PODS and value in GO_TRUE  # We accept only one spelling.
        text = "true" if switched_on else value
        words = ("-n", service.ref.namespace or "default", service.ref.name, f"{ours}={text}")
        service.warn(path, f"corresponds to {ours}", shell_text("kubectl annotate service {}", words), "annotation")
    elif theirs == "kube-vip.io/egress" and value in GO_TRUE:
        message = "has no equivalent, so the Pods' outgoing connections no longer come from the Service's IP"
        service.warn(path, message, "use your CNI's egress gateway, or keep kube-vip for this Service")
    elif FOREIGN_KEY.match(theirs) and not theirs.startswith(STATUS_KEYS):
        service.skip(path)
