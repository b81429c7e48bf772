"""The reference is made from the source, names everything that there is, and says what each thing is for."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from controller.decide.decision import condition_reason
from controller.decide.ipam.unusable import EXPLANATIONS
from controller.decide.reason import Reason
from controller.webhooks.admission import LARGEST_REVIEW
from lbctl.commands import SUBCOMMANDS
from metallb_py.telemetry.http_listener import MAX_BUFFERED_BYTES, MAX_CONNECTIONS
from speaker.gossip.speaker_info import MACS_MAX
from speaker.layer2.responder.engine import MAX_INTERFACES
from tools.release.event_reasons import EVENT_REASONS
from tools.release.manual import REFERENCE, files
from tools.release.product import ROOT

PAGES = files()
MIB = 1024 * 1024


@pytest.mark.parametrize("name", PAGES)
def test_generated_pages_are_up_to_date(name: str) -> None:
    assert (REFERENCE / name).read_text() == PAGES[name], "run `make generate`, and commit what it writes"


@pytest.mark.parametrize("name", PAGES)
def test_every_entry_has_a_description(name: str) -> None:
    rows = re.findall(r"^\| `.*\|$", PAGES[name], re.MULTILINE)
    assert [row for row in rows if row.endswith("|  |")] == []
    assert len(rows) > 10


TELLING = {"emit", "_emit", "ServiceEvent", "_tell", "inform", "warn", "about"}
NO_REASONS = {"Normal", "Warning", "layer2", "bgp", "the session is established", "All load balancer health checks pass"}


def reasons() -> Iterator[str]:
    """The words that the source gives to whatever writes an Event, or keeps for it under a name."""
    for package in ("controller", "speaker", "metallb_py/kube"):
        for file in (ROOT / package).rglob("*.py"):
            text = file.read_text()
            names = {"REASON", "reason"} if ".emit(" in text else {"REASON"}
            for node in ast.walk(ast.parse(text)):
                if isinstance(node, ast.Call):
                    name = node.func.attr if isinstance(node.func, ast.Attribute) else getattr(node.func, "id", "")
                    given = node.args if name in TELLING else ()
                elif isinstance(node, (ast.Assign, ast.AnnAssign)):
                    target = node.targets[0] if isinstance(node, ast.Assign) else node.target
                    given = [node.value] if getattr(target, "id", "") in names else ()
                else:
                    continue
                for one in given:
                    for part in (one.body, one.orelse) if isinstance(one, ast.IfExp) else (one,):
                        if isinstance(part, ast.Constant) and isinstance(part.value, str):
                            yield part.value


def test_the_page_about_events_has_every_reason_that_the_source_gives() -> None:
    """A new Event needs a row in tools/release/event_reasons.py."""
    found = {one for one in reasons() if re.fullmatch(r"[A-Za-z][A-Za-z ]+[a-zA-Z]", one)} - NO_REASONS
    assert found | {condition_reason(why) for why in EXPLANATIONS if why is not Reason.OUTSIDE_NETWORKS} == {
        one.name for one in EVENT_REASONS
    }


def test_the_page_about_lbctl_has_every_subcommand() -> None:
    section = (REFERENCE / "lbctl.md").read_text().partition("## Subcommands")[2].partition("\n## ")[0]
    first_column = " ".join(re.findall(r"^\| (`.*?) \| ", section, re.MULTILINE))
    assert set(re.findall(r"`([a-z][\w-]+)", first_column)) == SUBCOMMANDS.keys() - {"completion"}


def test_documented_limits_match_the_source() -> None:
    page = (REFERENCE.parent / "development" / "memory.md").read_text()
    for what, bound in (
        ("interfaces on which a speaker announces", f"{MAX_INTERFACES},"),
        ("MAC addresses that a speaker publishes", f"{MACS_MAX} "),
        ("connections to each HTTP port", f"{MAX_CONNECTIONS} "),
        (
            "webhook request bodies",
            f"{LARGEST_REVIEW // MIB} MiB each, {MAX_BUFFERED_BYTES // MIB} MiB together",
        ),
    ):
        assert f"| {what} | {bound}" in page
