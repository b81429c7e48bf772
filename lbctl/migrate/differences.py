"""The table of differences that depend on MetalLB's release or BGP mode. Pure.

`lbctl migrate plan` reports the rows that concern an installation, and `make generate` writes all of them into
docs/reference/metallb-edge-cases.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from config.model import EXCLUDE_LABEL
from lbctl.migrate import affected
from lbctl.migrate.affected import Affected, Installation
from lbctl.migrate.installed import BGP_MODES, FRR, FRR_K8S, NATIVE, Component, Version, format_version
from lbctl.migrate.steps import Section, Step, step


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """What MetalLB does in the releases from `since` and before `before`, in these BGP modes, and what metallb-py does.

    The texts are Markdown. `helm_switch` is a value that keeps MetalLB's behaviour, which the printed upgrade turns on.
    """

    name: str
    since: Version = ()
    before: Version = ()
    modes: tuple[str, ...] = BGP_MODES
    theirs: str
    ours: str
    remedy: str
    find: Callable[[Installation], Iterator[Affected]]
    section: Section = Section.PREREQUISITE
    helm_switch: str = ""

    @property
    def scope(self) -> str:
        """Which MetalLB it concerns, such as "before 0.15.0 in frr mode"."""
        bounds = []
        if self.since:
            bounds.append(f"from {format_version(self.since)}")
        if self.before:
            bounds.append(f"before {format_version(self.before)}")
        words = [" and ".join(bounds)] if bounds else []
        if self.modes != BGP_MODES:
            words.append(f"in {' or '.join(self.modes)} mode")
        return " ".join(words)

    def may_concern(self, speakers: Component) -> bool:
        """Return whether neither the version nor the BGP mode rules it out, as far as they are known."""
        if speakers.bgp_mode and speakers.bgp_mode not in self.modes:
            return False
        if not speakers.version:
            return True
        is_too_new = bool(self.before) and speakers.version >= self.before
        return self.since <= speakers.version and not is_too_new

    def missing_flags(self, speakers: Component) -> list[str]:
        """Return the flags of `lbctl migrate plan` that would tell whether it concerns these speakers."""
        flags = []
        depends_on_version = self.since or self.before
        if depends_on_version and not speakers.version:
            flags.append("--metallb-version")
        if self.modes != BGP_MODES and not speakers.bgp_mode:
            flags.append("--bgp-mode")
        return flags


DIFFERENCES: Final = (
    Difference(
        name="virtual-interfaces",
        before=(0, 13, 10),
        theirs="announces on virtual interfaces such as `virbr0` and `cni0` too",
        ours="skips them",
        remedy="if clients are there, set the Helm value `speaker.excludeInterfaces.enabled=false`",
        find=affected.layer2_speakers,
        section=Section.AFTER,
    ),
    Difference(
        name="network-unavailable",
        before=(0, 13, 10),
        theirs="announces from nodes with the condition `NetworkUnavailable`",
        ours="does not",
        remedy="repair the node's network, or remove a stale condition",
        find=affected.nodes_without_network,
    ),
    Difference(
        name="exclude-label",
        before=(0, 14, 0),
        theirs=f"announces from nodes with the label `{EXCLUDE_LABEL}`, which kubeadm gives to the control plane",
        ours="does not",
        remedy="remove the label, or set the Helm value `speaker.ignoreExcludeLB=true` or the flag `--ignore-exclude-lb`",
        find=affected.excluded_nodes,
        helm_switch=affected.IGNORE_EXCLUDE_LABEL,
    ),
    Difference(
        name="memberlist-key",
        before=(0, 14, 0),
        theirs="encrypts memberlist with a 16-byte key",
        ours="cannot talk to such speakers, so two nodes may announce the same IP until the last one is replaced",
        remedy="migrate all nodes without a pause, in a maintenance window",
        find=affected.memberlist_speakers,
    ),
    Difference(
        name="annotation-prefix",
        before=(0, 14, 9),
        theirs="ignores annotations that start with `metallb.io/`",
        ours="obeys them, so a Service can lose or change its IP",
        remedy="request the IP and the pool that the Service has, or remove the request",
        find=affected.ignored_requests,
    ),
    Difference(
        name="cordon",
        since=(0, 14, 9),
        before=(0, 15, 0),
        theirs="withdraws announcements from a cordoned node",
        ours="keeps announcing there",
        remedy="run `lbctl maintenance start NODE` before you work on a node",
        find=affected.speakers,
        section=Section.AFTER,
    ),
    Difference(
        name="address-family",
        before=(0, 15, 0),
        modes=(FRR, FRR_K8S),
        theirs="sends IPv4 and IPv6 routes over every session",
        ours="sends only the family of the peer's address, unless the BGPPeer has `dualStackAddressFamily`",
        remedy="add a BGPPeer with the router's other address, or set that field right after the upgrade: the old CRD lacks it",
        find=affected.lost_families,
    ),
    Difference(
        name="service-selectors",
        before=(0, 16, 0),
        theirs="ignores `serviceSelectors`, and announces every Service of the pools",
        ours="announces only the selected ones",
        remedy="remove the field until all nodes are migrated",
        find=affected.service_selectors,
        section=Section.DURING,
    ),
    Difference(
        name="metrics",
        before=(0, 16, 0),
        theirs="serves metrics over HTTP",
        ours="serves them over HTTPS, by default on port 9120, and scraping needs RBAC permission",
        remedy="update your scrape jobs as `docs/how-to/monitor.md` describes",
        find=affected.speakers,
        section=Section.AFTER,
    ),
    Difference(
        name="preferred-nodes",
        before=(0, 16, 2),
        theirs="ignores `preferredNodeSelectors`",
        ours="obeys them, so two nodes may announce the same IP while both run",
        remedy="remove the field until all nodes are migrated",
        find=affected.preferred_nodes,
        section=Section.DURING,
    ),
    Difference(
        name="shared-ip-selector",
        before=(0, 16, 2),
        theirs="announces a Service with `allow-shared-ip` that an L2Advertisement's `serviceSelectors` select",
        ours="does not, even if nothing shares the IP",
        remedy="remove the annotation, or announce its pool without `serviceSelectors`",
        find=affected.selected_shared_ips,
    ),
    Difference(
        name="local-pref",
        modes=(NATIVE,),
        theirs="sends a local preference of 0 to iBGP peers by default",
        ours="sends 100, so the first migrated node would get all traffic",
        remedy="set `localPref: 100` in the BGPAdvertisement",
        find=affected.default_local_pref,
    ),
    Difference(
        name="default-hold-time",
        since=(0, 14, 9),
        modes=(FRR, FRR_K8S),
        theirs="offers a hold time of 180 s by default",
        ours="offers 90 s, which a router with a higher minimum rejects",
        remedy="if yours has one, set `holdTime: 180s`",
        find=affected.default_hold_times,
        section=Section.AFTER,
    ),
    Difference(
        name="router-id",
        modes=(FRR, FRR_K8S),
        theirs="lets FRR choose the router ID among all of the node's addresses, such as that of the Pod bridge",
        ours="uses the session's source address, or for IPv6 an IPv4 address of the node",
        remedy="update what depends on it, such as the router's filters and your monitoring",
        find=affected.default_router_ids,
        section=Section.AFTER,
    ),
    Difference(
        name="med",
        modes=(FRR, FRR_K8S),
        theirs="sends a MED of 0",
        ours="sends none, so a router that ranks a missing MED worst avoids migrated nodes while others advertise the IP",
        remedy="turn that option off, such as FRR's `bgp bestpath med missing-as-worst`, or set the MED in the router's policy",
        find=affected.bgp_speakers,
        section=Section.DURING,
    ),
    Difference(
        name="secret-passthrough",
        modes=(FRR_K8S,),
        theirs="can leave a password's Secret in frr-k8s's namespace, with `secretPassthrough`",
        ours="reads only its own namespace, so the session stays down",
        remedy="copy the Secret into the BGPPeer's namespace, with the type `kubernetes.io/basic-auth`",
        find=affected.passed_through_secrets,
    ),
    Difference(
        name="incoming-connections",
        modes=(FRR_K8S,),
        theirs="can let routers open the session, with `acceptIncomingBGPConnections`",
        ours="never listens for BGP",
        remedy="let the nodes connect to the routers, then turn the value off",
        find=affected.listening_speakers,
    ),
)
_COMMON_SET_UPS: Final = (
    affected.speakers,
    affected.layer2_speakers,
    affected.memberlist_speakers,
    affected.bgp_speakers,
    affected.default_hold_times,
    affected.default_router_ids,
)
"""These match nearly every installation, so their rows are left out if an unknown version or BGP mode may rule them out."""


def needs_services(speakers: Component) -> bool:
    """Return whether a difference that may concern these speakers depends on the cluster's Services."""
    about_services = (affected.ignored_requests, affected.selected_shared_ips)
    return any(difference.may_concern(speakers) for difference in DIFFERENCES if difference.find in about_services)


def steps(installation: Installation) -> Iterator[Step]:
    """Yield a step for each object that a difference concerns. A prerequisite that may not apply counts as not checked."""
    for difference in DIFFERENCES:
        if not difference.may_concern(installation.speakers):
            continue
        missing_flags = difference.missing_flags(installation.speakers)
        if missing_flags and difference.find in _COMMON_SET_UPS:
            continue
        section = difference.section
        remedy = difference.remedy.replace("`", "")
        if missing_flags and section is Section.PREREQUISITE:
            section = Section.UNKNOWN
            remedy = f"say what you run with {' and '.join(missing_flags)}, or {remedy}"
        comparison = f"MetalLB {difference.scope} {difference.theirs}; metallb-py {difference.ours}".replace("`", "")
        for ref, path, detail in difference.find(installation):
            message = f"{detail}: {comparison}" if detail else comparison
            yield step(section, ref, path, message, remedy, name=difference.name)
