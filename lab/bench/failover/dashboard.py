"""How soon `lbctl dashboard` names a dead node, and how old the data is that it shows as current.

The cluster has real kubelets, so lbctl reaches the daemons by port-forward. Chromium keeps the page open. For each number of
Services a node loses power twice: once without warning, and once just after the API server has hung for 13 s.
The age is taken from the page's time of day and the host's clock, so it is up to a second too high.
"""

from __future__ import annotations

import argparse
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from ipaddress import ip_network
from typing import Final

from selenium.webdriver.chrome.webdriver import WebDriver

from lab.bench.support.labs import fresh_cluster
from lab.bench.support.table import Report
from lab.browser import chromium, set_screen
from lab.clients.kubectl import custom_resource
from lab.cluster import downloads
from lab.cluster.handle import Cluster
from lab.harness import events
from lab.harness.site import load_balancer
from lab.paths import LabError
from lab.waiting import wait_for

DOWNLOAD: Final = downloads.for_cluster
NAMED_WITHIN_S: Final = 15.0
AGE_MAX_S: Final = 20.0
HANG_S: Final = 13.0
LONG_HANG_S: Final = 25.0
POOL: Final = ip_network("198.18.64.0/21")
DAY_S: Final = 24 * 3600

_WATCH: Final = """
window.seen = [];
setInterval(() => seen.push({
  now: Date.now() / 1000,
  at: document.getElementById('at').textContent,
  stale: document.getElementById('verdict').className === 'stale',
  findings: [...document.querySelectorAll('.summary li')].map(item => item.textContent.trim()),
}), 200);
"""
"""Records what the page says, five times a second."""


class Page:
    """The open dashboard."""

    def __init__(self, browser: WebDriver, url: str) -> None:
        self._browser = browser
        set_screen(browser)
        browser.get(url)
        browser.execute_script(_WATCH)

    def shows_all_well(self, services: int) -> bool:
        """Return whether the page is current, has no failure, and says that so many Services are announced."""
        text = self._browser.execute_script("return document.querySelector('.figures').textContent")
        level = self._browser.execute_script("return document.getElementById('verdict').className")
        return level in {"ok", "warn"} and f" {services} announced" in text and "3/3 ready" in text

    def named_dead_at(self, node: str, since: float) -> float | None:
        """Return when the page first said that a node is down, in Unix seconds."""
        for sample in self._browser.execute_script("return seen.filter(sample => sample.now > arguments[0])", since):
            if any(finding.startswith(f"FAIL LB057 node {node} ") for finding in sample["findings"]):
                return float(sample["now"])
        return None

    def oldest_current_s(self) -> float:
        """Return the age of the oldest data that was shown without STALE since the last call."""
        ages_s = []
        for sample in self._browser.execute_script("return seen.splice(0).filter(sample => !sample.stale)"):
            now = datetime.fromtimestamp(sample["now"]).astimezone()
            read_at = datetime.fromisoformat(f"{now.date()}T{sample['at']}").astimezone()
            ages_s.append((now - read_at).total_seconds() % DAY_S)
        return max(ages_s)


@contextmanager
def _dashboard(cluster: Cluster) -> Iterator[str]:
    """Run `lbctl dashboard`, and yield its URL."""
    with subprocess.Popen(["lbctl", "dashboard"], env=cluster.user.env, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            url = process.stdout.readline().strip()
            if not url:
                raise LabError("lbctl dashboard did not start")
            yield url
        finally:
            process.terminate()


def _add_services(cluster: Cluster, total: int) -> None:
    """Add Services to `web`, until there are so many."""
    pool = custom_resource("IPAddressPool", "many", addresses=[str(POOL)], autoAssign=False)
    cluster.configure([pool, custom_resource("L2Advertisement", "many", ipAddressPools=["many"])])
    annotations = {"metallb.io/address-pool": "many"}
    cluster.apply(*(load_balancer(f"many-{number}", "web", annotations) for number in range(1, total)))


def _hang_api_server(cluster: Cluster, seconds: float) -> None:
    api_server = cluster.component(cluster.control_planes[0], "kube-apiserver")
    api_server.pause()
    try:
        time.sleep(seconds)
    finally:
        api_server.resume()


def _cut_power(cluster: Cluster, page: Page) -> float:
    """Return after how many seconds the page named the node."""
    victim = cluster.nodes[0]
    with events.reboot(cluster, victim) as began_at:
        cut_at = time.time() - (time.monotonic() - began_at)
        named_at = wait_for(lambda: page.named_dead_at(victim, cut_at), f"the page to name {victim}")
    return named_at - cut_at


def _measure(cluster: Cluster, page: Page, services: int, report: Report) -> None:
    def wait_until_well() -> None:
        wait_for(lambda: page.shows_all_well(services), f"the page to show {services} announced Services")

    for hang_s in (0, HANG_S):
        wait_until_well()
        _hang_api_server(cluster, hang_s)
        named_s = _cut_power(cluster, page)
        what = f"{services} Services: a dead node is named" + (f", after a hang of {hang_s:g} s" if hang_s else "")
        report.add(what, f"{named_s:.1f} s", f"{NAMED_WITHIN_S:g} s", named_s / NAMED_WITHIN_S)
    wait_until_well()
    _hang_api_server(cluster, LONG_HANG_S)
    oldest_s = page.oldest_current_s()
    what = f"{services} Services: the oldest data without STALE, also in a hang of {LONG_HANG_S:g} s"
    report.add(what, f"{oldest_s:.1f} s", f"{AGE_MAX_S:g} s", oldest_s / AGE_MAX_S)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("--services", nargs="+", type=int, choices=range(2, 2001), metavar="2..2000", default=[3, 300])


def run(options: argparse.Namespace) -> bool:
    """Return whether all targets were met."""
    with fresh_cluster("default") as cluster, _dashboard(cluster) as url, chromium() as browser:
        page = Page(browser, url)
        report = Report()
        for services in sorted(options.services):
            _add_services(cluster, services)
            _measure(cluster, page, services, report)
    return all(row.kept for row in report.rows)
