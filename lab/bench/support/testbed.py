"""The benchmarks' testbed: lab.harness.testbed, with a second NIC for Services, and clean starts for repeated runs.

A *target* is a Service that the client sends requests to, and the *victim* is the node on which a benchmark causes its fault.
A fault can leave a back-off behind, in a speaker's failure detection or in the kubelet. wait_calm() removes both, so that one
run does not slow down the next.
"""

from __future__ import annotations

import math
import re
import shutil
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import Cluster
from lab.harness import events, testbed
from lab.harness.client import Traffic, clean_for_s
from lab.harness.connections import Connections
from lab.harness.testbed import NETWORKS, TIMEOUT_S, address_pool
from lab.network.topology import CLIENT, SECOND_PORT, SWITCH
from lab.waiting import wait_for

CLEAN_S: Final = 3.0
"""A run may end when no new connection has failed for this long."""
UDP_FLOWS: Final = 20
UDP_SOURCES: Final = tuple(f"{NETWORKS['default']}.{200 + flow}" for flow in range(UDP_FLOWS))
"""A client IP for each UDP flow, because direct server return sends all UDP flows from one IP to the same node."""
_PROFILE_CHANGED: Final = re.compile(r'"gossip_profile_changed".*"profile":"(\w+)","configured":"(\w+)"')


def has_recovered(traffic: Traffic, name: str, since: float, timeout_s: float = TIMEOUT_S) -> bool:
    """Return whether a target's new connections have stopped failing."""
    return clean_for_s({name: traffic[name]}, since, timeout_s) >= CLEAN_S / 2


def shows_backoff(log: str) -> bool:
    """Return whether a speaker's log shows that it now uses another memberlist profile than the configured one."""
    changes = _PROFILE_CHANGED.findall(log)
    if not changes:
        return False
    profile, configured = changes[-1]
    return bool(profile != configured)


class Testbed(testbed.Testbed):
    """A testbed that also offers the pool `nic`, whose IPs are announced on a second network, through eth1."""

    def __init__(self, cluster: Cluster, targets: Collection[str]) -> None:
        super().__init__(cluster, targets)
        self.power_cut_at = math.inf
        for source in UDP_SOURCES:
            self.cluster.ip(CLIENT, f"address add {source}/24 dev eth0")
        if "nic" in self._pools:
            self._add_service_network()

    def _has_restarted_speaker(self, node: str) -> bool:
        pods = [pod for pod in self.pods_of("speaker") if pod["spec"]["nodeName"] == node]
        return any(container["restartCount"] for pod in pods for container in pod["status"]["containerStatuses"])

    def backing_off(self) -> bool:
        """Return whether a speaker's log says that it detects failures more slowly than configured, as after a false alarm."""
        for pod in self.pods_of("speaker"):
            folder = self.cluster.hosts[pod["spec"]["nodeName"]].disk / "log" / "pods"
            logs = folder.glob(f"*_{pod['metadata']['uid']}/speaker/*.log")
            latest_log = max(logs, key=lambda path: int(path.stem))  # The kubelet names each after the restart count.
            if shows_backoff(latest_log.read_text()):
                return True
        return False

    def wait_calm(self, *, unrestarted: bool = False) -> None:
        """Wait until the speakers detect failures as fast as configured, whatever an earlier run has done to them.

        Pass `unrestarted` if the run kills the victim's speaker: the kubelet must then restart it without delay.
        """
        self.wait_ready()
        self.choose_victim()
        # The kubelet delays every restart of a container but the first. New Pods have neither back-off.
        has_backoff = self.backing_off() or (unrestarted and self._has_restarted_speaker(self.victim))
        if has_backoff:
            events.replace_all_speakers(self.cluster)
            wait_for(lambda: not self.backing_off(), "the speakers to use their configured profile", retry=CommandError)

    def save_logs(self) -> None:
        """Copy the Pods' logs to the cluster's log directory, where they outlast the Pods and the cluster."""
        for node in self.cluster.nodes:
            pod_logs = self.cluster.hosts[node].disk / "log" / "pods"
            with suppress(OSError):  # The kubelet may remove a log meanwhile.
                shutil.copytree(pod_logs, self.cluster.paths.logs / node, dirs_exist_ok=True)

    def udp_flows(self, targets: Collection[str]) -> Connections:
        """Return steady flows to these UDP targets. A flow that reaches another Pod, or gets no reply, is not reopened."""
        return Connections(
            self.cluster.topology,
            self.asked(targets),
            count=UDP_FLOWS,
            sources=UDP_SOURCES,
            every_s=0.2,
            give_up_s=math.inf,
            reopen=False,
        )

    @contextmanager
    def power_cut(self) -> Iterator[float]:
        """Keep the victim without power; yield the time from which it sends nothing."""
        with events.reboot(self.cluster, self.victim) as self.power_cut_at:
            yield self.power_cut_at
        if "nic" in self._pools:
            self._connect_service_nic(self.victim)

    def _connect_service_nic(self, name: str) -> None:
        """Give a machine eth1, with a port on a second switch. A power cut removes it."""
        machine = self.cluster.topology.machine(name)
        netns = self.cluster.topology.netns(name)
        switch_port = f"{SECOND_PORT}{name}"
        last_octet = machine.ip.packed[-1]
        self.cluster.run(SWITCH, "ip", "link", "delete", switch_port, check=False)
        self.cluster.ip(
            SWITCH, f"link add {switch_port} master br1 up type veth peer name eth1 address {machine.mac} netns {netns}"
        )
        self.cluster.ip(name, f"address add {NETWORKS['nic']}.{last_octet}/24 dev eth1")
        self.cluster.ip(name, "link set eth1 up")

    def _add_service_network(self) -> None:
        """Connect the client and all nodes to a second switch, and announce the pool `nic` only there."""
        self.cluster.ip(SWITCH, "link add br1 up type bridge")
        for name in (CLIENT, *self.cluster.nodes):
            self._connect_service_nic(name)
        self.cluster.apply(
            address_pool("nic"), custom_resource("L2Advertisement", "nic", ipAddressPools=["nic"], interfaces=["eth1"])
        )
