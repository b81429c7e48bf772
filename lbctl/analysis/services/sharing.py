"""Finds the Services that share an IP, and those of them that different nodes announce. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache

from config.model import IPAddress
from lbctl.analysis.findings import Finding
from lbctl.analysis.services.announcements import announcers
from lbctl.facts.model import Facts, assigned_ips
from lbctl.grouping import grouped
from metallb_py.kube.objects import Service


@lru_cache(maxsize=2)
def services_by_address(facts: Facts) -> Mapping[IPAddress, Sequence[str]]:
    """Return the Services that use each IP."""
    load_balancers = [service for service in facts.visible_services if service.spec.type == "LoadBalancer"]
    return grouped((address, service.key) for service in load_balancers for address in assigned_ips(service))


def splits(service: Service, facts: Facts) -> Iterator[Finding]:
    """Yield a finding for each Service that shares an IP with this one, and is announced by another node.

    Services with the same first IP always have one election, so they can differ only during a move.
    """
    ips = assigned_ips(service)
    for ip in ips:
        for sharer in services_by_address(facts).get(ip, ()):
            if assigned_ips(facts.service(sharer))[0] == ips[0]:
                continue
            ours = announcers(service.key, facts).layer2
            theirs = announcers(sharer, facts).layer2
            if ours and theirs and set(ours).isdisjoint(theirs):
                yield Finding("LB150", f"{ours[0]} and {theirs[0]} both answer for {ip}, which {sharer} shares").about(ip)
