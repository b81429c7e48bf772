"""The measurements in layer 2 mode. Each makes one run, and yields a row's title, a target and its value."""

from __future__ import annotations

import socket
import struct
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from statistics import mean, median
from typing import Final

from lab.bench.support.testbed import udp_flows
from lab.bench.support.transfers import connect, download, limited, post, throughput_mbit
from lab.harness import overlap
from lab.harness.connections import Connections
from lab.harness.testbed import DIRECT, TARGETS, UDP, Testbed
from lab.network.setns import inside
from lab.network.topology import CLIENT

WITHOUT: Final = ("l2-local", "ingress", "files", "l2-local" + UDP)
"""The targets without the annotation."""
KINDS: Final = {"l2-local": "web Pods", "ingress": "behind Traefik"}
DOWNLOADS: Final = (
    ("web Pods", "files", "/"),
    ("behind Traefik", "ingress", "/any"),
    ("behind Traefik, backends on its own node", "ingress", "/near"),
)
HELD: Final = 60  # How many connections to each target stay open during the power cut.
POWER_OFF_S: Final = 8
IDLE_S: Final = 10
ROUNDS: Final = 50
UPLOAD: Final = bytes(1_000_000)
_NETLINK_NETFILTER, _NFT_MSG_GETGEN, _NLM_F_REQUEST = 12, 0xA10, 1

Values = Iterator[tuple[str, str, float]]


def downloads(bed: Testbed) -> Values:
    """Download over many connections while each node can send 100 Mbit/s."""
    _settle(bed)
    with ExitStack() as stack:
        for node in bed.cluster.nodes:
            stack.enter_context(limited(bed, node, "eth0"))
        for title, kind, path in DOWNLOADS:
            for target in both(bed, kind):
                yield f"downloads, {title}, Mbit/s", target, throughput_mbit(bed, target, partial(download, path))


def cost(bed: Testbed) -> Values:
    """Time small requests and uploads on unlimited links. The Services take turns, so that a busy moment affects both."""
    _settle(bed)
    for kind, title in KINDS.items():
        with ExitStack() as stack:
            opened = {target: stack.enter_context(connect(bed, target)) for target in both(bed, kind)}
            for row, body, rounds in ((f"request, {title}, µs", b"", ROUNDS), (f"upload, {title}, MB/s", UPLOAD, ROUNDS // 10)):
                took_s = defaultdict[str, list[float]](list)
                for target in list(opened) * rounds:
                    took_s[target].append(mean(_timed(partial(post, connection, body)) for connection in opened[target]))
                for target, times in took_s.items():
                    yield row, target, len(body) / 1e6 / median(times) if body else median(times) * 1e6


def packets(bed: Testbed) -> Values:
    """Time send() for a datagram to a paused Pod. All nodes share one kernel, which carries it to the Pod within that call."""
    _settle(bed)
    targets = both(bed, "l2-local" + UDP)
    with udp_flows(bed, targets) as udp, ExitStack() as stack:
        udp.confirm()
        for node, pid in _pods(bed, "udp-echo"):
            stack.enter_context(overlap.stopped(bed.cluster, node, pid))
        took_s = defaultdict[tuple[str, str], list[float]](list)
        for target in list(targets) * 10 * ROUNDS:
            for flow in udp.open(target):
                assert flow.socket is not None
                where = "the announcing node" if flow.first_answer == bed.victim else "another node"
                took_s[where, target].append(_timed(partial(flow.socket.send, b"?")))
    for (where, target), times in took_s.items():
        yield f"CPU for a packet from the client to a Pod on {where}, µs", target, median(times) * 1e6


def idle(bed: Testbed) -> Values:
    """Count the commits to the nodes' nftables rulesets, kube-proxy's included, while nothing changes."""
    _settle(bed)
    namespaces = [bed.cluster.topology.netns(node) for node in bed.cluster.nodes]
    before = sum(map(_nft_generation, namespaces))
    time.sleep(IDLE_S)
    yield (
        f"nftables commits on all nodes in {IDLE_S} idle seconds",
        both(bed, "l2-local")[-1],
        sum(map(_nft_generation, namespaces)) - before,
    )


def _nft_generation(netns: str) -> int:
    with inside(netns), socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as netlink:
        netlink.send(struct.pack("IHHII4x", 20, _NFT_MSG_GETGEN, _NLM_F_REQUEST, 0, 0))
        return int.from_bytes(netlink.recv(4096)[24:28])  # NFTA_GEN_ID, which counts commits, follows three headers.


def power(bed: Testbed) -> Values:
    """Cut the announcing node's power under open connections, and watch until its IPs have returned."""
    bed.wait_calm()
    _settle(bed)
    ips = {target: bed.ips[target] for kind in KINDS for target in both(bed, kind)}
    client = bed.cluster.topology.machine(CLIENT).ip
    with Connections(bed.cluster.topology, bed.asked(ips), open_s=1, count=HELD, every_s=1) as held:
        held.confirm()
        ports = {name: [connection.source_port for connection in held.open(name)] for name in ips}
        peers = {app: _peers(bed, app) for app in ("web", "ingress")}
        served = {name: [peers[TARGETS[name].app].get(f"{client}:{port}") for port in ports[name]] for name in ips}
        doomed = {port for name in ips for port, node in zip(ports[name], served[name], strict=True) if node == bed.victim}
        with bed.power_cut():
            time.sleep(POWER_OFF_S)
        _settle(bed)
        held.confirm()
    for name in ips:
        title, broken = KINDS[name.removeprefix(DIRECT)], [connection.source_port for connection in held.broken(name)]
        yield f"{title}: of {HELD} connections, Pods saw the client's IP", name, HELD - served[name].count(None)
        yield f"{title}: served by the announcing node", name, served[name].count(bed.victim)
        yield f"{title}: broken by its power cut and return", name, len(broken)
        yield f"{title}: broken, but not served by it", name, sum(port not in doomed for port in broken)
        yield f"{title}: longest wait, s", name, round(held.longest_wait_s(name), 1)


def _peers(bed: Testbed, app: str) -> dict[str, str]:
    """Return the node of each connection to the Pods of an app, by the `IP:port` that the Pod sees."""
    nodes: dict[str, str] = {}
    for node, pid in _pods(bed, app):
        listing = bed.cluster.run(CLIENT, "nsenter", f"--net=/proc/{pid}/ns/net", "ss", "-Htn", "sport = :80")
        nodes |= {line.split()[4].removeprefix("[::ffff:").replace("]", ""): node for line in listing.splitlines()}
    return nodes


def _pods(bed: Testbed, app: str) -> Iterator[tuple[str, int]]:
    """Yield the node and the PID of each container of an app."""
    for pod in bed.cluster.pods(f"{app}-"):
        yield from ((pod["node"], pid) for pid in pod["pids"].values())


def both(bed: Testbed, kind: str) -> list[str]:
    """Return a target, and its twin with the annotation if the product has one."""
    return [target for target in (kind, DIRECT + kind) if target in bed.ips]


def _settle(bed: Testbed) -> None:
    with bed.traffic([target for kind in KINDS for target in both(bed, kind)], clean_s=0.5):
        pass


def _timed(action: Callable[[], object]) -> float:
    began = time.perf_counter()
    action()
    return time.perf_counter() - began


PARTS: Final = {"downloads": downloads, "cost": cost, "packets": packets, "idle": idle, "power": power}
