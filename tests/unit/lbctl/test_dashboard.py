"""The dashboard works without JavaScript, escapes all values, and requires its token."""

from __future__ import annotations

import argparse
import http.client
import threading
import urllib.request
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from html.parser import HTMLParser

import pytest

from lbctl import applications
from lbctl.commands import dashboard
from lbctl.dashboard.page import STALE_AFTER_S, Reading, page
from lbctl.dashboard.server import DashboardServer
from lbctl.dashboard.view import view
from lbctl.facts.model import Facts
from tests.support.config.hostile import TEXTS
from tests.support.lbctl.clusters import ADDRESS, a_cluster, a_service, assigned, everywhere, with_only
from tests.support.lbctl.statuses import speaker
from tests.unit.lbctl.faults import FAULTS, cluster_with


class Elements(HTMLParser):
    """Counts HTML elements, and collects their text."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.count: Counter[str] = Counter()
        self.said = ""
        self.attributes: set[str] = set()
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.count[tag] += 1
        self.attributes |= {name for name, _ in attrs}

    def handle_data(self, data: str) -> None:
        self.said += data


def html(facts: Facts) -> str:
    return page(Reading(view(facts), began_at=0), now=0)


def test_page_has_all_sections() -> None:
    found = Elements(html(cluster_with()))
    assert found.count["table"] == 4  # Pools, addresses, outages and speakers; there is no BGPPeer, and nothing happened.
    assert "OK: " in found.said
    assert all(one in found.said for one in ("192.0.2.10", "default/web", "public", "n1", "3/3 ready"))
    _, facts = FAULTS["a BGP session is down"]
    assert "session between n1 and router" in Elements(html(facts)).said


@pytest.mark.parametrize(
    ("report", "said"),
    [
        ({"shares": {"192.0.2.10": {"n1": 0.25, "n2": 0.75}}, "left_out": {"192.0.2.10": {}}}, "n1 (25%), n2 (75%)"),
        ({"obstacles": {"default/web": 'the annotation is "<b>"'}}, 'n1 serves all connections: the annotation is "<b>"'),
    ],
)
def test_direct_server_return_shows_the_shares_or_why_there_are_none(report: dict[str, object], said: str) -> None:
    facts = cluster_with()
    facts = with_only(facts, tuple({**one, "direct_server_return": report} for one in facts.status_documents))
    assert said in Elements(html(facts)).said


@pytest.mark.parametrize("text", ["<script>alert(1)</script>", '"><img src=x onerror=alert(1)>', "</table></main>", *TEXTS])
def test_html_is_escaped(text: str) -> None:
    plain, hostile = (Elements(html(everywhere(one))) for one in ("x", TEXTS.get(text, text)[:3000]))
    assert hostile.count.keys() == plain.count.keys()
    assert hostile.count["script"] == plain.count["script"] == 1
    assert hostile.attributes == plain.attributes


@pytest.fixture
def site() -> Iterator[DashboardServer]:
    made = DashboardServer(0, "word", Reading(view(cluster_with()), began_at=0))
    thread = threading.Thread(target=made.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    yield made
    made.shutdown()
    thread.join()
    made.server_close()


def get(site: DashboardServer, path: str, host: str = "127.0.0.1") -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", site.server_port)
    try:
        connection.request("GET", path, headers={"Host": f"{host}:{site.server_port}"})
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def test_requires_url_token_and_loopback_host(site: DashboardServer) -> None:
    assert "<h1>" in get(site, "/word/")[1]
    assert {get(site, f"/word/{name}")[0] for name in ("", "revision", "style.css", "live.js")} == {200}
    assert {get(site, path)[0] for path in ("/", "/other/", "/word/../", "/word/x/", "/other")} == {404}
    assert get(site, "/word/", "rebound.example.com")[0] == 404


def test_the_url_without_its_last_slash_leads_to_the_page(site: DashboardServer) -> None:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(site.url.rstrip("/")) as response:
        assert response.url == site.url


def test_the_revision_changes_with_each_read_and_with_a_failed_one(site: DashboardServer) -> None:
    revisions = set()
    for change in ({}, {}, {"began_at": 5}, {"error": "refused"}):
        site.reading = replace(site.reading, **change)
        revisions.add(get(site, "/word/revision")[1])
    assert len(revisions) == 3


def test_unread_tables_are_not_shown_as_empty() -> None:
    said = Elements(html(a_cluster(unread="Service Pod Event BGPPeer IPAddressPool"))).said
    assert ("UNKNOWN: " in said, said.count("could not be read"), "None." in said) == (True, 6, False)


@pytest.mark.parametrize(
    ("age_s", "error", "verdict"),
    [(STALE_AFTER_S - 1, "", "OK: "), (19, "", "STALE: lbctl is still waiting"), (0, "refused", "STALE: refused")],
)
def test_data_is_stale_when_it_is_old_or_a_read_has_failed(age_s: int, error: str, verdict: str) -> None:
    said = Elements(page(Reading(view(cluster_with()), 1000, error), now=1000 + age_s)).said
    assert verdict in said
    assert f" {age_s} s ago" in said
    assert "`" not in said


class Clock:
    """Stands in for the module `time`."""

    def __init__(self) -> None:
        self.now = 0.0
        self.cpu_s = 0.0

    def time(self) -> float:
        return self.now

    monotonic = time

    def thread_time(self) -> float:
        return self.cpu_s

    def sleep(self, seconds: float) -> None:
        self.now += seconds


@pytest.mark.parametrize(
    ("waits_s", "cpu_s", "next_at"),
    [(0, 1, 5), (13, 1, 15), (0, 10, 20)],
    ids=["a usual read", "waiting does not lengthen the pause", "a large cluster does"],
)
def test_the_pause_after_a_read(
    site: DashboardServer, monkeypatch: pytest.MonkeyPatch, waits_s: int, cpu_s: int, next_at: int
) -> None:
    clock = Clock()

    def collect(_options: argparse.Namespace) -> tuple[Facts, applications.Applications]:
        if clock.now:
            raise KeyboardInterrupt
        clock.now += waits_s + cpu_s
        clock.cpu_s += cpu_s
        get(site, "/word/revision")
        return cluster_with(), applications.UNREAD

    monkeypatch.setattr(dashboard, "time", clock)
    monkeypatch.setattr(applications, "collect", collect)
    site.reading = replace(site.reading, began_at=-1)
    get(site, "/word/revision")
    with pytest.raises(KeyboardInterrupt):
        dashboard.serve(site, argparse.Namespace())
    assert clock.now == next_at
    assert site.reading.began_at == 0


def test_a_service_counts_what_is_not_checked_if_something_could_not_be_read() -> None:
    said = Elements(html(replace(cluster_with(), slices=None))).said
    assert "No fault found, but 3 not checked: forwarding, endpoints, port 80/TCP." in said


def test_a_service_has_its_hops_and_a_warning_event_is_marked() -> None:
    warning = assigned("n1") | {"type": "Warning", "reason": "notAnnounced"}
    text = html(cluster_with(warning))
    assert all(words in Elements(text).said for words in ("Announced by n1", "No fault found.", "ports are not checked here"))
    assert '<span class="warn">Warning</span> notAnnounced' in text


def test_a_misspelled_annotation_marks_its_service() -> None:
    said = Elements(html(cluster_with(a_service(annotations={"metallb.io/adress-pool": "public"})))).said
    assert "WARN No client is known to be affected" in said
    assert "metallb.io/adress-pool" in said


def test_a_refresh_waits_for_a_viewer(site: DashboardServer) -> None:
    refresher = threading.Thread(target=site.wait_for_viewer, daemon=True)
    refresher.start()
    assert get(site, "/wrong/revision")[0] == 404
    refresher.join(0.2)
    assert refresher.is_alive()
    get(site, "/word/")
    refresher.join(60)
    assert not refresher.is_alive()


@pytest.mark.parametrize(("reason", "level"), [("ASKING_FIRST", "WARN"), ("ADDRESS_TAKEN", "FAIL")])
def test_conflict_detection_is_no_failure_until_it_finds_one(reason: str, level: str) -> None:
    statuses = tuple(speaker(node, addresses=[ADDRESS], winner="n1", reason=reason) for node in ("n1", "n2", "n3"))
    facts = replace(with_only(cluster_with(), statuses), layer2=())
    assert view(facts).summary[0] == level
