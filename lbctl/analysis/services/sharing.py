"""Finds shared IPs that different nodes announce for different Services. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import lru_cache

from lbctl.analysis.findings import Finding
from lbctl.analysis.services.announcements import announcers
from lbctl.facts.model import Facts
from metallb_py.kube.objects import Service


def splits(service: Service, facts: Facts) -> Iterator[Finding]:
    """Yield a finding for each Service that shares an IP with this one, and is announced by another node.

    Services with the same first IP always have one election, so they can differ only during a move.
    """
    ips = _ips(service)
    for ip in ips:
        for sharer in _services_by_ip(facts)[ip]:
            if _ips(sharer)[0] == ips[0]:
                continue
            ours = announcers(service.key, facts).layer2
            theirs = announcers(sharer.key, facts).layer2
            if ours and theirs and set(ours).isdisjoint(theirs):
                yield Finding("LB150", f"{ours[0]} and {theirs[0]} both answer for {ip}, which {sharer.key} shares")


def _ips(service: Service) -> list[str]:
    ingress = service.status.load_balancer.ingress or ()
    return [entry.ip for entry in ingress if entry.ip]


@lru_cache(maxsize=2)
def _services_by_ip(facts: Facts) -> Mapping[str, list[Service]]:
    services = defaultdict(list)
    for service in facts.services or ():
        for ip in _ips(service):
            services[ip].append(service)
    return services
