"""Finds where a repository requests IPs for its Services, and names the requests that would stop working. Pure.

Most Services are not in a repository as objects. Their annotations are in Helm values, `--set` parameters, patches, templates
or Terraform files, so this module searches text instead of parsed documents.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import Final

from config.problem import Finding, Problem, Severity
from config.text import sanitize
from lbctl.documents import NO_OBJECT_REF, Document, FileProblem
from lbctl.documents.trees import at, is_well_formed, objects_at, reference
from lbctl.grouping import grouped
from lbctl.migrate import services
from lbctl.migrate.convert import Converted

_STILL_READ: Final = (services.ADDRESSES, "metallb.universe.tf/loadBalancerIPs", "loadBalancerIP")
"""The keys that metallb-py reads as they are. They need no renaming, but their IPs must be in a pool."""
_KEYS: Final = "|".join(map(re.escape, (*services.EQUIVALENTS, *_STILL_READ)))
_SETTING: Final = re.compile(
    rf"""
    (?P<key>{_KEYS}) (?![\w-]) ["']?
    (?:
        (?: [,\s]+ ["']? value ["']? )?  # A Helm parameter and a JSON patch have the value in the next field.
        [ ]* [:=] [ ]* (?: &\S{{1,200}} [ ]+ )? ["']?  # Unbounded, each anchor would be read to the end of the line.
        (?P<value> (?: \$\{{[^}}\n]{{0,100}}\}} | [\w.:-] | ,[ ]?(?=[\da-fA-F]+[.:][\da-fA-F:]) )+ )
    )?
    """,
    re.VERBOSE,
)
_COMMENT: Final = re.compile(r"^[ \t]*(?:#|//).*|[ \t]#[^\"\n]{0,200}$", re.MULTILINE)


def in_file(file: str, text: str, documents: Sequence[Document], conversion: Converted) -> Iterator[FileProblem]:
    """Yield the notes on a file. `documents` are those that could be parsed from it."""
    settings = list(_settings(text))
    by_line = grouped((line, document.value) for document in documents for line in document.lines) if settings else {}
    for line, key, value in settings:
        around = by_line.get(line, [])
        findings: list[Finding] = []
        has_note = any(is_well_formed(document) and services.can_convert(document) for document in around)
        if key in services.EQUIVALENTS and not has_note:
            findings.append(_renamed(key, value))
        requests_ips = services.EQUIVALENTS.get(key, key) in _STILL_READ
        if requests_ips and conversion.documents:
            findings += _outside_pools(key, value, conversion)
        ref = reference(around[0]) if around else NO_OBJECT_REF
        for finding in findings:
            yield FileProblem(file, Problem.of(ref, finding), line)
    for document in documents:
        yield from _of_cilium_gateway(document)


def outside_services(text: str, documents: Sequence[Document]) -> Iterator[tuple[int, str]]:
    """Yield the line and value of each request for IPs in a file that is no part of a Service, as in Helm values."""
    for line, key, value in _settings(text):
        if key not in _STILL_READ or value in {"", "null"}:
            continue
        kinds = [reference(document.value).kind for document in documents if line in document.lines]
        if "Service" not in kinds:
            yield line, value


def _settings(text: str) -> Iterator[tuple[int, str, str]]:
    """Yield the line, key and value of each request. The value is empty if it is not a plain one."""
    text = _COMMENT.sub("", text)
    text = text.replace("\\n", " ")  # YAML inside a JSON string.
    text = text.replace("\\", "")  # `helm --set` escapes the dots in a key.
    text = text.replace("~1", "/")  # A JSON patch escapes the slash.
    line = 1
    position = 0
    for setting in _SETTING.finditer(text):
        line += text.count("\n", position, setting.start())
        position = setting.start()
        yield line, setting["key"], setting["value"] or ""


def _renamed(key: str, value: str) -> Finding:
    ours = services.EQUIVALENTS[key]
    if ours == services.ADDRESSES and services.asks_for_dhcp(value):
        return _warning(key, services.NO_DHCP, services.INSTEAD_OF_DHCP)
    setting = f"{ours}: {sanitize(value)}" if value else f"{ours} with the same value"
    return _warning(key, f"corresponds to {ours}", f"add {setting} here")


def _outside_pools(key: str, value: str, conversion: Converted) -> Iterator[Finding]:
    """Warn of requested IPs that are in no converted pool. kube-vip, for one, serves any IP that a Service requests."""
    for entry in value.split(","):
        try:
            ip = ip_address(entry.strip())
        except ValueError:
            continue  # A variable.
        if ip.is_unspecified:
            if key in _STILL_READ:
                yield _warning(key, services.NO_DHCP, services.INSTEAD_OF_DHCP)
        elif not any(ip in pool for pool in conversion.pools):
            yield _warning(key, f"{ip} is in none of the converted pools", "add it to an IPAddressPool")


def _of_cilium_gateway(document: Document) -> Iterator[FileProblem]:
    """Warn of a Cilium Gateway with addresses. Cilium passes them to its Service in an annotation that we do not read."""
    ref = reference(document.value)
    if ref.kind != "Gateway" or at(document.value, "spec.gatewayClassName", "") != "cilium":
        return
    ips = [at(address, "value", "") for address in objects_at(document.value, "spec.addresses")]
    if ips:
        remedy = f"add {services.ADDRESSES}: {sanitize(','.join(ips))} to spec.infrastructure.annotations"
        finding = _warning("spec.addresses", "is read only with the controller's --gateway-addresses", remedy)
        yield FileProblem(document.file, Problem.of(ref, finding), document.line_of(finding.path))


def _warning(path: str, message: str, remedy: str) -> Finding:
    return Finding(path, "annotation", message, remedy, severity=Severity.WARNING)
