"""Everyday work halfway through an upgrade from 0.7.0. Its speakers still lose connections, so only owners and routes count."""

from __future__ import annotations

import subprocess
import tempfile
import threading
from collections import Counter
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from lab.clients.kubectl import MANIFESTS, documents
from lab.network import netns
from lab.network.topology import CLIENT
from tests.e2e.conftest import ROOT, Lab, running_lab
from tests.e2e.everyday import events
from tests.e2e.everyday.oracle import Event
from tests.e2e.everyday.setups import BGP, LAYER2, Setup
from tests.e2e.everyday.site import OTHER, VICTIM, Site
from tests.e2e.wire import questions
from tests.marks import long

pytestmark = [
    long,
    pytest.mark.needs("root", "nft", "bird", "vtysh"),
    pytest.mark.offered("the history back to commit d77255b"),
]

HANDOVER_ROUNDS = 2
"""In a handover both nodes answer, for less than a second. A round of ARP requests for all IPs takes 0.8 s."""


class MixedSite(Site):
    def must_recover(self, event: Event, setup: Setup) -> bool:
        """An old speaker takes a shared IP from a node in maintenance, although it can serve only some of its Services."""
        return not (event is Event.DRAIN and setup.is_shared)


@pytest.fixture
def lab() -> Iterator[Lab]:
    with running_lab("mixed-versions") as made:
        yield made


def install(lab: Lab, old_release: Path) -> None:
    """Install this checkout, with the old release's speakers on all nodes but one."""
    script = f"""
import os, sys
python, sources = sys.executable, "{ROOT}"
if os.environ["HOSTNAME"] != "{VICTIM}":
    python, sources = "{old_release}/bin/python", "{old_release}"
os.chdir(sources)
os.execv(python, [python, "-IS", "cli/entry.py", *sys.argv[1:]])
"""
    manifests = list(documents(MANIFESTS))
    (speakers,) = (document for document in manifests if document["kind"] == "DaemonSet")
    for container in speakers["spec"]["template"]["spec"]["containers"]:
        container["command"] = ["python3", "-c", script]
    lab.user.apply_documents(manifests)


@contextmanager
def watch_owners(site: Site, findings: list[str]) -> Iterator[None]:
    """Note each IPv4 address for which two nodes answer for longer than a handover takes."""
    names = {IPv4Address(ip): setup.name for setup, ip in site.addresses(routed=False) if "." in ip}
    stopped = threading.Event()

    def watch() -> None:
        rounds_with_two = Counter[IPv4Address]()
        with questions(site.topology, CLIENT) as arp:
            while not stopped.is_set():
                for ip, name in names.items():
                    owners = arp.macs_of(ip, within_s=0.1)
                    rounds_with_two[ip] = rounds_with_two[ip] + 1 if len(owners) > 1 else 0
                    if rounds_with_two[ip] > HANDOVER_ROUNDS:
                        findings.append(f"{name} has the owners {sorted(owners)}")

    with ThreadPoolExecutor(1) as thread:
        watching = thread.submit(watch)
        try:
            yield
        finally:
            stopped.set()
            watching.result()


@contextmanager
def watch_routes(site: Site, findings: list[str], excused: Collection[Setup] = ()) -> Iterator[None]:
    """Note each IPv4 route that the router's kernel loses. A change of next hops only replaces a route."""
    setups = {ip: setup for setup, ip in site.addresses(routed=True)}
    command = netns.enter(site.topology.netns(BGP.peer.router), ["ip", "-4", "-tshort", "-oneline", "monitor", "route"])
    with tempfile.TemporaryFile("w+") as output:
        with subprocess.Popen(command, stdout=output) as monitor:
            try:
                yield
            finally:
                monitor.terminate()
        output.seek(0)
        changes = [line.split() for line in output]
    assert changes
    for timestamp, verb, ip, *_ in changes:
        if verb == "Deleted" and setups[ip] not in excused:
            findings.append(f"{setups[ip].name} lost its last route at {timestamp}")


def test_no_ip_has_two_owners_or_loses_its_last_route(lab: Lab, old_release: Path) -> None:
    install(lab, old_release)
    site = MixedSite(lab.paths, (LAYER2, BGP), recommended=False)
    site.build()
    assert str(old_release) in Path(f"/proc/{site.speakers()[OTHER]}/cmdline").read_text(encoding="utf-8")
    findings: list[str] = []
    # The exception "No common node". When that node is back, old speakers withdraw without waiting for its route.
    without_common_node = [setup for setup in site.ips if setup.is_shared and setup.needs_one_node]
    with site.traffic(), watch_owners(site, findings):
        with watch_routes(site, findings, excused=without_common_node):
            events.update_daemon_set(site)
        with watch_routes(site, findings):
            events.update_deployment(site)
            events.drain(site, OTHER)
            events.drain(site)
    assert findings == []
