"""The scenarios: which events of the harness happen to the victim, and how they are measured."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

from lab.cluster.handle import SYSTEM
from lab.cluster.stacked import Role
from lab.harness import events, k3s_events
from lab.harness.testbed import DNS, NGINX, TIMEOUT_S, TWO_TIERS, Testbed
from lab.network.topology import CONTROL_PLANE
from lab.waiting import wait_for

PRODUCTS: Final = {
    "default": "metallb-py",
    "basic": "basic install",
    "plain-bfd": "metallb-py, BFD",
    "direct-return": "metallb-py, BFD and direct server return",
    "route-failover": "metallb-py, route failover",
    "metallb": "MetalLB",
    "metallb-frr": "MetalLB, FRR mode",
    "metallb-defaults": "MetalLB, default hold time",
}
K3S: Final = "k3s"
"""The layout with real k3s."""
LAYOUTS: Final[dict[str, dict[str, int]]] = {
    "standard": {},
    "stacked": {"stacked": True},
    "two-nodes": {"nodes": 2},
    "one-server": {"one_server": True},
    "one-server-one-agent": {"one_server": True, "nodes": 2},
    "routed": {},
    K3S: {"k3s": True},
}
"""The options for lab.cluster.with_containers.up(). The layout `routed` gets the testbed of routed.py."""
EACH_NODE: Final = ("l2-cluster", "l2-elsewhere", "l2-third")
EACH_SERVICE_NIC: Final = ("nic-cluster", "nic-elsewhere", "nic-third")
BGP: Final = ("bgp-local", "bgp-cluster")
ROUTED: Final = ("routed-local", "routed-cluster")
DIRECT_RETURN: Final = ("direct-l2-local", "direct-ingress")
PLANNED: Final = ("l2-local", *EACH_NODE, TWO_TIERS, *DIRECT_RETURN)
INGRESS_VICTIMS: Final = ("ingress-leader", "ingress-watched", "ingress-neither")
SILENCES_S: Final = (0.5, 1, 1.5, 2)
FLAP_S: Final = 1
SLOW_S: Final = 15
MAINTENANCE_S: Final = 3
PROXY_LAG_S: Final = 3
SHUTDOWN_S: Final = 10
OFF_S: Final = 15
PROXY_LATE_S: Final = 8
"""With kubeadm, kube-proxy is a Pod, so other Pods start before it has rules."""
SERVER_OFF_S: Final = 150
"""By then the API server's clients have reached their longest backoff."""
AFTER_RETURN_S: Final = 180
K3S_SHUTDOWNS_S: Final = (15, 40)
K3S_AGENT: Final = "n2"


@contextmanager
def _power_cut_without_api_server(bed: Testbed) -> Iterator[None]:
    with events.isolate(bed.cluster, [CONTROL_PLANE]), bed.power_cut():
        yield


@contextmanager
def _kube_proxy_hangs(bed: Testbed) -> Iterator[None]:
    with events.stall_kube_proxy(bed.cluster, bed.victim):
        _rolling_update("web", bed)
        yield


def _slow_proxy(bed: Testbed) -> None:
    """Mark the victim's Pods not ready, and stall its kube-proxy while the kubelet corrects that. They serve throughout."""
    cluster = bed.cluster
    kubelet = cluster.component(bed.victim, "kubelet")
    chosen = ("--selector=app in (web, ingress)", f"--field-selector=spec.nodeName={bed.victim}")
    pods = cluster.kubectl("get", "pods", "--output=name", *chosen).split()
    not_ready = json.dumps({"status": {"conditions": [{"type": "Ready", "status": "False"}]}})
    kubelet.pause()
    cluster.kubectl("patch", *pods, "--subresource=status", "--patch", not_ready)
    time.sleep(PROXY_LAG_S)
    with events.stall_kube_proxy(cluster, bed.victim):
        kubelet.resume()
        cluster.kubectl("wait", *pods, "--for=condition=Ready")
        time.sleep(PROXY_LAG_S)


def _interruption(seconds: float, bed: Testbed, *, keeps_carrier: bool = True) -> None:
    events.interrupt_link(bed.cluster, bed.victim, seconds, keeps_carrier=keeps_carrier)


@contextmanager
def _slow_link(bed: Testbed) -> Iterator[None]:
    with events.delay(bed.cluster, bed.victim, 300):
        time.sleep(SLOW_S)
        with events.delay(bed.cluster, bed.victim, 1):  # This lets the frames arrive that are on their way.
            yield


def _node_reboot(bed: Testbed) -> None:
    shutdown = events.power_off(bed.cluster, bed.victim, halt_s=SHUTDOWN_S, kube_proxy_late_s=PROXY_LATE_S)
    with bed.cluster.hosts[bed.victim].own_uptime(), shutdown:
        time.sleep(OFF_S)


def _server_reboot(bed: Testbed) -> None:
    shutdown = events.power_off(bed.cluster, bed.victim, halt_s=SHUTDOWN_S, embedded_s=events.K3S_EXITS_S)
    with bed.cluster.hosts[bed.victim].own_uptime(), shutdown:
        time.sleep(OFF_S)


def _server_power_cut(bed: Testbed) -> None:
    with bed.cluster.hosts[bed.victim].own_uptime(), bed.power_cut():
        time.sleep(SERVER_OFF_S)


def _k3s_reboot(shutdown_s: float, bed: Testbed) -> None:
    with k3s_events.reboot(bed.cluster, bed.victim, shutdown_s=shutdown_s):
        time.sleep(OFF_S)


def _k3s_kill_all(bed: Testbed) -> events.Lasting:
    return k3s_events.kill_all(bed.cluster, bed.victim)


def _k3s_restart(bed: Testbed) -> None:
    k3s_events.restart(bed.cluster, bed.victim)


def _speaker_killed(bed: Testbed) -> None:
    events.kill_speaker(bed.cluster, bed.victim)
    bed.cluster.wait_installed()


def _rolling_update(workload: str, bed: Testbed, namespace: str = "default") -> None:
    events.update(bed.cluster, workload, namespace=namespace)
    bed.cluster.wait_installed(namespace)


def _maintenance(bed: Testbed) -> None:
    with events.exclude(bed.cluster, bed.victim):
        wait_for(lambda: all(bed.victim not in nodes for nodes in bed.entry_nodes().values()), "the IPs to move")
        time.sleep(MAINTENANCE_S)


@dataclass(frozen=True, slots=True)
class Scenario:
    """A fault and how it is measured. Times count from when the fault has returned, or its context was entered."""

    title: str
    fault: Callable[[Testbed], events.Lasting | None]
    """Causes the fault. If it returns a context manager, the measurement runs within that."""
    targets: tuple[str, ...] = (*EACH_NODE, *DIRECT_RETURN)
    lasting: bool = False
    """Whether the fault lasts throughout the run. If not, the run includes the return of the IPs."""
    watch_s: float = 5
    """The run lasts at least this long, to see late harm."""
    limit_s: float = 30
    """The run ends after this long at the latest. Connections that still fail then mean "no recovery"."""
    timeout_s: float = TIMEOUT_S
    layout: str = "standard"
    products: tuple[str, ...] = ("default", "metallb")
    """The products for which it runs by default, that is, when the command line does not name the scenario."""
    role: Role | None = None
    """The victim's role behind an ingress controller. The run then lasts until Traefik has dropped the victim's Pod."""
    asks_what_if: bool = False
    """The results record what `lbctl what-if` has predicted."""
    victim: str = ""
    """The node that fails, if not the one that the testbed chooses."""


def _reboot(seconds: int) -> Scenario:
    return Scenario(
        f"the switch reboots for {seconds} s",
        partial(events.reboot_switch, seconds=seconds),
        EACH_NODE,
        watch_s=20,
        limit_s=70,
    )


_speaker_rollout: Final = partial(_rolling_update, "speaker", namespace=SYSTEM)
_lasting: Final = partial(Scenario, lasting=True, watch_s=8, limit_s=20)
_ours_only: Final = partial(_lasting, watch_s=15, limit_s=70, products=("default",))
_behind_ingress: Final = partial(
    _lasting,
    fault=Testbed.power_cut,
    targets=("ingress", TWO_TIERS, NGINX),
    watch_s=12,
    limit_s=120,
    layout="stacked",
)
_one_server: Final = partial(
    Scenario,
    targets=("l2-local", "l2-cluster", "ingress", TWO_TIERS),
    watch_s=AFTER_RETURN_S,
    limit_s=AFTER_RETURN_S + 60,
    layout="one-server",
    asks_what_if=True,
)
_one_agent: Final = partial(_one_server, layout="one-server-one-agent")
_k3s_passing: Final = partial(
    Scenario, targets=("l2-local", "l2-cluster", "ingress", TWO_TIERS), watch_s=45, limit_s=240, layout=K3S
)
_k3s_lasting: Final = partial(_k3s_passing, lasting=True, watch_s=20, limit_s=90)
_routed: Final = partial(
    Scenario,
    targets=ROUTED,
    layout="routed",
    products=("default", "plain-bfd", "direct-return", "route-failover", "metallb", "metallb-frr", "metallb-defaults"),
)

SCENARIOS: Final = {
    "power": _lasting(
        "a node loses power",
        Testbed.power_cut,
        ("l2-local", *EACH_NODE, "ingress", TWO_TIERS, DNS, *DIRECT_RETURN, *BGP),
        limit_s=70,
    ),
    "kube-proxy": _lasting("kube-proxy hangs, then the Pods are replaced", _kube_proxy_hangs, EACH_NODE),
    "forwarding": _lasting(
        "a node stops forwarding", lambda bed: events.stop_forwarding(bed.cluster, bed.victim), ("l2-local", *EACH_NODE, *BGP)
    ),
    "carrier": _lasting(
        "a service NIC loses carrier", lambda bed: events.cut_second_link(bed.cluster, bed.victim), EACH_SERVICE_NIC
    ),
    "switch-port": _lasting(
        "a service NIC's switch port passes nothing",
        lambda bed: events.cut_second_link(bed.cluster, bed.victim, keeps_carrier=True),
        EACH_SERVICE_NIC,
    ),
    "no-api": _ours_only("a node loses power, and no API server is left", _power_cut_without_api_server, EACH_NODE),
    "leader": _ours_only(
        "three control-plane nodes: the leader of kube-controller-manager loses power",
        Testbed.power_cut,
        (*EACH_NODE, "ingress"),
        layout="stacked",
    ),
    "ingress-leader": _behind_ingress("three control-plane nodes: the announcing leader loses power", role=Role.LEADER),
    "ingress-watched": _behind_ingress("three control-plane nodes: the watched API server's loses power", role=Role.WATCHED),
    "ingress-neither": _behind_ingress("three control-plane nodes: another one loses power", role=Role.NEITHER),
    "two-nodes": _ours_only("one of two nodes loses power", Testbed.power_cut, EACH_NODE[:2], layout="two-nodes"),
    "rollout": Scenario("rolling restart of the speakers", _speaker_rollout, PLANNED),
    "maintenance": Scenario("a planned move and its return", _maintenance, PLANNED),
    "node-reboot": Scenario(
        "a node shuts down and boots",
        _node_reboot,
        ("l2-local", "l2-cluster", "ingress"),
        watch_s=45,
        limit_s=120,
    ),
    "server-reboot": _one_server("the only server reboots", _server_reboot),
    "server-power": _one_server(f"the only server has no power for {SERVER_OFF_S} s", _server_power_cut),
    "server-reboot-one-agent": _one_agent("one agent: the only server reboots", _server_reboot),
    "server-power-one-agent": _one_agent(f"one agent: the only server has no power for {SERVER_OFF_S} s", _server_power_cut),
    **{
        f"k3s-server-reboot-{s}": _k3s_passing(f"k3s: the server shuts down for {s} s and boots", partial(_k3s_reboot, s))
        for s in K3S_SHUTDOWNS_S
    },
    "k3s-server-killall": _k3s_lasting("k3s: k3s-killall.sh on the server", _k3s_kill_all),
    "k3s-agent-killall": _k3s_lasting("k3s: k3s-killall.sh on an agent", _k3s_kill_all, victim=K3S_AGENT),
    "k3s-server-power": _k3s_lasting("k3s: the server loses power", Testbed.power_cut),
    "k3s-agent-power": _k3s_lasting("k3s: an agent loses power", Testbed.power_cut, victim=K3S_AGENT),
    "k3s-server-restart": _k3s_passing("k3s: the server's service restarts", _k3s_restart, watch_s=20),
    "k3s-agent-restart": _k3s_passing("k3s: an agent's service restarts", _k3s_restart, watch_s=20, victim=K3S_AGENT),
    "killed": Scenario("a speaker is killed and restarts", _speaker_killed),
    **{f"silence-{s}": Scenario(f"a node is silent for {s} s", partial(_interruption, s)) for s in SILENCES_S},
    "flap": Scenario(f"a node loses carrier for {FLAP_S} s", partial(_interruption, FLAP_S, keeps_carrier=False)),
    "slow": Scenario(f"a node has a round trip of 600 ms for {SLOW_S} s", _slow_link, timeout_s=4),
    "slow-proxy": Scenario(
        f"an endpoint becomes ready while its kube-proxy is {PROXY_LAG_S} s behind",
        _slow_proxy,
        ("l2-local", "ingress", *DIRECT_RETURN),
    ),
    "reboot-20": _reboot(20),
    "reboot-135": _reboot(135),
    "bgp-update": _routed("behind FRR: rolling update of the Pods", partial(_rolling_update, "graceful-web")),
    "bgp-maintenance": _routed("behind FRR: a node's maintenance and its return", _maintenance),
    "bgp-rollout": _routed("behind FRR: rolling restart of the speakers", _speaker_rollout),
    # With Cluster, a power cut would measure how long Kubernetes keeps the dead node's endpoints, as `power` does.
    "bgp-power": _routed(
        "behind FRR: a node loses power", Testbed.power_cut, targets=("routed-local",), lasting=True, watch_s=8, limit_s=100
    ),
}
