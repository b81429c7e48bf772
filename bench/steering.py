"""What traffic steering costs, off against on in one real cluster, and how fast it acts on many Services. Needs root.

python -m bench.steering
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import datetime
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

import yaml

from bench import processes
from bench.table import Row
from lab.clients.kubectl import CommandError
from lab.cluster.handle import MANIFESTS, NAMESPACE, Cluster, running
from lab.faults.model import Loss
from lab.network.topology import CLIENT
from lab.waiting import wait_for

IDLE_S: Final = 20.0
ROUNDS: Final = 9
ROUND_S: Final = 0.4
UPLOAD: Final = bytes(1_000_000)
TOLERANCE: Final = 0.03
POOL: Final = "198.19.248.0/21"


def send(ip: str) -> dict[str, float]:
    """On the client: return the median rates of uploads over one connection, and of new connections."""

    def request(connection: HTTPConnection, body: bytes) -> None:
        connection.request("POST", "/", body)
        connection.getresponse().read()

    def rate(action: Callable[[], None]) -> float:
        began, done = time.monotonic(), 0
        while (took_s := time.monotonic() - began) < ROUND_S:
            action()
            done += 1
        return done / took_s

    def connect() -> None:
        connection = HTTPConnection(ip, timeout=5)
        request(connection, b"")
        connection.close()

    lasting = HTTPConnection(ip, timeout=5)
    return {
        "throughput, MB/s": statistics.median(rate(lambda: request(lasting, UPLOAD)) for _ in range(ROUNDS)),
        "connections/s": statistics.median(rate(connect) for _ in range(ROUNDS)),
    }


def measure(cluster: Cluster, ip: str) -> dict[str, float]:
    """Replace the speakers, and measure them once they are idle. Memory and CPU are the mean of the speakers."""
    cluster.kubectl("delete", "pods", "-n", NAMESPACE, "--selector=component=speaker", "--grace-period=1")
    cluster.wait_installed()
    wait_for(lambda: cluster.curl(ip), f"an answer from {ip}")
    time.sleep(8)  # The announcements of a start are repeated for seconds.
    pids = [pod["speaker"] for node in cluster.nodes for pod in cluster.hosts[node].pids().values() if "speaker" in pod]

    def cpu_ms() -> float:
        return statistics.mean(int(Path(f"/proc/{pid}/schedstat").read_text(encoding="ascii").split()[0]) for pid in pids) / 1e6

    before = cpu_ms()
    time.sleep(IDLE_S)
    found = {
        "idle CPU, ms/s": (cpu_ms() - before) / IDLE_S,
        "memory, MiB": statistics.mean(sum(map(processes.rss_mib, [pid, *processes.descendants(pid)])) for pid in pids),
    }
    rates: dict[str, float] = json.loads(cluster.run(CLIENT, sys.executable, "-m", "bench.steering", f"--send={ip}"))
    return rates | found


def time_to_act(cluster: Cluster, count: int) -> Row:
    """Silence a node that has an endpoint of every Service; measure from the first suspicion until the rules are in effect."""
    pool = {"addresses": [POOL], "autoAssign": False}
    spec = {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": False, "selector": {"app": "web"}, "ports": [{"port": 80}]}
    many, own = {"annotations": {"metallb.io/address-pool": "many"}}, {"name": "many", "namespace": NAMESPACE}
    documents: list[dict[str, Any]] = [
        {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "metadata": own, "spec": pool},
        {"apiVersion": "metallb.io/v1beta1", "kind": "L2Advertisement", "metadata": own, "spec": {"ipAddressPools": ["many"]}},
        *({"apiVersion": "v1", "kind": "Service", "metadata": {"name": f"s{n}", **many}, "spec": spec} for n in range(count)),
    ]
    cluster.kubectl("create", "--filename=-", "--validate=false", stdin="\n".join(map(json.dumps, documents)))
    for kind in ("endpointslices", "servicel2statuses.metallb.io"):
        wait_for(lambda: cluster.kubectl("get", kind, "-A", "--no-headers").count("\n") > count, kind, retry=CommandError)  # noqa: B023
    time.sleep(5)  # For kube-proxy.
    *survivors, victim = cluster.nodes
    cut_at = time.time()
    cluster.inject(Loss(100, victim))

    def took_s(node: str) -> float | None:
        pods = ("pods", "-n", NAMESPACE, "--selector=component=speaker", f"--field-selector=spec.nodeName={node}")
        log = cluster.kubectl("logs", "-n", NAMESPACE, cluster.get(*pods)["items"][0]["metadata"]["name"], "--timestamps")
        lines = [(datetime.fromisoformat(line.split()[0]).timestamp(), line) for line in log.splitlines()]
        lines = [(at, line) for at, line in lines if at >= cut_at]
        suspected = [at for at, line in lines if "member_suspected" in line or "member_dead" in line]
        acted = [at for at, line in lines if "endpoints_avoided" in line and str(count + 1) in line]
        return acted[0] - suspected[0] if acted else None

    time.sleep(5)  # Reading the logs would compete for the CPU.
    slowest = max(wait_for(lambda: took_s(node), f"{node} to act", retry=CommandError) for node in survivors)  # noqa: B023
    return Row(f"from suspicion to rules for {count:,} Services", f"{slowest:.2f} s", "1 s", (slowest,))


def compare(cluster: Cluster, services: int) -> None:
    """Print the results."""
    ip = cluster.deploy_web()
    off = measure(cluster, ip)
    component = yaml.safe_load((MANIFESTS / "components/traffic-steering/kustomization.yaml").read_bytes())
    patch = json.dumps(yaml.safe_load(component["patches"][0]["patch"]))
    cluster.kubectl("patch", "daemonset/speaker", "-n", NAMESPACE, "--type=json", f"--patch={patch}")
    on = measure(cluster, ip)
    for what in off:
        change = on[what] / off[what] - 1
        loss = -change if what.startswith(("throughput", "connections")) else change
        print(
            Row(what, f"off {off[what]:.1f}, on {on[what]:.1f} ({change:+.1%})", "within 3 %", (loss / TOLERANCE,)), flush=True
        )
    print(time_to_act(cluster, services))


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.steering", description=__doc__)
    parser.add_argument("--services", type=int, default=1000, help="default: %(default)s")
    parser.add_argument("--send", metavar="IP", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.send:
        print(json.dumps(send(options.send)))
        return
    with tempfile.TemporaryDirectory() as state, running(Path(state)) as cluster:
        cluster.install()
        compare(cluster, options.services)


if __name__ == "__main__":
    main()
