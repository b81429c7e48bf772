"""What can happen to a lab. Each event of the simulation has a function here, with its name and its fields.

An event that lasts is a context manager, and its body takes the place of the simulation's `seconds`. No event waits for the
cluster to recover. One that makes no sense when its time has come raises NotPlayableError.

To add one, write a function from the parts in overlap.py. If the simulation has no such event, list it in ONLY_IN_LAB.
"""

from __future__ import annotations

import random
import re
import signal
import socket
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from typing import Any, Final, Literal

from config.model import EXCLUDE_LABEL
from config.rules import MAINTENANCE
from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.cluster.host import Service
from lab.faults.model import Delay, Kill, LinkDown, Loss, OneWay, Partition, UplinkLoss
from lab.harness import overlap
from lab.harness.overlap import NotPlayableError, alone, fault, firewall, has_exited, patched, send
from lab.harness.workloads import HOSTNAME, new_revision
from lab.network.setns import inside
from lab.network.topology import API_PORT, SECOND_PORT, SWITCH
from lab.paths import LabError
from lab.runtime.processes import signal_all
from lab.waiting import TIMEOUT_S, WaitTimeoutError, wait_for
from speaker.decide.direct_return import DIRECT_RETURN

ONLY_SIMULATED: Final = {
    "add_node": "a lab's nodes and their namespaces are fixed when it starts",
    "remove_node": "no node could be added again, and the lab's kubelet expects its Node",
    "flood": "a veth pair has no line rate, and filling a throttled one would take the CPU from the daemons",
}
"""The events of the simulation that the lab cannot play, and why."""
ONLY_IN_LAB: Final = (  # The events that the simulation does not have.
    "break_streams",
    "close_memberlist_port",
    "delay",
    "drain_node",
    "exclude",
    "forbid",
    "interrupt_link",
    "reboot_switch",
    "replace_all_speakers",
    "restart_k3s",
    "stop_forwarding",
)

WEB_LABEL: Final = "lab/web"
"""The label of the nodes on which the DaemonSet `web` runs, for toggle_web_pod()."""
DRAIN_AFTER_S: Final = 2.0
HALT_S: Final = 3.0
"""How long a host still answers after `poweroff` has stopped its containers, unless the caller says."""
STARVED_BEFORE_S: Final = 5.0
K3S_EXITS_S: Final = 4.0
"""How long a k3s server typically runs on after SIGTERM. It took from 3 to 9 s."""
K3S_PARTS: Final = ("kubelet", "kube-proxy", "containerd")
"""The programs that end with the service of k3s. A lab without containers has only kube-proxy."""
MEMBERLIST_PORT: Final = 7946
BGP_PORT: Final = 179

Lasting = AbstractContextManager[object]
_editing: Final = threading.Lock()
"""Held by the events that read an object and then change it, so that two of them do not interleave."""


def name_of(kind: type) -> str:
    """Return the name of the function for a class of the simulation's events: `kill_speaker` for KillSpeaker."""
    return re.sub(r"(?<=.)(?=[A-Z])", "_", kind.__name__).lower()


# Workloads.


def update(lab: Cluster, workload: str, node: str = "", *, namespace: str = "default") -> None:
    """Start a rolling update of a Deployment or DaemonSet. The new Pods prefer `node`."""
    deployments = [deployment["metadata"]["name"] for deployment in lab.user.list("Deployment", namespace=namespace)]
    kind = "Deployment" if workload in deployments else "DaemonSet"
    lab.user.patch(kind, workload, {"spec": {"template": new_revision(node)}}, namespace=namespace)


def crash_pod(lab: Cluster, workload: str, node: str) -> None:
    """Kill the containers of a workload's Pods on a node. They restart."""
    for pod in lab.pods(f"{workload}-"):
        if pod["node"] == node:
            for pid in pod["pids"].values():
                send(pid, signal.SIGKILL)


def toggle_web_pod(lab: Cluster, node: str) -> None:
    """Give a node the WEB_LABEL, or take it away unless no other node has it."""
    with _editing:
        labelled = [item["metadata"]["name"] for item in lab.user.list("Node", query=f"labelSelector={WEB_LABEL}")]
        if labelled == [node]:
            raise NotPlayableError(f"{node} has the last Pod of web")
        value = None if node in labelled else "true"
        lab.user.patch("Node", node, {"metadata": {"labels": {WEB_LABEL: value}}})


# Speakers. An event that ends one waits until its successor runs, and returns the time at which it began. `seconds` delays
# the successor's start.


def replace_speaker(lab: Cluster, node: str, seconds: float = 0) -> float:
    """Delete a speaker's Pod."""
    return _restart(
        lab, node, seconds, lambda pod: lab.user.delete("Pod", pod["name"], namespace=SYSTEM), held=["speaker", "bgp"]
    )


def kill_speaker(lab: Cluster, node: str, seconds: float = 0) -> float:
    """Send SIGKILL to a speaker. ExaBGP's container stays."""
    return _restart(lab, node, seconds, lambda pod: send(pod["pids"]["speaker"], signal.SIGKILL))


def stop_speaker(lab: Cluster, node: str, seconds: float = 0, *, grace_s: float = TIMEOUT_S) -> float:
    """Send SIGTERM to a speaker although its Pod stays, as after a failed liveness probe, and SIGKILL after `grace_s`."""

    def stop(pod: dict[str, Any]) -> None:
        pid = pod["pids"]["speaker"]
        send(pid, signal.SIGTERM)
        try:
            wait_for(partial(has_exited, pid), timeout_s=grace_s)
        except WaitTimeoutError:
            send(pid, signal.SIGKILL)

    return _restart(lab, node, seconds, stop)


def _restart(
    lab: Cluster, node: str, seconds: float, end: Callable[[dict[str, Any]], None], held: Sequence[str] = ("speaker",)
) -> float:
    pod = _speaker_pod(lab, node)
    pid = pod["pids"]["speaker"]
    with alone(lab, f"the end of process {pid}"), ExitStack() as delays:
        if seconds:
            for container in held:
                delays.enter_context(_kept_from_starting(lab, node, container))
        began_at = time.monotonic()
        end(pod)
        wait_for(partial(has_exited, pid), f"the speaker on {node} to exit")
        time.sleep(seconds)
    wait_for(lambda: lab.speakers().get(node, pid) != pid, f"a new speaker on {node}")
    return began_at


def _speaker_pod(lab: Cluster, node: str) -> dict[str, Any]:
    _require_power(lab, node)
    for pod in lab.pods("speaker-"):
        if pod["node"] == node and "speaker" in pod["pids"] and not pod["terminating"]:
            return pod
    raise NotPlayableError(f"no speaker runs on {node}")


def _kept_from_starting(lab: Cluster, node: str, container: str) -> Lasting:
    if lab.containers:
        raise LabError("only a lab without containers can delay the start of a container")
    return Service(lab.hosts[node], container).disabled()


def roll_out_speakers(lab: Cluster) -> None:
    """Start to replace all speakers, one at a time."""
    update(lab, "speaker", namespace=SYSTEM)


def replace_all_speakers(lab: Cluster) -> None:
    """Replace all speakers at once, so that neither kubelets nor peers remember anything.

    Return when the new ones are ready.
    """
    old_pods = {pod["name"] for pod in lab.pods("speaker-")}
    lab.user.run("delete", "pods", "--namespace", SYSTEM, "--selector=component=speaker", "--grace-period=1")

    def are_replaced() -> bool:
        ready = [pod for pod in lab.pods("speaker-") if pod["ready"] and pod["name"] not in old_pods]
        return len(ready) == len(lab.nodes) and lab.rolled_out(SYSTEM)

    wait_for(are_replaced, "new speaker Pods", timeout_s=4 * TIMEOUT_S, retry=CommandError)


def stall_speaker(lab: Cluster, node: str) -> Lasting:
    """A speaker's process does not run. The kernel, ExaBGP and BFD do."""
    return overlap.stopped(lab, node, _speaker_pod(lab, node)["pids"]["speaker"])


@contextmanager
def starve_speaker(lab: Cluster, node: str, stall_s: float) -> Iterator[None]:
    """A speaker runs for a tenth of the time, between stalls. The moments vary, so that several do not stay in step."""
    pid = _speaker_pod(lab, node)["pids"]["speaker"]
    over = threading.Event()

    def starve() -> None:
        while not over.wait(stall_s / 10 * random.uniform(0.5, 1.5)):  # noqa: S311 - No secret.
            with overlap.stopped(lab, node, pid):
                over.wait(stall_s)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(starve)
        try:
            yield
        finally:
            over.set()
    if has_exited(pid):
        raise NotPlayableError(f"the starved speaker on {node} has exited, and its successor was not starved")


# Nodes. The events that take one down yield the time from which it sends nothing. It boots at their end.


@contextmanager
def maintain(lab: Cluster, node: str, *, drain: bool = False) -> Iterator[None]:
    """A node has the label and the annotation of `lbctl maintenance start`. With `drain`, it is drained two seconds later."""

    def marks(value: str | None) -> dict[str, Any]:
        return {"metadata": {"labels": {EXCLUDE_LABEL: value}, "annotations": {MAINTENANCE: value}}}

    with alone(lab, f"the maintenance of {node}"), patched(lab, "Node", node, marks(""), marks(None)), ExitStack() as drained:
        if drain:
            time.sleep(DRAIN_AFTER_S)
            drained.enter_context(drain_node(lab, node))
        yield


def exclude(lab: Cluster, node: str) -> Lasting:
    """A node has only the label that excludes it from load balancing, which MetalLB respects too."""
    return patched(
        lab, "Node", node, {"metadata": {"labels": {EXCLUDE_LABEL: ""}}}, {"metadata": {"labels": {EXCLUDE_LABEL: None}}}
    )


@contextmanager
def drain_node(lab: Cluster, node: str, *, only: str = "") -> Iterator[None]:
    """A node is cordoned, and its Pods are deleted except for those of DaemonSets. `only` is a label selector."""
    with patched(lab, "Node", node, {"spec": {"unschedulable": True}}, {"spec": {"unschedulable": None}}):
        for pod in lab.user.list("Pod", query=f"fieldSelector=spec.nodeName={node}&labelSelector={only}"):
            metadata = pod["metadata"]
            if all(owner["kind"] != "DaemonSet" for owner in metadata.get("ownerReferences", ())):
                lab.user.delete("Pod", metadata["name"], namespace=metadata["namespace"])
        yield


@contextmanager
def pause(lab: Cluster, node: str) -> Iterator[float]:
    """A node runs nothing and answers nothing, like a virtual machine in a live migration. Yield since when it is silent."""
    _require_power(lab, node)
    with alone(lab, f"a pause of {node}"), overlap.frozen(lab, node), fault(lab, UplinkLoss(100, (node,))) as silent_since:
        yield silent_since


@contextmanager
def reboot(lab: Cluster, node: str, *, gracefully: bool = False, kube_proxy_late_s: float = 0) -> Iterator[float]:
    """A node loses power, or its kubelet shuts it down `gracefully`."""
    with _downtime(lab, node, kube_proxy_late_s) as outage:
        if gracefully:
            lab.shut_down(node)
            outage.callback(overlap.heal, lab, Kill(node))
            began_at = time.monotonic()
        else:
            began_at = outage.enter_context(fault(lab, Kill(node)))
        outage.enter_context(_second_link_unplugged(lab, node))
        yield began_at


@contextmanager
def power_off(
    lab: Cluster,
    node: str,
    *,
    halt_s: float | None = None,
    kube_proxy_late_s: float = 0,
    embedded_s: float = 0,
    killed: bool = False,
) -> Iterator[float]:
    """An ordinary `poweroff`: the kubelet, kube-proxy and the containers stop together, and nobody tells Kubernetes.

    The host answers for `halt_s` more. With systemd that is from 2 s, to 90 s if a unit ignores SIGTERM.
    On a k3s server, kube-proxy is part of a process that exits 3 to 9 s late, so it first answers for `embedded_s`.
    If the containers are `killed`, as by k3s-killall.sh, they get SIGKILL instead of SIGTERM.
    """
    with _downtime(lab, node, kube_proxy_late_s) as outage:
        with overlap.frozen(lab, node):
            services = lab.hosts[node].services()
            pids = [pid for pod in lab.pods() if pod["node"] == node for pid in pod["pids"].values()]
            for pid in pids:
                send(pid, signal.SIGKILL if killed else signal.SIGTERM)
            embedded = services.pop("kube-proxy", None) if embedded_s else None
            for pid in services.values():
                send(pid, signal.SIGKILL)
            signal_all(pids, signal.SIGCONT)
            if embedded is not None:
                send(embedded, signal.SIGCONT)
                time.sleep(embedded_s)
                send(embedded, signal.SIGKILL)
            time.sleep(halt_s or HALT_S)
            began_at = outage.enter_context(fault(lab, Kill(node)))
        outage.enter_context(_second_link_unplugged(lab, node))
        yield began_at


@contextmanager
def starved_reboot(
    lab: Cluster, node: str, stall_s: float, *, kube_proxy_late_s: float = 0, before_s: float = STARVED_BEFORE_S
) -> Iterator[float]:
    """A node loses power while the other speakers are short of CPU, which they have been for `before_s`."""
    with ExitStack() as starving:
        for other in lab.speakers().keys() - {node}:
            starving.enter_context(starve_speaker(lab, other, stall_s))
        time.sleep(before_s)
        with reboot(lab, node, kube_proxy_late_s=kube_proxy_late_s) as began_at:
            yield began_at
            starving.close()


@contextmanager
def _downtime(lab: Cluster, node: str, kube_proxy_late_s: float) -> Iterator[ExitStack]:
    """Yield the stack whose end boots the node."""
    _require_power(lab, node)
    late_kube_proxy = Service(lab.hosts[node], "kube-proxy").disabled() if kube_proxy_late_s else nullcontext()
    with alone(lab, f"a downtime of {node}"), late_kube_proxy:
        with ExitStack() as outage:
            yield outage
        time.sleep(kube_proxy_late_s)


def _require_power(lab: Cluster, node: str) -> None:
    if not (lab.hosts[node].disk / "pid").exists():
        raise NotPlayableError(f"{node} is off")


# The network. A share is between 0 and 1.


def isolate(lab: Cluster, nodes: Collection[str]) -> Lasting:
    """Some nodes reach only each other. They keep running, and keep their carrier."""
    return fault(lab, Partition((tuple(nodes), _machines_but(lab, nodes))))


def partition(lab: Cluster, nodes: Collection[str]) -> Lasting:
    """Some nodes do not reach the other nodes. Clients, routers and the API server still reach all."""
    others = tuple(node for node in lab.nodes if node not in nodes)
    return fault(lab, Partition((tuple(nodes), others)))


def _machines_but(lab: Cluster, names: Collection[str]) -> tuple[str, ...]:
    return tuple(machine.name for machine in lab.topology.machines if machine.name not in names)


def cut_second_link(lab: Cluster, node: str, *, keeps_carrier: bool = False) -> Lasting:
    """A node's link to a second network passes nothing. Its switch port is named SECOND_PORT and the node."""
    if not _has_second_link(lab, node):
        raise NotPlayableError(f"{node} has no second link")
    if keeps_carrier:
        drops = (f'{end} "{SECOND_PORT}{node}" drop' for end in ("iifname", "oifname"))
        return firewall(lab, SWITCH, "forward", *drops, family="bridge")
    return _second_link_unplugged(lab, node)


def _has_second_link(lab: Cluster, node: str) -> bool:
    with inside(lab.topology.netns(SWITCH)):
        return any(name == SECOND_PORT + node for _, name in socket.if_nameindex())


def _second_link_unplugged(lab: Cluster, node: str) -> Lasting:
    @contextmanager
    def unplugged() -> Iterator[None]:
        lab.execute(SWITCH, "ip", "link", "set", SECOND_PORT + node, "down")  # Unchecked: a power cut may remove the port.
        yield
        lab.execute(SWITCH, "ip", "link", "set", SECOND_PORT + node, "up")

    return overlap.shared(lab, SECOND_PORT + node, unplugged) if _has_second_link(lab, node) else nullcontext()


def lose_packets(lab: Cluster, node: str, share: float) -> AbstractContextManager[float]:
    """A node loses a share of the packets that it sends, and of those that it receives. Yield since when."""
    return fault(lab, Loss(100 * share, node))


def lose_on_uplink(lab: Cluster, nodes: Collection[str], share: float) -> AbstractContextManager[float]:
    """Some nodes share an uplink, like virtual machines on one host. It loses a share in each direction. Yield since when."""
    return fault(lab, UplinkLoss(100 * share, tuple(nodes)))


def delay(lab: Cluster, node: str, delay_ms: int) -> Lasting:
    """A node's link delays each frame. The end drops those on their way, unless a shorter delay has replaced it."""
    return fault(lab, Delay(delay_ms, node))


def reboot_switch(lab: Cluster, seconds: float) -> None:
    """The ports of all nodes and of the control plane lose their carrier, and return half a second apart."""
    ports = f"for port in {' '.join(lab.hosts)}; do ip link set $port"
    lab.execute(SWITCH, "sh", "-ec", f"{ports} down; done; sleep {seconds}; {ports} up; sleep 0.5; done", check=True)


def drop_datagrams(lab: Cluster, node: str, share: float = 1) -> Lasting:
    """A firewall drops a share of memberlist's UDP to and from a node. Everything else passes."""
    chosen = f"numgen random mod 1000 < {round(1000 * share)}" if share < 1 else ""
    drops = (f'{end} "{node}" udp dport {MEMBERLIST_PORT} {chosen} drop' for end in ("iifname", "oifname"))
    return firewall(lab, SWITCH, "forward", *drops, family="bridge")


def close_memberlist_port(lab: Cluster, node: str, protocols: str = "tcp, udp") -> Lasting:
    """A node's firewall drops what arrives for memberlist's port, and the replies from that port of other nodes."""
    drops = (f"meta l4proto {{ {protocols} }} th {end} {MEMBERLIST_PORT} drop" for end in ("dport", "sport"))
    return firewall(lab, node, "input", *drops)


def stop_forwarding(lab: Cluster, node: str, family: Literal["inet", "ip", "ip6"] = "inet") -> Lasting:
    """A node's firewall drops all that the node would forward. Its own traffic passes."""
    return firewall(lab, node, "forward", "drop", family=family)


def interrupt_link(lab: Cluster, node: str, seconds: float, *, keeps_carrier: bool = True) -> None:
    """A node's switch port passes nothing for a moment. One shell does it all, so that a busy lab hardly prolongs it."""
    cut, repair = ("nomaster", "master br0") if keeps_carrier else ("down", "up")
    lab.execute(SWITCH, "sh", "-ec", f"ip link set {node} {cut}; sleep {seconds}; ip link set {node} {repair}", check=True)


@contextmanager
def cut_one_way(lab: Cluster, node: str, direction: Literal["sending", "receiving"]) -> Iterator[None]:
    """A node's links fail in one direction."""
    with ExitStack() as cuts:
        for other in _machines_but(lab, [node]):
            cut = OneWay(node, other) if direction == "sending" else OneWay(other, node)
            cuts.enter_context(fault(lab, cut))
        yield


def flap_link(lab: Cluster, node: str, times: int, down_s: float, up_s: float) -> None:
    """A node's links lose their carrier several times."""
    for _ in _flaps(times, up_s):
        with fault(lab, LinkDown(node)), _second_link_unplugged(lab, node):
            time.sleep(down_s)


def flap_uplink(lab: Cluster, nodes: Collection[str], times: int, down_s: float, up_s: float) -> None:
    """The uplink of some nodes fails several times. They keep their carrier, and reach each other."""
    for _ in _flaps(times, up_s):
        with isolate(lab, nodes):
            time.sleep(down_s)


def _flaps(times: int, up_s: float) -> Iterator[int]:
    for flap in range(times):
        if flap:
            time.sleep(up_s)
        yield flap


@contextmanager
def refuse_session(lab: Cluster, router: str, address: str) -> Iterator[None]:
    """A router ends its BGP session with a node's address, and accepts no new one."""
    family, host = ("ip6", f"[{address}]") if ":" in address else ("ip", address)
    with firewall(lab, router, "input", f"{family} saddr {address} tcp dport {BGP_PORT} reject with tcp reset"):
        lab.execute(router, "ss", "--tcp", "--kill", f"dst {host} and sport = :{BGP_PORT}", check=True)
        yield


# Kubernetes.


@contextmanager
def stop_api(lab: Cluster) -> Iterator[None]:
    """The API server is killed. It serves again at the end. Unlike the fault ApiStop, its start holds up no other event."""
    with alone(lab, "an outage of the API server"):
        with ExitStack() as outage:
            for host in lab.control_planes:
                api_server = Service(lab.hosts[host], "kube-apiserver")
                api_server.stop()
                outage.callback(api_server.start)
            yield
        wait_for(partial(lab.user.list, "Node"), "the API server", retry=CommandError)


def break_streams(lab: Cluster) -> None:
    """Reset every connection to the API server, as a load balancer does that restarts."""
    for host in lab.control_planes:
        lab.execute(host, "ss", "--tcp", "--kill", "state", "established", f"sport = :{API_PORT}", check=True)


@contextmanager
def forbid(lab: Cluster, daemon: str) -> Iterator[None]:
    """The API server answers 403 to the controller or the speakers, as it does briefly after a restart."""
    nobody: dict[str, Any] = {"subjects": []}
    account = {"subjects": [{"kind": "ServiceAccount", "name": daemon, "namespace": SYSTEM}]}
    with (
        patched(lab, "RoleBinding", daemon, nobody, account, namespace=SYSTEM),
        patched(lab, "ClusterRoleBinding", f"{SYSTEM}:{daemon}", nobody, account),
    ):
        yield


def stall_watches(lab: Cluster, node: str) -> Lasting:
    """What the API server sends to a speaker is dropped. Its watches catch up with TCP's next retransmission."""
    pid = _speaker_pod(lab, node)["pids"]["speaker"]
    drops = []
    for line in lab.execute(node, "ss", "-Htnp", f"dport = {API_PORT}", check=True).stdout.splitlines():
        if f"pid={pid}," in line:
            _, _, port = line.split()[3].rpartition(":")
            drops.append(f"tcp sport {API_PORT} tcp dport {port} drop")
    return firewall(lab, node, "input", *drops)


def stall_kube_proxy(lab: Cluster, node: str) -> Lasting:
    """A node's kube-proxy does not run. Its rules stay."""
    _require_power(lab, node)
    pid = Service(lab.hosts[node], "kube-proxy").pid()
    if pid is None:
        raise NotPlayableError(f"no kube-proxy runs on {node}")
    return overlap.stopped(lab, node, pid)


@contextmanager
def restart_k3s(lab: Cluster, node: str) -> Iterator[None]:
    """A node's K3S_PARTS are killed, and start again at the end. Its containers and kube-proxy's rules stay."""
    _require_power(lab, node)
    host = lab.hosts[node]
    with alone(lab, f"a restart of k3s on {node}"), ExitStack() as restart:
        running = host.services()
        for name in K3S_PARTS:
            if name in running:
                part = Service(host, name)
                part.stop()
                restart.callback(part.start)
        yield


def kill_controller(lab: Cluster, seconds: float = 0) -> None:
    """Send SIGKILL to the controller, which restarts `seconds` late."""
    pod = next((pod for pod in lab.pods("controller-") if pod["pids"]), None)
    if pod is None:
        raise NotPlayableError("no controller runs")
    with _kept_from_starting(lab, pod["node"], "controller") if seconds else nullcontext():
        send(pod["pids"]["controller"], signal.SIGKILL)
        time.sleep(seconds)


# Edits.


def toggle_policy(lab: Cluster, service: str, *, namespace: str = "default") -> None:
    """Change a Service's externalTrafficPolicy."""
    with _editing:
        policy = lab.user.get("Service", service, namespace=namespace)["spec"]["externalTrafficPolicy"]
        other_policy = "Cluster" if policy == "Local" else "Local"
        lab.user.patch("Service", service, {"spec": {"externalTrafficPolicy": other_policy}}, namespace=namespace)


def toggle_direct(lab: Cluster, service: str, *, namespace: str = "default") -> None:
    """Give a Service the annotation for direct server return, or take it away."""
    with _editing:
        annotations = lab.user.get("Service", service, namespace=namespace)["metadata"].get("annotations", {})
        value = None if DIRECT_RETURN in annotations else "true"
        lab.user.patch("Service", service, {"metadata": {"annotations": {DIRECT_RETURN: value}}}, namespace=namespace)


def change_prefix(lab: Cluster, pool: str, addresses: Sequence[str]) -> None:
    """Give a pool other addresses."""
    lab.user.patch("IPAddressPool", pool, {"spec": {"addresses": addresses}}, namespace=SYSTEM)


@contextmanager
def deselect(lab: Cluster, node: str, advertisement: str = "default", kind: str = "L2Advertisement") -> Iterator[None]:
    """The nodeSelectors of an advertisement, which has none of its own, leave a node out."""

    def try_selectors() -> bool:
        with _editing:
            changes = (what for what in overlap.in_effect(lab) if isinstance(what, tuple))
            left_out = sorted(name for owner, name in changes if owner == (kind, advertisement))
            selectors = [{"matchExpressions": [{"key": HOSTNAME, "operator": "NotIn", "values": left_out}]}]
            lab.user.patch(kind, advertisement, {"spec": {"nodeSelectors": selectors if left_out else None}}, namespace=SYSTEM)
        return True

    def write_selectors() -> None:
        wait_for(try_selectors, "the webhook, which another event may have stopped", retry=CommandError)

    # The shared change only records the node, for try_selectors(). It ends first, so the last write selects the node again.
    with ExitStack() as deselected, overlap.shared(lab, ((kind, advertisement), node), nullcontext):
        write_selectors()
        deselected.callback(write_selectors)
        yield


def add_peer(lab: Cluster) -> None:
    """Create the BGPPeer `absent`, whose router refuses. The lab has no spare router that could accept."""
    peer = {"myASN": 64512, "peerASN": 64513, "peerAddress": str(lab.topology.client.ip)}
    lab.user.apply_documents([custom_resource("BGPPeer", "absent", "v1beta2", **peer)])


# Clients.


def idle(_lab: Cluster) -> Lasting:
    """Nothing happens."""
    return nullcontext()
