"""Failover of the API server's IP, beside tuned keepalived if that is on PATH.

Three nodes run etcd and kube-apiserver. A client reads from etcd through the IP, on a new connection every 0.1 s. The outage is
the longest gap between two successful reads. The holder is never etcd's leader, whose loss would add an election.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import json
import random
import shutil
import signal
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Final

from lab.api_ip.control_planes import ControlPlanes
from lab.api_ip.segment import Segment, built
from lab.bench.support.table import Report, Samples
from lab.cluster import downloads
from lab.cluster.control_plane import ETCD_URL
from lab.observation import process_stats
from lab.observation.process_stats import CpuMeter
from lab.waiting import wait_for

DOWNLOAD: Final = downloads.for_api_server
OURS, KEEPALIVED = "api-ip", "keepalived"
POWER_CUT: Final = "the holder loses power"
WATCH: Final = "an idle watch hangs after the power cut"
OBSERVE_S: Final = 8
WATCH_LIMIT_S: Final = 30
"""About when client-go's HTTP/2 ping would end the wait."""
_KEEPALIVED_CONFIG: Final = """
global_defs {{
  script_user root
}}
vrrp_script readyz {{
  script "{curl} --silent --fail --insecure --output /dev/null https://127.0.0.1:6443/readyz"
  interval 1
  timeout 1
  rise 2
  fall 2
}}
vrrp_instance kubernetes {{
  interface eth0
  virtual_router_id 1
  version 3
  advert_int 0.3
  nopreempt
  track_script {{
    readyz
  }}
  virtual_ipaddress {{
    {ip}
  }}
}}
"""


def _signal(number: int, lan: Segment, node: str) -> None:
    lan.processes[node, "kube-apiserver"].send_signal(number)


def _isolate_etcd(lan: Segment, node: str) -> None:
    lan.run(node, "nft add table inet etcd ; add chain inet etcd input { type filter hook input priority 0 ; }")
    lan.run(node, "nft add rule inet etcd input tcp sport 2380 drop ; add rule inet etcd input tcp dport 2380 drop")


FAULTS: Final[dict[str, Callable[[Segment, str], None]]] = {
    POWER_CUT: Segment.power_off,
    "its API server is killed": partial(_signal, signal.SIGKILL),
    "its API server is stopped": partial(_signal, signal.SIGTERM),
    "its API server is frozen": partial(_signal, signal.SIGSTOP),
    "it is cut off from etcd": _isolate_etcd,
}


def start(lan: Segment, cluster: ControlPlanes, subject: str) -> str:
    """Repair the cluster and start a subject on every node; return the holder."""

    def ready() -> bool:
        for node in lan.nodes:
            cluster.start(node)
        return all(cluster.answers("/readyz", node=node) for node in lan.nodes)

    def leads_etcd(node: str) -> bool:
        status = json.loads(lan.run(node, f"curl --silent --noproxy * --data {{}} {ETCD_URL}/v3/maintenance/status"))
        return bool(status.get("leader") == status["header"]["member_id"])

    lan.kill(name=OURS)
    lan.kill(name=KEEPALIVED)
    for node in lan.nodes:
        lan.run(node, "nft flush ruleset")
        lan.run(node, f"ip address flush to {lan.ip}")
        lan.plug_in(node)
    wait_for(ready)
    for node in sorted(lan.nodes, key=leads_etcd):  # etcd's leader starts last, so that it does not become the holder.
        if subject == OURS:
            lan.start_api_ip(node)
        else:
            files = Path(tempfile.mkdtemp(dir=lan.directory))
            (files / "config").write_text(_KEEPALIVED_CONFIG.format(curl=shutil.which("curl"), ip=lan.ip))
            paths = f"--use-file={files}/config", f"--pid={files}/pid", f"--vrrp_pid={files}/vrrp"
            lan.start(node, KEEPALIVED, [KEEPALIVED, "--dont-fork", "--log-console", "--no-syslog", "--vrrp", *paths])
        wait_for(lan.holder)
    wait_for(cluster.answers)
    time.sleep(4)
    return wait_for(lan.holder)


def measure(lan: Segment, cluster: ControlPlanes, holder: str, fault: str) -> dict[str, float]:
    """Inject a fault; return the seconds for each row of the table that it fills."""

    def read() -> None:
        if cluster.answers(timeout_s=0.9):
            successes.append(time.monotonic())

    def watch() -> float:
        with (
            cluster.request("/api/v1/secrets?watch=1&resourceVersion=0", WATCH_LIMIT_S + 2) as response,
            suppress(OSError, http.client.HTTPException),
        ):
            response.read()
        return time.monotonic()

    with ThreadPoolExecutor(32) as threads:
        watching = threads.submit(watch) if fault == POWER_CUT else None
        time.sleep(random.uniform(1, 2))  # noqa: S311 - a random phase of the subject's timers
        successes = [began := time.monotonic()]
        FAULTS[fault](lan, holder)
        # Read for OBSERVE_S, and beyond that for as long as reads fail, but for at most a minute in all.
        while (now := time.monotonic()) < began + OBSERVE_S or (now > successes[-1] + 1 and now < began + 60):
            threads.submit(read)
            time.sleep(0.1)
    lan.kill(holder, "kube-apiserver")
    rows = {fault: max(after - before for before, after in pairwise(sorted([*successes, now])))}
    return rows | ({WATCH: min(watching.result() - began, WATCH_LIMIT_S)} if watching else {})


def idle(lan: Segment, seconds: float) -> None:
    """Print what each process costs without a fault, and how often it claims the IP."""
    pids = [lan.processes[node, OURS].pid for node in lan.nodes]
    claims = {node: len(lan.events(node, "ip_claimed")) for node in lan.nodes}
    report = Report()
    meter = CpuMeter(pids)
    time.sleep(seconds)
    for node, pid, percent in zip(lan.nodes, pids, meter.percents(), strict=True):
        cost = f"{process_stats.rss_mib(pid):.1f} MiB, {percent:.2f} % of a core"
        role = "holder" if node in lan.holders() else "standby"
        report.add(role, f"{cost}, {len(lan.events(node, 'ip_claimed')) - claims[node]} claims in {seconds:g} s")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("--runs", type=int, default=3, help="runs of each fault")
    parser.add_argument("--idle", type=float, default=60, help="seconds without a fault, for memory, CPU and needless moves")
    parser.add_argument("--ipv6", action="store_true", help="use an IPv6 address")


def run(options: argparse.Namespace) -> None:
    """Print the idle cost, and then the outages."""
    subjects = [OURS, KEEPALIVED] if shutil.which(KEEPALIVED) else [OURS]
    samples = Samples("seconds")
    with tempfile.TemporaryDirectory() as directory, built(Path(directory), 6 if options.ipv6 else 4) as lan:
        cluster = ControlPlanes(lan)
        start(lan, cluster, OURS)
        idle(lan, options.idle)
        for fault, subject in itertools.product(list(FAULTS) * options.runs, subjects):
            for row, seconds in measure(lan, cluster, start(lan, cluster, subject), fault).items():
                samples.add(row, subject, round(seconds, 1))
    print(f"\n{samples}")
