"""Checks the configuration: its validity, pools, Gateways and BGP settings. Pure."""

from __future__ import annotations

from config.model import ServiceKey
from config.rules import HOST_BITS
from controller import observe
from controller.gateways.condition import condition_for
from lbctl.analysis import findings as general
from lbctl.analysis.addresses.pools import all_known, pools
from lbctl.analysis.addresses.pools import findings as pool_findings
from lbctl.analysis.bgp import aggregation, dead_routes
from lbctl.analysis.doctor.framework import CheckOutput
from lbctl.analysis.findings import Finding
from lbctl.analysis.planners.prediction import compiled, gateway_requests
from lbctl.facts.model import Facts


def check_configuration(facts: Facts) -> CheckOutput:
    """Find invalid objects, and pools with host bits in a CIDR."""
    findings = list(general.config_findings(facts))
    if not findings and not facts.states:
        return None
    host_bits = (problem for problem in compiled(facts).problems if problem.code == HOST_BITS)
    return findings + [Finding("LB172", f"{problem.object}: {problem.message}", advisory=True) for problem in host_bits]


def check_pools(facts: Facts) -> CheckOutput:
    """Find pools that are invalid, full or not advertised."""
    listed = pools(facts)
    if not listed and facts.objects_of("IPAddressPool") is None:
        return None
    if findings := pool_findings(listed, facts):
        return findings
    all_advertised = all(pool.advertisements for pool in listed)
    complete = listed and all_known(listed, facts) and all_advertised
    return [] if complete else None


def check_gateways(facts: Facts) -> CheckOutput:
    """Find Gateways without the IPs that they request.

    Compute each Gateway's condition: some Gateway controllers remove the one in its status.
    """
    if facts.daemons is not None and not facts.has_gateway_addresses:
        return "Gateway addresses are not enabled"
    if facts.gateways is None or facts.services is None:
        return None
    services = {ServiceKey(service.key): observe.service(service) for service in facts.services}
    requests = gateway_requests(facts, services)
    findings = []
    for key, gateway in sorted(requests.store.snapshot().items()):
        if not gateway.uid or gateway.deleting:  # One from `doctor -f` has no UID, and no Service yet.
            continue
        condition = condition_for(gateway, requests.services_of(key), requests.lb_class)
        if condition and not condition.assigned:
            findings.append(Finding("LB092", f"Gateway {key}: {condition.message}"))
    return findings


def check_bfd(facts: Facts) -> CheckOutput:
    """Find BGPPeers that would notice a dead node late."""
    configured = compiled(facts).config.peers
    if not configured:
        return "no BGPPeer to check for BFD" if facts.objects_of("BGPPeer") == () else None
    return list(dead_routes.slow_peers(facts))


def check_aggregation(facts: Facts) -> CheckOutput:
    """Find Local Services that routers reach only by an aggregate."""
    advertisements = facts.objects_of("BGPAdvertisement")
    if advertisements is None or facts.services is None or not facts.has_all_config:
        return None
    if not advertisements:
        return "no BGPAdvertisement to check for aggregation"
    return aggregation.warnings(facts.services, facts)
