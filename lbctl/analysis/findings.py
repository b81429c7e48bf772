"""Finding, a problem with an error code, and the installation-wide findings that several subcommands show. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from config.codes import CODES, Symptom
from config.model import IPAddress
from controller import quotas
from lbctl.facts.model import Facts, parse_ips
from lbctl.facts.statuses import AnyStatus
from lbctl.grouping import grouped
from metallb_py.status.speaker import SpeakerStatus


@dataclass(frozen=True, slots=True, order=True)
class Finding:
    """A problem: its error code and a one-sentence message."""

    code: str
    text: str
    advice: str = field(default="", compare=False)
    """A remedy for this very case, which replaces that of the code."""
    nodes: frozenset[str] = field(default=frozenset(), compare=False)
    """The nodes that it is about; empty if it is not limited to some."""
    ips: frozenset[IPAddress] = field(default=frozenset(), compare=False)
    """The external IPs that it is about; empty if it is not limited to some."""
    port: str = field(default="", compare=False)
    """The only port that it is about, such as 80/TCP."""
    advisory: bool = field(default=False, compare=False)
    """Whether a check reports it as a warning: nothing shows that a client is harmed or that the installation is broken."""
    cause: str = field(default="", compare=False)
    """What is wrong, without the node or the Service. repeats.py merges the findings that have the same."""
    place: str = field(default="", compare=False)
    """Its node, as a merged finding lists it."""
    service: str = field(default="", compare=False)
    """The Service that its message begins with."""
    pool: str = field(default="", compare=False)
    """The pool that it is about."""

    @property
    def remedy(self) -> str:
        """What to do about it."""
        return self.advice or CODES[self.code].remedy

    def explains(self, symptom: Symptom) -> bool:
        """Return whether it can be the cause of a symptom."""
        return bool(CODES[self.code].explains & symptom)

    def is_refuted(self, ruled_out: Symptom) -> bool:
        """Return whether an observation has ruled out every symptom that it would cause."""
        return self.explains(ruled_out) and not self.explains(~ruled_out)

    def on(self, node: str) -> Finding:
        """Return the finding, limited to one node."""
        return replace(self, nodes=frozenset({node}))

    def about(self, ip: IPAddress | str) -> Finding:
        """Return the finding, limited to one external IP."""
        return replace(self, ips=frozenset(parse_ips([str(ip)])))

    def seen_at(self, place: str, cause: str) -> Finding:
        """Return the finding as one occurrence of a cause that other nodes may have too."""
        return replace(self, place=place, cause=cause)

    def of_service(self, service: str) -> Finding:
        """Return the finding with the name of its Service, for a list that covers several."""
        cause = self.text
        for ip in sorted(self.ips, key=str, reverse=True):  # Services that differ only in their IPs have one cause.
            cause = cause.replace(str(ip), f"IPv{ip.version}")
        return replace(self, text=f"{service}: {self.text}", cause=self.cause or cause, service=service)

    def as_data(self) -> Mapping[str, str]:
        """Return the finding for JSON and YAML output."""
        return {"code": self.code, "finding": self.text, "remedy": self.remedy}


def relayed(code: str, message: str, advice: str = "") -> Finding:
    """Return a finding with a daemon's message. Its IPs are parsed from that text, because no field of the source has them."""
    words = message.replace(",", " ").replace(";", " ").split()
    words += [word.removesuffix(":") for word in words]  # Colons cannot be separators, because IPv6 addresses have them.
    return Finding(code, message, advice, ips=frozenset(parse_ips(words)))


def result_data(result: Any) -> dict[str, object]:
    """Return a dataclass with `findings` and `warnings` for JSON and YAML output."""
    data = asdict(result)
    data["findings"] = [finding.as_data() for finding in result.findings]
    data["warnings"] = [warning.as_data() for warning in result.warnings]
    return data


def by_severity(findings: Iterable[Finding]) -> tuple[tuple[Finding, ...], tuple[Finding, ...]]:
    """Return the distinct failures, and the distinct warnings."""
    distinct = dict.fromkeys(findings)
    failures = tuple(finding for finding in distinct if not finding.advisory)
    warnings = tuple(finding for finding in distinct if finding.advisory)
    return failures, warnings


def with_remedies(findings: Iterable[Finding]) -> list[str]:
    """Return a line for each finding, and each remedy once, below its findings."""
    texts_by_fix = grouped(((finding.code, finding.remedy), finding.text) for finding in findings)
    lines: list[str] = []
    for (code, remedy), texts in sorted(texts_by_fix.items()):
        lines += [f"{code}: {text}" for text in sorted(texts)]
        lines.append(f"Fix:   {remedy}")
    return lines


def stale_caches(statuses: Iterable[AnyStatus]) -> list[str]:
    """Return a message for each daemon and kind whose watch has been silent for too long."""
    return [finding.text for finding in stale_cache_findings(statuses)]


def stale_cache_findings(statuses: Iterable[AnyStatus]) -> Iterator[Finding]:
    """Yield the findings behind stale_caches()."""
    for status in statuses:
        daemon = status.node if isinstance(status, SpeakerStatus) else "controller"
        stale_views = status.stale_views or {}
        for kind, silent_s in stale_views.items():
            text = f"{daemon} has received no {kind} updates for {silent_s} s; its cache may be stale"
            yield Finding("LB052", text).seen_at(daemon, kind)


def key_mismatches(statuses: Iterable[AnyStatus]) -> list[str]:
    """Return a message for each live speaker that shares no memberlist key with the others."""
    messages: dict[str, str] = {}
    for status in statuses:
        if isinstance(status, SpeakerStatus) and status.gossip is not None:
            messages |= status.gossip.other_key
    return [messages[node] for node in sorted(messages)]


def config_findings(facts: Facts) -> Iterator[Finding]:
    """Yield each error in the ConfigurationStates once, and invalid Namespace quotas."""
    lines = []
    for state in facts.states or ():
        status: Mapping[str, Any] = state.document.get("status") or {}
        if status.get("result") == "Invalid":
            summary = status.get("errorSummary") or "the configuration is invalid"
            lines += str(summary).splitlines()
    for line in dict.fromkeys(lines):
        yield Finding("LB051", line)
    for namespace in facts.namespaces or ():
        yield from (Finding("LB051", str(problem)) for problem in quotas.problems(namespace))
