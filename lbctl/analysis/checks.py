"""The checks of `lbctl doctor`. Pure.

A check whose facts could not be read is UNKNOWN, and one with nothing to check is SKIP; neither is OK. FAIL needs evidence that
a client is harmed or that the installation is broken. Any other finding is advisory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network
from typing import Final

from config.codes import CODES
from config.model import EXCLUDE_LABEL, Pool, ServiceKey
from config.node_addresses import read as addresses_in
from config.rules import HOST_BITS, MAINTENANCE
from config.text import join_limited
from controller import observe
from controller.gateways.condition import condition_for
from lbctl.analysis import (
    aggregation,
    api_servers,
    causes,
    fast_failover,
    node_addresses,
    node_health,
    peers,
    rollout,
    steering,
    writes,
)
from lbctl.analysis import findings as general
from lbctl.analysis.advice import fitted
from lbctl.analysis.findings import Finding
from lbctl.analysis.pools import all_known, pools
from lbctl.analysis.pools import findings as pool_findings
from lbctl.analysis.prediction import compiled, excluded_nodes, gateway_requests, lb_class
from lbctl.facts.model import Event, Facts, PodInfo
from lbctl.facts.rollout import component_of
from lbctl.migrate import kube_vip
from metallb_py.kube.objects import Service
from speaker.bgp.peers.neighbors import HOLD_TIME_S, RECOMMENDED_HOLD_TIME_S

CheckOutput = Iterable[Finding] | str | None
"""A check's findings; a string with the reason if it does not apply; None if the result is unknown."""
MEMBERLIST_PORT: Final = 7946
BGP_PORT: Final = 179
PRODUCTS: Final = {
    "klipper-lb": "k3s ServiceLB",
    "kube-vip": "kube-vip",
    "purelb": "PureLB",
    "openelb": "OpenELB",
    "quay.io/metallb/controller": "MetalLB",
}
"""Image name fragments of other load balancers, except those that can run without serving Services."""


@dataclass(frozen=True, slots=True)
class Check:
    """One check. `claim` identifies it in JSON and never changes; `title`, if set, replaces it in text."""

    group: str
    claim: str
    run: Callable[[Facts], CheckOutput]
    before: bool = False
    """Whether it works before anything is installed."""
    title: str = ""
    title_with_findings: str = ""
    """It replaces a claim that would read as reassurance above a warning."""
    advisory: bool = False
    """Whether its findings are warnings, which leave the exit status at 0."""
    unverified: Callable[[Facts], Iterable[str]] = lambda _: ()
    """What it could not check; with any, the result is not OK but UNKNOWN."""


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of a check. `known` is false if it could not run; `left_out` lists what it did not cover."""

    group: str
    claim: str
    findings: tuple[Finding, ...]
    known: bool = True
    left_out: tuple[str, ...] = ()
    title: str = ""
    warnings: tuple[Finding, ...] = ()
    skipped: str = ""
    """Why the check does not apply."""
    subject: str = ""
    """The object that it is about, if its findings do not name it."""

    @property
    def status(self) -> str:
        """The result in one word. An incomplete check is not OK."""
        if self.findings:
            return "FAIL"
        if self.skipped:
            return "SKIP"
        if not self.known:
            return "UNKNOWN"
        if self.warnings or self.left_out:
            return "WARN"
        return "OK"

    @property
    def headline(self) -> str:
        """The result in a few words. Unlike the title, it states the claim only if that holds."""
        claim = self.title or self.claim
        problems = self.findings or self.warnings
        if problems:
            titles = {CODES[problem.code].title: None for problem in sorted(problems)}
            what = "; ".join(titles)
            return f"{self.subject}: {what}" if self.subject else what
        if self.skipped:
            return self.skipped
        return claim if self.status == "OK" else f"not verified: {claim}"


def run_checks(facts: Facts, *, before: bool = False) -> list[CheckResult]:
    """Run all checks, or those that work before an installation."""
    if before:
        return [_result(check, facts) for check in CHECKS if check.before]
    return [_result(check, facts) for check in CHECKS]


def _result(check: Check, facts: Facts) -> CheckResult:
    output = check.run(facts)
    left_out = tuple(check.unverified(facts))
    known = output is not None and not left_out
    result = CheckResult(check.group, check.claim, (), known=known, left_out=left_out, title=check.title)
    if isinstance(output, str):
        return replace(result, known=False, skipped=output)
    findings = output or ()
    if check.advisory:
        findings = [replace(finding, advisory=True) for finding in findings]
    failures, warnings = general.by_severity(fitted(finding, facts) for finding in findings)
    if findings and check.title_with_findings:
        result = replace(result, title=check.title_with_findings)
    return replace(result, findings=failures, warnings=warnings)


def installation_findings(facts: Facts) -> list[Finding]:
    """Return the problems of the daemons, the configuration and the pools, for `lbctl status` and the dashboard."""
    checks = (
        causes.pod_findings,
        _check_configuration,
        _check_watches,
        _check_memberlist,
        _check_health,
        _check_sessions,
        _check_pools,
        _check_gateways,
        _check_maintenance,
    )
    findings: list[Finding] = []
    for check in checks:
        output = check(facts)
        if output is not None and not isinstance(output, str):
            findings += output
    return findings


def _check_kube_proxy(facts: Facts) -> CheckOutput:
    only_bgp = facts.objects_of("BGPAdvertisement") and facts.objects_of("L2Advertisement") == ()
    reported_off = sorted(node for node, status in facts.speakers.items() if status.strict_arp_off)
    proxy_config = None if facts.environment is None else facts.environment.proxy
    if reported_off and not only_bgp:
        nodes = join_limited(reported_off, 3)
        advice = ""
        if proxy_config is not None and not proxy_config:
            advice = (
                "Start kube-proxy with --ipvs-strict-arp, or set ipvs.strictARP: true in its configuration file. "
                "On k3s and RKE2, add ipvs-strict-arp=true to kube-proxy-arg on every node, and restart the service."
            )
        return [Finding("LB060", f"strictARP is off on {nodes}: the kernel answers ARP for kube-proxy's IPs", advice)]
    if proxy_config is None:
        return None
    if not proxy_config:
        return "kube-proxy mode not checked: ConfigMap kube-system/kube-proxy not found"
    if only_bgp:
        return "kube-proxy mode not checked: strictARP matters only for layer 2"
    ipvs = proxy_config.get("ipvs")
    strict = isinstance(ipvs, dict) and ipvs.get("strictARP")
    if proxy_config.get("mode") == "ipvs" and not strict:
        # The speakers see the kernel's settings, which something other than kube-proxy may have made.
        reports = {status.strict_arp_off for status in facts.speakers.values()}
        refuted = bool(facts.layer2) and reports == {False}
        return [Finding("LB060", "kube-proxy's ConfigMap selects IPVS mode without ipvs.strictARP: true", advisory=refuted)]
    return []


def _foreign_pods(facts: Facts) -> tuple[PodInfo, ...] | None:
    """Return the Pods that are not part of this installation."""
    if facts.environment is None or facts.environment.pods is None or facts.daemons is None:
        return None
    # This listing is later than that of the daemons, so in a rollout it may have more of them.
    own = {f"{facts.lb_namespace}/{daemon.pod}" for daemon in facts.daemons}
    in_namespace = [pod for pod in facts.environment.pods if pod.key.startswith(f"{facts.lb_namespace}/")]
    own.update(pod.key for pod in in_namespace if component_of(pod.labels))
    return tuple(pod for pod in facts.environment.pods if pod.key not in own)


def _memberlist_port(facts: Facts) -> int:
    """Return the port that the speakers are configured with."""
    if facts.environment is None:
        return MEMBERLIST_PORT
    speakers = {f"{facts.lb_namespace}/{speaker.pod}": speaker for speaker in facts.daemons_of("speaker")}
    for pod in facts.environment.pods or ():
        if pod.key in speakers:
            text = speakers[pod.key].argument("ml-bindport") or pod.settings.get("METALLB_ML_BIND_PORT", "")
            return int(text) if text.isdecimal() else MEMBERLIST_PORT
    return MEMBERLIST_PORT


def _check_host_ports(facts: Facts) -> CheckOutput:
    pods = _foreign_pods(facts)
    if pods is None:
        return causes.bind_errors(facts) or None
    # Another BGP daemon is in the way only if it takes a session that a speaker needs.
    bgp_works = _bgp_works(facts)
    ports = [_memberlist_port(facts)]
    if not bgp_works:
        ports.append(BGP_PORT)
    problems = causes.bind_errors(facts)
    for port in ports:
        # Once speakers are installed, a real conflict shows as a bind error, an unscheduled Pod or a session that is down.
        advisory = bool(facts.daemons_of("speaker")) or port == BGP_PORT
        keys = [pod.key for pod in pods if port in pod.ports]
        if keys:
            problems.append(Finding("LB061", f"host port {port} is in use by Pod {join_limited(keys, 1)}", advisory=advisory))
    calico_runs_bgp = any(_is_calico_with_bgp(pod) for pod in pods)
    if calico_runs_bgp and not bgp_works and facts.objects_of("BGPPeer"):
        text = "Calico also runs BGP on the nodes, and a router accepts one session per node"
        problems.append(Finding("LB061", text, advisory=True))
    return [*problems, *_shadowed_service_ports(facts, pods)]


def _bgp_works(facts: Facts) -> bool:
    """Return whether the speakers' sessions are known, and have no problem that another BGP daemon could cause."""
    if not facts.daemons or not peers.all_known(facts):
        return False
    return all(finding.code == "LB046" for finding in peers.findings(facts))


def _is_calico_with_bgp(pod: PodInfo) -> bool:
    is_calico = any("calico/node" in image for image in pod.images)
    return is_calico and pod.settings.get("CALICO_NETWORKING_BACKEND", "bird") == "bird"


def _shadowed_service_ports(facts: Facts, pods: Iterable[PodInfo]) -> Iterator[Finding]:
    """In IPVS mode an external IP is one of each node's own, so a hostPort applies to it. The Service's own Pods do no harm."""
    if facts.environment is None:
        return
    proxy = facts.environment.proxy or {}
    if proxy.get("mode") != "ipvs":
        return
    scheduled = [pod for pod in pods if pod.node]
    with_host_ports = [pod for pod in scheduled if pod.mapped_ports]
    for service in facts.services or ():
        if service.spec.type != "LoadBalancer":
            continue
        service_ports = service.spec.ports or ()
        ports = {f"{port.port}/{port.protocol}" for port in service_ports}
        for pod in with_host_ports:
            shadowed = ports & pod.mapped_ports
            if shadowed and not _selects(service, pod):
                text = f"{service.key}: on {pod.node}, the hostPort {min(shadowed)} of Pod {pod.key} takes its traffic, because of IPVS"
                yield Finding("LB061", text, "Remove that hostPort, or limit it to the node's IP with hostIP.", advisory=True)
                break


def _selects(service: Service, pod: PodInfo) -> bool:
    selector = service.spec.selector
    if not selector:
        return False
    return selector.items() <= pod.labels.items()


def _check_other_load_balancers(facts: Facts) -> CheckOutput:
    pods = _foreign_pods(facts)
    if pods is None:
        return None
    if served := lb_class(facts):
        return f"other load balancers not checked: this one serves only the class {served}"
    first_pods: dict[tuple[str, bool], str] = {}  # By product, and by whether it serves only one class.
    for pod in pods:
        if kube_vip.serves_only_control_plane(kube_vip.settings(pod.settings, pod.arguments)):
            continue
        for image in pod.images:
            for fragment, product in PRODUCTS.items():
                if fragment in image:
                    first_pods.setdefault((product, pod.has_lb_class), pod.key)
    findings = []
    for (product, has_lb_class), key in first_pods.items():
        findings.append(Finding("LB062", f"{product} is running (Pod {key})", advisory=has_lb_class))
    return findings


def _check_overlaps(facts: Facts) -> CheckOutput:
    if facts.nodes is None or facts.services is None or facts.objects_of("IPAddressPool") is None:
        return None
    configured = compiled(facts).config.pools
    if not configured:
        return "no valid IPAddressPool to check for overlaps"
    findings: list[Finding] = []
    for pool in configured.values():
        findings += _overlaps_with_nodes(pool, facts)
        findings += _overlap_with_cluster_ips(pool, facts)
        findings += api_servers.in_pool(pool, facts)
    return findings


def _overlaps_with_nodes(pool: Pool, facts: Facts) -> Iterator[Finding]:
    """Yield the nodes' IPs that a pool contains, up to the first node whose Pod CIDR it overlaps."""
    wide_ranges = [ip_range for ip_range in pool.ranges if ip_range.size > 1]  # An entry for a single IP is deliberate.
    for node in facts.nodes or ():
        entries = node.status.addresses or ()
        for address in addresses_in((entry.type, entry.address) for entry in entries):
            if any(address in ip_range for ip_range in wide_ranges):
                text = f"pool {pool.name} contains {address}, an IP of node {node.metadata.name}"
                yield Finding("LB008", text, advisory=True)  # The controller skips it.
        if not node.spec.pod_cidr:
            continue
        pod_cidr = ip_network(node.spec.pod_cidr, strict=False)
        for ip_range in pool.ranges:
            if ip_range.first in pod_cidr or pod_cidr.network_address in ip_range:
                text = f"pool {pool.name} overlaps {pod_cidr}, the Pod CIDR of node {node.metadata.name}"
                yield Finding("LB063", text, advisory=True)  # Many CNIs ignore spec.podCIDR.
                return


def _overlap_with_cluster_ips(pool: Pool, facts: Facts) -> list[Finding]:
    """Return a finding for the first cluster IP that a pool contains, if any."""
    for service in facts.services or ():
        for ip in service.spec.cluster_ips or ():
            if ip != "None" and ip_address(ip) in pool:
                return [Finding("LB063", f"pool {pool.name} contains {ip}, the cluster IP of {service.key}")]
    return []


def _check_node_addresses(facts: Facts) -> CheckOutput:
    """Speakers may bind other addresses than their Nodes have. Once they have said whom they hear, that check names the cause."""
    if facts.nodes is None:
        return None
    findings = dict.fromkeys(node_addresses.problems(facts).values())
    if findings and facts.speakers:
        return "node addresses not checked: the speakers report whom they hear"
    return [replace(finding, advisory=bool(facts.daemons)) for finding in findings]


def _check_legacy_config(facts: Facts) -> CheckOutput:
    if facts.environment is None or facts.environment.has_legacy_config is None:
        return None
    if not facts.environment.has_legacy_config:
        return []
    replaced = bool(facts.objects_of("IPAddressPool"))
    return [Finding("LB064", f"legacy ConfigMap {facts.lb_namespace}/config is ignored", advisory=replaced)]


def _check_exclude_label(facts: Facts) -> CheckOutput:
    if facts.nodes is None:
        return None
    excluded = excluded_nodes(facts)
    if excluded and len(excluded) == len(facts.nodes):
        return [Finding("LB065", f"all {len(excluded)} nodes have the label {EXCLUDE_LABEL}")]
    return []


def _check_maintenance(facts: Facts) -> CheckOutput:
    if facts.nodes is None:
        return None
    excluded = excluded_nodes(facts)
    findings = []
    for node in facts.nodes:
        name = node.metadata.name
        annotations = node.metadata.annotations or {}
        if MAINTENANCE in annotations and name in excluded:
            findings.append(Finding("LB171", f"node {name} is in maintenance", advisory=True))
    return findings


def _check_pods(facts: Facts) -> CheckOutput:
    if facts.daemons is None:
        return None
    advice = (
        "If it should announce, match the speaker DaemonSet's tolerations and nodeSelector to that node's taints and labels."
    )
    missing = (
        Finding("LB054", f"node {node} has no speaker Pod", advice, advisory=True).on(node) for node in _without_speaker(facts)
    )
    return [*causes.pod_findings(facts), *missing]


def _without_speaker(facts: Facts) -> Iterator[str]:
    """Yield the Linux nodes that have no speaker Pod while others do."""
    with_speaker = {speaker.home for speaker in facts.daemons_of("speaker")}
    for node in facts.nodes or ():
        labels = node.metadata.labels or {}
        system = labels.get("kubernetes.io/os", "linux")
        if with_speaker and system == "linux" and node.metadata.name not in with_speaker:
            yield node.metadata.name


def _check_admission(facts: Facts) -> CheckOutput:
    if facts.events is None or facts.daemons is None:
        return None
    missing = {
        "ReplicaSet": not facts.daemons_of("controller"),
        "DaemonSet": not facts.daemons_of("speaker") or any(_without_speaker(facts)),
    }
    owners = tuple(f"{kind} {facts.lb_namespace}/" for kind, lacks_pod in missing.items() if lacks_pod)
    last_attempts = {}
    for event in facts.events:
        if event.reason in {"FailedCreate", "SuccessfulCreate"} and event.object.startswith(owners):
            last_attempts[event.object] = event
    return [_refusal(event) for event in last_attempts.values() if event.reason == "FailedCreate"]


def _refusal(event: Event) -> Finding:
    if "PodSecurity" in event.note:
        return Finding("LB056", event.note)  # The code's own remedy is for this case.
    return Finding("LB056", event.note, "Change the quota, admission webhook or policy that the message names.")


def _all_queried(facts: Facts) -> bool:
    running = {speaker.node for speaker in facts.daemons_of("speaker")}
    return bool(facts.speakers) and running <= facts.speakers.keys()


def _check_memberlist(facts: Facts) -> CheckOutput:
    reports = facts.sections(lambda status: status.gossip)
    all_report = reports.keys() == facts.speakers.keys()
    views = [report.members for report in reports.values()]
    none_gossips = all_report and all(view is None for view in views)
    if views and none_gossips and not general.key_mismatches(facts.statuses):
        return "memberlist is disabled"
    if findings := causes.memberlist_findings(facts):
        return findings
    complete = _all_queried(facts) and all_report and all(views)
    return [] if complete else None


def _check_health(facts: Facts) -> CheckOutput:
    if not facts.sections(lambda status: status.health):
        return None
    if not node_health.health(facts):
        return "node health checks are disabled, or not supported by all speakers"
    return node_health.findings(facts)


def _check_sessions(facts: Facts) -> CheckOutput:
    if findings := list(peers.findings(facts)):
        return findings
    if not peers.all_known(facts):
        return None
    return [] if peers.all_sessions(facts) else "no BGP sessions to check"


def _check_bfd(facts: Facts) -> CheckOutput:
    configured = compiled(facts).config.peers
    if not configured:
        return "no BGPPeer to check for BFD" if facts.objects_of("BGPPeer") == () else None
    findings = []
    for peer in configured:
        hold_s = HOLD_TIME_S if peer.hold_time_s is None else peer.hold_time_s
        short_hold_time = 0 < hold_s <= RECOMMENDED_HOLD_TIME_S
        if not peer.bfd_profile and not short_hold_time:
            until = f"until the hold timer expires, up to {hold_s:g} s" if hold_s else "indefinitely, as holdTime is 0"
            findings.append(Finding("LB066", f"BGPPeer {peer.name} has no BFD: a dead node's routes stay {until}"))
    return findings


def _check_aggregation(facts: Facts) -> CheckOutput:
    advertisements = facts.objects_of("BGPAdvertisement")
    if advertisements is None or facts.services is None or not facts.has_all_config:
        return None
    if not advertisements:
        return "no BGPAdvertisement to check for aggregation"
    return aggregation.warnings(facts.services, facts)


def _check_watches(facts: Facts) -> CheckOutput:
    findings = [Finding("LB052", text) for text in general.stale_caches(facts.statuses)]
    all_report = all(status.stale_views is not None for status in facts.statuses)
    if findings or (_all_queried(facts) and all_report):
        return findings
    return None


def _check_configuration(facts: Facts) -> CheckOutput:
    findings = list(general.config_findings(facts))
    if not findings and not facts.states:
        return None
    host_bits = (problem for problem in compiled(facts).problems if problem.code == HOST_BITS)
    return findings + [Finding("LB172", f"{problem.object}: {problem.message}", advisory=True) for problem in host_bits]


def _check_pools(facts: Facts) -> CheckOutput:
    listed = pools(facts)
    if not listed and facts.objects_of("IPAddressPool") is None:
        return None
    if findings := pool_findings(listed, facts):
        return findings
    all_advertised = all(pool.advertisements for pool in listed)
    complete = listed and all_known(listed, facts) and all_advertised
    return [] if complete else None


def _check_gateways(facts: Facts) -> CheckOutput:
    """Compute each Gateway's condition: some Gateway controllers remove the one in its status."""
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


CHECKS: Final = (
    Check(
        "cluster",
        "kube-proxy leaves ARP to the speakers",
        _check_kube_proxy,
        before=True,
        title="kube-proxy's ConfigMap does not select IPVS without strictARP",
    ),
    Check(
        "cluster",
        "the ports 7946 and 179 are free on the nodes",
        _check_host_ports,
        before=True,
        title="no other Pod declares a host port that the speakers need, and no speaker reports one taken",
    ),
    Check(
        "cluster",
        "no other load balancer serves the Services",
        _check_other_load_balancers,
        before=True,
        title="no other Pod runs ServiceLB, kube-vip for Services, PureLB, OpenELB or MetalLB",
    ),
    Check(
        "cluster",
        "pools and the cluster's own networks do not overlap",
        _check_overlaps,
        before=True,
        title="pool ranges overlap no Node's IPs or podCIDR, and no assigned cluster IP",
    ),
    Check("cluster", "every node has an address of its own, in one IP family", _check_node_addresses, before=True),
    Check("cluster", "no old configuration is left", _check_legacy_config, before=True, title="no legacy MetalLB ConfigMap"),
    Check(
        "cluster",
        "some node may announce",
        _check_exclude_label,
        before=True,
        title="not all nodes are excluded from load balancing by their label",
    ),
    Check(
        "processes",
        "Kubernetes lets the Pods start",
        _check_admission,
        title="controller and speaker Pods pass admission, according to their Events",
    ),
    Check(
        "processes",
        "the controller and a speaker on every node are ready",
        _check_pods,
        title="a controller Pod is ready, and a speaker Pod on every Linux node",
    ),
    Check("processes", "speakers hear each other", _check_memberlist, title="all speakers are in the memberlist cluster"),
    Check(
        "processes",
        "everybody hears from the API server",
        _check_watches,
        title="API server watches are current in the daemons that responded",
    ),
    Check(
        "processes", "BGP sessions are up", _check_sessions, title="BGP sessions are established", unverified=peers.not_checked
    ),
    Check(
        "configuration",
        "everything that is configured is in force",
        _check_configuration,
        title="the configuration is valid, according to the ConfigurationStates",
    ),
    Check(
        "configuration",
        "pools have free addresses and are advertised",
        _check_pools,
        title="an advertisement selects every pool, and no Service waits for a full one",
    ),
    Check("configuration", "Gateways have the IPs that they request", _check_gateways),
    Check("processes", "nodes pass their health checks", _check_health, unverified=node_health.not_checked),
    Check(
        "processes",
        "traffic steering works on every node",
        steering.check,
        title_with_findings="traffic steering is off or limited on some nodes",
        advisory=True,
        unverified=steering.not_checked,
    ),
    Check(
        "configuration",
        "BGP peers use BFD",
        _check_bfd,
        title="every BGPPeer sets a bfdProfile or a short hold time",
        advisory=True,
    ),
    Check(
        "configuration",
        "Local Services have host routes",
        _check_aggregation,
        title="no Local Service is advertised only as an aggregate",
        advisory=True,
    ),
    Check(
        "processes",
        "fast failover can act",
        fast_failover.check,
        title="fast failover can act: enough speakers vote, may mark Pods, and reach their peers",
        advisory=True,
    ),
    Check("processes", "traffic steering is turned on with fast failover", fast_failover.check_steering, advisory=True),
    Check("processes", "no daemon that responded reports a rejected write", writes.check, advisory=True),
    Check("processes", "no speaker rollout waits for a node that is down", rollout.check),
    Check("cluster", "no node is in maintenance", _check_maintenance),
)
