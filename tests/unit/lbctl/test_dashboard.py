"""The dashboard works without JavaScript, escapes all values, and requires its token."""

from __future__ import annotations

import http.client
import threading
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from html.parser import HTMLParser

import pytest

from lbctl.dashboard.page import Freshness, page
from lbctl.dashboard.server import OVERDUE_S, DashboardServer
from lbctl.dashboard.view import view
from lbctl.facts.model import Facts
from tests.support.config.hostile import TEXTS
from tests.support.lbctl.clusters import a_cluster, a_service, assigned, everywhere, with_only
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
    return page(view(facts), Freshness("1", "12:00:00", 0))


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
    made = DashboardServer(0, "word")
    made.show(cluster_with())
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
    assert {get(site, path)[0] for path in ("/", "/other/", "/word/../", "/word/x/", "/word")} == {404}
    assert get(site, "/word/", "rebound.example.com")[0] == 404


def test_revision_follows_page_content(site: DashboardServer) -> None:
    def revision() -> str:
        return get(site, "/word/revision")[1].split()[0]

    before = revision()
    site.show(cluster_with())
    assert revision() == before
    site.show(FAULTS["a BGP session is down"][1])
    assert revision() != before


def test_unread_tables_are_not_shown_as_empty() -> None:
    said = Elements(html(a_cluster(unread="Service Pod Event BGPPeer IPAddressPool"))).said
    assert ("UNKNOWN: " in said, said.count("could not be read"), "None." in said) == (True, 6, False)


def test_data_goes_stale_when_a_refresh_hangs(site: DashboardServer) -> None:
    site.show(cluster_with(), next_in_s=-OVERDUE_S - 1)
    assert 'id="verdict" class="stale"' in get(site, "/word/")[1]
    site.show(cluster_with())
    assert 'id="verdict" class="ok"' in get(site, "/word/")[1]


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


def test_a_refresh_waits_for_a_viewer_who_is_told_that_the_data_is_old(site: DashboardServer) -> None:
    site.show(cluster_with(), next_in_s=-OVERDUE_S - 1)
    refresher = threading.Thread(target=site.wait_for_viewer, daemon=True)
    refresher.start()
    assert get(site, "/wrong/revision")[0] == 404
    refresher.join(0.2)
    assert refresher.is_alive()
    assert "STALE: the page was not open" in get(site, "/word/")[1]
    refresher.join(60)
    assert not refresher.is_alive()
    site.show(cluster_with())
    assert 'id="verdict" class="ok"' in get(site, "/word/")[1]
