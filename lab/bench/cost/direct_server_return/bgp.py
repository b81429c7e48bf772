"""The measurements with BGP.

BIRD is the router, with multipath and BFD, and the Services without the annotation are the baseline.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Collection
from functools import partial
from typing import Final

from lab.bench.cost.direct_server_return.layer2 import HELD, POWER_OFF_S, Values, both
from lab.bench.support.multipath import WEB_TARGETS, WITHOUT, settle, wait_for_shares
from lab.bench.support.transfers import download, limited_links, throughput_mbit, upload
from lab.harness import events
from lab.harness.client import Client
from lab.harness.site import load_balancer
from lab.harness.testbed import DIRECT, TARGETS, TIMEOUT_S, Testbed
from lab.observation.process_stats import rss_mib
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN

CONNECTIONS_PER_S: Final = 50
SERVICES: Final = 10
SETTLE_S: Final = 5


def downloads(bed: Testbed) -> Values:
    """Download over many connections and limited links."""
    settle(bed)
    with limited_links(bed):
        for target in both(bed, "bgp-files"):
            yield "downloads, Mbit/s", target, throughput_mbit(bed, target, partial(download, "/"))


def uploads(bed: Testbed) -> Values:
    """Upload over many connections and limited links. A packet that a node passes on uses two nodes' links."""
    settle(bed)
    with limited_links(bed):
        for target in both(bed, "bgp-local"):
            yield "uploads, Mbit/s", target, throughput_mbit(bed, target, upload)


def power(bed: Testbed) -> Values:
    """Cut a node's power under new and open connections, and watch until it has its routes and shares again."""
    bed.wait_calm()
    settle(bed)
    targets = bed.asked(WEB_TARGETS)
    with Client(bed.cluster.topology) as client:
        held = client.keep_open(targets, open_s=TIMEOUT_S, count=HELD, every_s=1)
        held.confirm()
        client.start(*targets, every_s=1 / CONNECTIONS_PER_S, limit_s=TIMEOUT_S)
        client.wait_until_steady()
        with bed.power_cut() as cut_at:
            time.sleep(POWER_OFF_S)
            client.stop()
        settle(bed)
        held.confirm()
    for target in WEB_TARGETS:
        losses = client.losses(target, cut_at)
        last_failure_s = max([cut_at, *(attempt.start for attempt in client.failed(target, cut_at))]) - cut_at
        title = f"power cut, {TARGETS[target].policy}"
        yield f"{title}: the last new connection fails after, s", target, round(last_failure_s, 2)
        yield f"{title}: lost, s", target, losses.lost_s
        yield f"{title}: breaks of {HELD} open connections, with the return", target, losses.broken
        yield f"{title}: longest wait, s", target, round(losses.longest_wait_s, 1)


def memory(bed: Testbed) -> Values:
    """Read the memory of new speakers: first no Service has the annotation, and then ten have it."""
    names = [f"memory-{number}" for number in range(SERVICES)]
    twins = [DIRECT + target for target in WITHOUT]
    pool = {"metallb.io/address-pool": "bgp"}
    policies = itertools.cycle(("Local", "Cluster"))
    services = [load_balancer(name, "web", pool, externalTrafficPolicy=next(policies)) for name in names]
    bed.cluster.apply(*services)
    ips = [bed.cluster.external_ip(name) for name in names]
    row = f"a speaker's resident memory with {SERVICES} Services, MiB"

    _annotate(bed, twins, "false")
    for size_mib in _new_speakers_mib(bed, ips_with_shares=()):
        yield row, "memory", size_mib
    _annotate(bed, names, "true")
    for size_mib in _new_speakers_mib(bed, ips_with_shares=ips):
        yield row, DIRECT + "memory", size_mib

    bed.cluster.user.delete_documents(services)
    _annotate(bed, twins, "true")


def _annotate(bed: Testbed, services: Collection[str], value: str) -> None:
    bed.cluster.kubectl("annotate", "--overwrite", "service", *services, f"{DIRECT_RETURN}={value}")


def _new_speakers_mib(bed: Testbed, ips_with_shares: Collection[str]) -> list[float]:
    """The speakers are replaced, because a process keeps memory that it once needed."""
    events.replace_all_speakers(bed.cluster)
    wait_for(lambda: bed.on_usual_nodes(WITHOUT), "routes through all nodes")
    wait_for_shares(bed, ips_with_shares)
    time.sleep(SETTLE_S)
    return [rss_mib(pid) for pid in bed.cluster.speakers().values()]


PARTS: Final = {"downloads": downloads, "uploads": uploads, "power": power, "memory": memory}
