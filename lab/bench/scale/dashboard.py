"""The load time of `lbctl dashboard` with many Services. Needs Chromium.

"view" and "page" are lbctl's CPU time per refresh; the browser does not wait for them. "first" is the first contentful paint
and "complete" the finished layout, in milliseconds after the request.
"""

from __future__ import annotations

import argparse
import json
import threading
import time
from collections.abc import Iterator
from typing import Any

from lab.bench.support import arguments
from lab.bench.support.table import Report
from lab.browser import chromium, set_screen
from lbctl.dashboard.page import Freshness, page
from lbctl.dashboard.server import DashboardServer
from lbctl.dashboard.view import view
from lbctl.facts.api import facts_of, kinds
from lbctl.facts.model import Facts

NAMESPACE = "metallb-system"
NODES = ("n1", "n2", "n3")
TIMES = """return new Promise(done => requestAnimationFrame(() => setTimeout(() => done({
  first: Math.round(performance.getEntriesByName('first-contentful-paint')[0].startTime),
  complete: Math.round(performance.now()),
  rows: document.querySelectorAll('#addresses tbody tr').length,
}))))"""


def _objects(services: int) -> Iterator[dict[str, Any]]:
    """Yield the objects of a healthy cluster."""

    def an_object(kind: str, name: str, labels: dict[str, str] | None = None, **members: object) -> dict[str, Any]:
        return {"kind": kind, "metadata": {"name": name, "namespace": NAMESPACE, "labels": labels or {}}, **members}

    yield an_object("IPAddressPool", "public", apiVersion="metallb.io/v1beta1", spec={"addresses": ["198.18.0.0/16"]})
    yield an_object("L2Advertisement", "public", apiVersion="metallb.io/v1beta1", spec={})
    yield from (an_object("Node", node) for node in NODES)
    running = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    for component, node in (("controller", "n1"), *(("speaker", node) for node in NODES)):
        pod = {"nodeName": node, "containers": [{"name": component, "image": "metallb-py"}]}
        yield an_object("Pod", f"{component}-{node}", {"component": component}, spec=pod, status=running)
    spec = {"type": "LoadBalancer", "clusterIPs": ["10.96.0.1"], "ipFamilies": ["IPv4"], "ports": [{"port": 80}]}
    for number in range(services):
        name, node, ip = f"s{number}", NODES[number % len(NODES)], f"198.18.{number // 250}.{number % 250 + 1}"
        yield an_object("Service", name, spec=spec, status={"loadBalancer": {"ingress": [{"ip": ip}]}})
        endpoints = [{"addresses": ["198.19.0.1"], "nodeName": node, "conditions": {"ready": True}}]
        yield an_object("EndpointSlice", name, {"kubernetes.io/service-name": name}, endpoints=endpoints)
        yield an_object("ServiceL2Status", name, status={"node": node, "serviceName": name, "serviceNamespace": NAMESPACE})


def facts_with(services: int) -> Facts:
    """Return what lbctl would read from a cluster with so many Services."""
    objects = list(_objects(services))
    found = {
        kind: tuple(resource.from_mapping(one) for one in objects if one["kind"] == kind)
        for kind, (resource, _) in kinds(NAMESPACE).items()
    }
    return facts_of(found, NAMESPACE, [])


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    arguments.add_json(parser)
    parser.add_argument("--services", type=int, default=5000)
    parser.add_argument("--times", type=int, default=5)


def run(options: argparse.Namespace) -> None:
    """Print a row for lbctl, and one for each time that the page is opened."""
    report = Report(to_stderr=options.json)
    facts = facts_with(options.services)
    begun = time.process_time()
    content = view(facts)
    viewed = time.process_time()
    size = len(page(content, Freshness("", "", 0)))
    written = time.process_time()
    cost = {"view_ms": round(1000 * (viewed - begun)), "page_ms": round(1000 * (written - viewed)), "bytes": size}
    report.add("lbctl", "view {view_ms} ms, page {page_ms} ms, {bytes:,} bytes".format_map(cost))
    if options.json:
        print(json.dumps(cost))
    site = DashboardServer(0, "bench")
    site.show(facts)
    threading.Thread(target=site.serve_forever, daemon=True).start()
    with chromium() as browser:
        set_screen(browser)
        for _ in range(options.times):
            browser.get(site.url)
            times = browser.execute_script(TIMES)
            report.add("the browser", "first {first} ms, complete {complete} ms, {rows} rows".format_map(times))
            if options.json:
                print(json.dumps(times))
