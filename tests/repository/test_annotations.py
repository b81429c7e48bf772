"""config.known_annotations lists every annotation that the source has a name for."""

from __future__ import annotations

import re

from config import known_annotations
from config.rules import OWN_PREFIX
from lbctl.commands.generate import ROOT

NO_ANNOTATIONS = {
    "AddressAssigned",
    "AddressesAssigned",
    "Announced",
    "format",
    "v1",
    "holders/v1",
    "host-vote/v1",
    "host-findings/v1",
    "shutdown/v1",
    "connections/v1",
    "connections-query/v1",
    "workloads/v2",
    "workloads-query/v2",
}
"""Conditions, and labels and versions of what only the daemons read."""


def test_every_annotation_of_the_source_is_known() -> None:
    named: set[str] = set()
    for package in ("config", "controller", "speaker", "metallb_py/kube", "lbctl"):
        for file in (ROOT / package).rglob("*.py"):
            named |= set(
                re.findall(rf'"(?:{re.escape(OWN_PREFIX)}|\{{OWN_PREFIX\}})([\w/-]+)"', file.read_text(encoding="utf-8"))
            )
    known = {
        name.removeprefix(OWN_PREFIX)
        for names in known_annotations.KNOWN.values()
        for name in names
        if name.startswith(OWN_PREFIX)
    }
    assert named - NO_ANNOTATIONS == known
