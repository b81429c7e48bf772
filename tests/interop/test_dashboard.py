"""What users see of `lbctl dashboard`, in Chromium: light and dark, on a desk and on a phone, with 5 and 5,000 Services."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from dataclasses import replace

import pytest
from selenium.webdriver.chrome.webdriver import WebDriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from lab.browser import chromium, set_screen
from lab.waiting import wait_for
from lbctl.dashboard.page import STALE_AFTER_S, Reading
from lbctl.dashboard.server import DashboardServer
from lbctl.dashboard.view import view
from lbctl.facts.model import Facts
from tests.interop.dashboard_clusters import a_cluster_with
from tests.support.lbctl.clusters import a_cluster
from tests.support.marks import long
from tests.support.ports import free_port

pytestmark = pytest.mark.offered("Chromium")


@pytest.fixture(scope="module")
def browser() -> Iterator[WebDriver]:
    with chromium(free_port()) as made:
        yield made


@pytest.fixture
def site() -> Iterator[DashboardServer]:
    made = DashboardServer(0, "word", Reading(view(a_cluster_with(5)), began_at=0))
    thread = threading.Thread(target=made.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    yield made
    made.shutdown()
    thread.join()
    made.server_close()


def show(site: DashboardServer, facts: Facts, age_s: float = -3600) -> None:
    """By default the data is from the future, so that it cannot turn stale on a busy machine."""
    site.reading = Reading(view(facts), began_at=time.time() - age_s)


def wait_for_update(browser: WebDriver, site: DashboardServer) -> None:
    wait_for(lambda: browser.execute_script("return main.dataset.revision") == site.reading.revision, "the page's update")
    browser.execute_script("return new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")


VERDICT = "return verdict.className"
CONTRAST = """return (() => {
  const light = text => {
    const [r, g, b] = text.match(/[\\d.]+/g).map(one => one / 255)
      .map(one => one <= .03928 ? one / 12.92 : ((one + .055) / 1.055) ** 2.4);
    return .2126 * r + .7152 * g + .0722 * b;
  };
  const behind = one => {
    while (getComputedStyle(one).backgroundColor === 'rgba(0, 0, 0, 0)') one = one.parentElement;
    return getComputedStyle(one).backgroundColor;
  };
  const texts = [...document.querySelectorAll('h1, h2, caption, th, td, td span, b, small, code, time, #verdict')]
    .slice(0, 500);
  return Math.min(...texts.map(one => {
    const [a, b] = [light(getComputedStyle(one).color), light(behind(one))];
    return (Math.max(a, b) + .05) / (Math.min(a, b) + .05);
  }));
})()"""
"""The least contrast between a text and what is behind it, as WCAG 2 computes it."""
BACK = "return getComputedStyle(document.body).backgroundColor"
TOO_WIDE = "return document.documentElement.scrollWidth - document.documentElement.clientWidth"
SEEN = (
    "return [...document.querySelectorAll('#addresses tbody tr')].filter(one => !one.hidden).map(one => "
    "one.cells[1].textContent)"
)


@pytest.mark.parametrize("number", [5, pytest.param(5000, marks=long)])
def test_all_services_are_shown_with_enough_contrast(browser: WebDriver, site: DashboardServer, number: int) -> None:
    show(site, a_cluster_with(number))
    set_screen(browser)
    browser.get(site.url)
    assert len(set(browser.execute_script(SEEN))) == number
    backs = set()
    for scheme in ("light", "dark"):
        for width in (1280, 390):
            set_screen(browser, width=width, scheme=scheme)
            assert browser.execute_script(TOO_WIDE) <= 0, f"{scheme}, {width}: one has to scroll sideways"
            assert browser.execute_script(CONTRAST) >= 4.5, f"{scheme}, {width}: a text is hard to read"
            backs.add(browser.execute_script(BACK))
    assert len(backs) == 2


def test_the_filter_finds_what_a_row_shows(browser: WebDriver, site: DashboardServer) -> None:
    show(site, a_cluster_with(13))
    set_screen(browser)
    browser.get(site.url)
    expected = {"S2": ["s2"], "s1": ["s1"], "198.18.0.1": ["s0"], "n2": ["s1", "s10", "s4", "s7"], "LOS": ["lost"], "(": []}
    for typed, names in expected.items():
        seen = browser.execute_script(f"filter.value = arguments[0]; applyFilter(); {SEEN}", typed)
        assert sorted(seen) == [f"default/{name}" for name in names], typed


def test_the_filter_covers_findings_outlasts_updates_and_says_if_nothing_matches(
    browser: WebDriver, site: DashboardServer
) -> None:
    show(site, replace(a_cluster_with(5), daemons=()))
    set_screen(browser)
    browser.get(site.url)
    finding = browser.find_element(By.CSS_SELECTOR, ".summary li")
    output = browser.find_element(By.TAG_NAME, "output")
    assert (finding.is_displayed(), output.text) == (True, "")
    browser.find_element(By.TAG_NAME, "input").send_keys("s4")
    assert (finding.is_displayed(), output.text) == (False, "Nothing matches.")
    show(site, a_cluster_with(7))
    wait_for_update(browser, site)
    assert (browser.execute_script(SEEN), output.text) == (["default/s4"], "")


def test_an_updated_page_equals_a_reloaded_one(browser: WebDriver, site: DashboardServer) -> None:
    content = "return [...main.children].filter(one => one.id !== 'banner').map(one => one.outerHTML)"
    clusters = [a_cluster_with(30), a_cluster(unread="Service Pod Event"), a_cluster_with(3), a_cluster()]
    browser.get(site.url)
    for facts in clusters:
        show(site, facts)
        wait_for_update(browser, site)
        updated = browser.execute_script(content)
        browser.refresh()
        assert updated == browser.execute_script(content)


@pytest.mark.parametrize("width", [1280, 390])
def test_an_update_keeps_the_place_the_focus_and_an_opened_path(browser: WebDriver, site: DashboardServer, width: int) -> None:
    facts = a_cluster_with(300)
    assert facts.services is not None
    show(site, replace(facts, services=facts.services[20:]))
    set_screen(browser, width=width)
    browser.get(site.url)
    summary = browser.find_element(By.CSS_SELECTOR, '[data-key="default/s200"] summary')
    browser.execute_script("arguments[0].scrollIntoView({block: 'center'})", summary)
    wait_for_update(browser, site)
    summary.send_keys(Keys.ENTER)
    wait_for_update(browser, site)
    place = "return arguments[0].getBoundingClientRect().top"
    before = browser.execute_script(place, summary)
    show(site, facts)  # It adds rows above.
    wait_for_update(browser, site)
    assert len(browser.execute_script(SEEN)) == 300
    assert browser.execute_script(place, summary) == pytest.approx(before, abs=2)
    assert browser.switch_to.active_element == summary
    assert browser.execute_script("return arguments[0].parentElement.open", summary)


@pytest.mark.parametrize("width", [1280, 390])
def test_a_scrolled_page_shows_its_age_and_turns_stale_by_itself(browser: WebDriver, site: DashboardServer, width: int) -> None:
    show(site, a_cluster_with(60))
    set_screen(browser, width=width)
    browser.get(site.url)
    browser.execute_script("scrollTo(0, document.body.scrollHeight)")
    assert browser.execute_script(VERDICT) == "unknown"
    show(site, a_cluster_with(60), age_s=STALE_AFTER_S - 3)
    wait_for(lambda: browser.execute_script(VERDICT) == "stale", "STALE")
    assert int(browser.find_element(By.ID, "age").text) >= STALE_AFTER_S
    is_on_top = """const box = arguments[0].getBoundingClientRect();
        return scrollY > innerHeight && document.elementFromPoint(box.x + 2, box.y + 5) === arguments[0]"""
    assert all(browser.execute_script(is_on_top, browser.find_element(By.ID, name)) for name in ("verdict", "age"))
    show(site, a_cluster_with(60))
    wait_for(lambda: browser.execute_script(VERDICT) == "unknown", "the new verdict")


def test_the_page_is_stale_while_lbctl_does_not_answer(browser: WebDriver, site: DashboardServer) -> None:
    show(site, a_cluster_with(5))
    browser.get(site.url)
    assert browser.execute_script(VERDICT) == "unknown"
    site.token = "restarted"
    wait_for(lambda: browser.execute_script(VERDICT) == "stale", "STALE")
    site.token = "word"
    wait_for(lambda: browser.execute_script(VERDICT) == "unknown", "the verdict")


def test_an_opened_path_is_wide_enough_to_read(browser: WebDriver, site: DashboardServer) -> None:
    show(site, a_cluster_with(5))
    browser.get(site.url)
    browser.execute_script("""main.querySelector('[data-key="default/s2"] details').open = true""")
    for width in (390, 730, 1024, 1130, 768):
        set_screen(browser, width=width)
        assert browser.execute_script("return main.querySelector('[open] dd + dd').offsetWidth") >= 250, width
        assert browser.execute_script(TOO_WIDE) <= 0, width


def test_a_move_shows_its_outage_or_that_it_is_not_known(browser: WebDriver, site: DashboardServer) -> None:
    show(site, a_cluster_with(5))
    set_screen(browser)
    browser.get(site.url)
    outages = "return [...document.querySelectorAll('#moves tbody tr')].map(one => one.cells[3].innerText)"
    assert browser.execute_script(outages) == ["unknown", "0.7 s", ""]


def test_a_screen_reader_finds_tables_with_named_columns(browser: WebDriver, site: DashboardServer) -> None:
    show(site, a_cluster_with(5))
    for width in (1280, 390):
        set_screen(browser, width=width)
        browser.get(site.url)
        found = browser.execute_cdp_cmd("Accessibility.getFullAXTree", {})["nodes"]
        names: dict[str, list[str]] = {}
        for one in found:
            names.setdefault(one.get("role", {}).get("value", ""), []).append(one.get("name", {}).get("value", ""))
        assert names["table"] == ["Pools", "Services", "If a node fails (incomplete)", "Speakers", "Events"]
        assert {"Service", "Announced by", "Outage"} <= set(names["columnheader"])
        assert {"default/s2", "Service default/s2"} & set(names["cell"])
