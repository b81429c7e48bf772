"""Checks up front that kubelets and containerd can run here, to report a reason instead of a timeout."""

from __future__ import annotations

import subprocess
import tempfile
from typing import Final

from lab.cluster.components import CNI_PLUGINS
from lab.network.topology import Cni, lab_id
from lab.paths import Paths
from lab.runtime import cgroups
from lab.runtime.processes import BASE_PATH
from lab.supervision import lifecycle
from lab.supervision.lifecycle import PrerequisiteError

_PACKAGES: Final = {
    "containerd": "containerd",
    "runc": "runc",
    "iptables": "iptables",
    "conntrack": "conntrack",
    f"{CNI_PLUGINS}/bridge": "containernetworking-plugins",
}
_PROBES: Final = {
    "a state directory that supports overlayfs": (
        "mkdir l u w m; mount -n -t overlay -o lowerdir=l,upperdir=u,workdir=w probe m"
    ),
    "the kernel module br_netfilter": "[ -d /proc/sys/net/bridge ] || modprobe br_netfilter",
    "NAT with iptables": "iptables -t nat -A POSTROUTING -m statistic --mode random --probability 0.5 -j MASQUERADE",
    "access to /dev/kmsg": ": < /dev/kmsg",
}
_IPSET_PROBE: Final = {"ipset, for kube-router; apt-get install ipset": "ipset create probe hash:ip"}
_VXLAN_PROBE: Final = {"the kernel module vxlan": "ip link add probe type vxlan id 1 dstport 8472"}
_CILIUM_PROBES: Final = _VXLAN_PROBE | {
    "the BPF file system, for Cilium": "mkdir bpf; mount -n -t bpf bpf bpf",
    "cgroup v2, alone or beside v1, for Cilium": f"ls {cgroups.unified()}/cgroup.controllers",
}
_CNI_PROBES: Final = {
    Cni.BRIDGE: {},
    Cni.FLANNEL: _IPSET_PROBE | _VXLAN_PROBE,
    Cni.KUBE_ROUTER: _IPSET_PROBE,
    Cni.CILIUM: _CILIUM_PROBES,
    Cni.CILIUM_BESIDE_KUBE_PROXY: _CILIUM_PROBES,
}


def check(paths: Paths, cni: Cni = Cni.BRIDGE) -> None:
    """Raise PrerequisiteError if a cluster cannot run in this state directory."""
    identity = lab_id(paths.root)
    lifecycle.check_host(identity)
    lifecycle.check_programs(_PACKAGES)
    try:
        cgroups.create(f"{identity}-probe")
    except OSError as error:
        raise PrerequisiteError(f"Kubernetes needs to create cgroups: {error}") from None
    finally:
        cgroups.remove(f"{identity}-probe")
    paths.root.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=paths.root) as scratch:
        probes = _PROBES | _CNI_PROBES[cni]
        for need, script in probes.items():
            command = ["unshare", "--mount", "--net", "sh", "-ec", script]
            done = subprocess.run(command, cwd=scratch, env={"PATH": BASE_PATH}, capture_output=True, text=True, check=False)
            if done.returncode:
                raise PrerequisiteError(f"Kubernetes needs {need}: {done.stderr.strip()}")
