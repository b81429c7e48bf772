"""Measures the load time of `lbctl dashboard`: `python -m bench.dashboard [--services 5000]`. Needs Chromium.

"view" and "page" are lbctl's CPU time per refresh; the browser does not wait for them. "first" is the first contentful paint
and "complete" the finished layout, in milliseconds after the request.
"""

from __future__ import annotations

import argparse
import json
import threading
import time

from cli.dashboard.page import Freshness, page
from cli.dashboard.server import DashboardServer
from cli.dashboard.view import view
from tests.interop.browser import chromium
from tests.interop.dashboard_clusters import a_cluster_with

TIMES = """new Promise(done => requestAnimationFrame(() => setTimeout(() => done({
  first: Math.round(performance.getEntriesByName('first-contentful-paint')[0].startTime),
  complete: Math.round(performance.now()),
  rows: document.querySelectorAll('#addresses tbody tr').length,
}))))"""


def main() -> None:
    """Print a line of JSON for lbctl, and one for each time that the page is opened."""
    parser = argparse.ArgumentParser(prog="bench.dashboard", description="Dashboard load time.")
    parser.add_argument("--services", type=int, default=5000)
    parser.add_argument("--times", type=int, default=5)
    options = parser.parse_args()
    facts = a_cluster_with(options.services)
    begun = time.process_time()
    content = view(facts)
    viewed = time.process_time()
    size = len(page(content, Freshness("", "", 0)))
    written = time.process_time()
    print(json.dumps({"view_ms": round(1000 * (viewed - begun)), "page_ms": round(1000 * (written - viewed)), "bytes": size}))
    site = DashboardServer(0, "bench")
    site.show(facts)
    threading.Thread(target=site.serve_forever, daemon=True).start()
    with chromium() as browser:
        browser.look()
        for _ in range(options.times):
            browser.open(site.url)
            print(json.dumps(browser.value(TIMES)))


if __name__ == "__main__":
    main()
