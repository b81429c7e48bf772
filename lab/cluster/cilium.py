"""Cilium as the Pod network, from the ready programs and the chart in the directory that METALLB_CILIUM names.

The agent and the operator are services of the hosts, with the settings that the chart renders. The chart's DaemonSet is a
placeholder with the real name, image name and probes, by which lbctl recognizes Cilium. The agent starts only once that Pod
runs, as a real one would. Paths are relative to a host's disk.
"""

from __future__ import annotations

import shlex
import subprocess
from functools import cache
from pathlib import Path
from typing import Any, Final

from config import yaml_text
from lab.cluster import binaries, named_programs
from lab.cluster.cni import DAEMONS, PLUGINS
from lab.cluster.host import BOOT_SCRIPT, Host
from lab.network.topology import Cni
from lab.paths import PrerequisiteError
from lab.runtime import cgroups

PROGRAMS_ENV: Final = "METALLB_CILIUM"
AGENT: Final = "cilium-agent"
OPERATOR: Final = "cilium-operator-generic"
IMAGE_PROGRAMS: Final = ("sh", "sleep")
"""What the placeholders need in their image."""

_FILES: Final = (AGENT, OPERATOR, "cilium-cni", "cilium-health-responder", "clang", "bpf", "chart")
_POOL: Final = "198.19.0.0/16"
"""As by default, Cilium ignores the Nodes' podCIDRs. This part of the lab's Pod network has none of them."""
_VALUES: Final = (
    "l7Proxy=false",
    "envoy.enabled=false",
    "hubble.enabled=false",
    f"ipam.operator.clusterPoolIPv4PodCIDRList={{{_POOL}}}",
)
_SETTINGS: Final = "cilium-config"
_LAB_PATHS: Final = {"procfs": "/run/cilium-proc", "write-cni-conf-when-ready": "/run/disk/cni/05-cilium.conflist"}
_FLAGS: Final = f"--config-dir=/run/disk/{_SETTINGS} --k8s-kubeconfig-path=/run/disk/{DAEMONS}/kubeconfig --enable-gops=false"
_BOOT: Final = """# With a bpffs of its own, the node's programs end with it.
mount -n -t bpf bpf /sys/fs/bpf
mkdir -p /run/cilium-proc/sys/net /run/cilium-proc/sys/kernel /run/cilium/cgroupv2 /run/netns
ln -s /run/netns /run/cilium/netns
# The agent would change these sysctls for the whole host. It gets copies.
cp /proc/sys/kernel/timer_migration /proc/sys/kernel/unprivileged_bpf_disabled /run/cilium-proc/sys/kernel
mount -n --bind /proc/sys/net /run/cilium-proc/sys/net
# Without this mount, the agent would take the host's root cgroup, and balance the sockets of all its processes.
mount -n --bind {cgroup} /run/cilium/cgroupv2
mkdir /run/cilium/cgroupv2/services
echo 0 > /run/cilium/cgroupv2/services/cgroup.procs
"""


def programs() -> Path:
    """Return the user's directory; raise PrerequisiteError if it lacks a file."""
    return named_programs.directory(PROGRAMS_ENV, _FILES)


def install_agent(host: Host, cni: Cni) -> str:
    """Put the agent's files and its CNI plugin on a node's disk; return the script of its service."""
    release = programs()
    _write_settings(host.disk, cni)
    node_cgroup = cgroups.unified() / host.cgroup
    host.write(BOOT_SCRIPT, _BOOT.format(cgroup=node_cgroup))
    (host.disk / PLUGINS / "cilium-cni").symlink_to(release / "cilium-cni")
    (host.disk / "lib/cilium").mkdir(parents=True)
    (host.disk / "lib/cilium/bpf").symlink_to(release / "bpf")
    wait = "until [ -e /run/cilium/pod-runs ]; do sleep 0.2; done\n"
    return f"{wait}{_environment(host)}exec unshare --cgroup {AGENT} {_FLAGS}\n"


def install_operator(host: Host, cni: Cni) -> str:
    """Put the operator's settings on the disk of a control plane; return the script of its service."""
    _write_settings(host.disk, cni)
    return f"{_environment(host)}exec {OPERATOR} {_FLAGS}\n"


def image() -> str:
    """Return the name of the agent's image."""
    return str(_rendered(Cni.CILIUM)["DaemonSet"]["spec"]["template"]["spec"]["containers"][0]["image"])


def objects(cni: Cni) -> list[dict[str, Any]]:
    """Return the objects by which an install is recognized, and for whose Pods the agents wait."""
    rendered = _rendered(cni)
    real_pod = rendered["DaemonSet"]["spec"]["template"]["spec"]
    pod = {field: real_pod[field] for field in ("hostNetwork", "tolerations", "priorityClassName")}
    pod["terminationGracePeriodSeconds"] = 1

    kept = ("name", "image", "ports", "startupProbe", "livenessProbe", "readinessProbe")
    agent = {field: real_pod["containers"][0][field] for field in kept}
    agent["command"] = ["sh", "-c", ": > /cilium/pod-runs; exec sleep infinity"]
    agent["volumeMounts"] = [{"name": "run", "mountPath": "/cilium"}]
    volume = {"name": "run", "hostPath": {"path": "/run/cilium"}}
    agents = _daemon_set("cilium", pod | {"containers": [agent], "volumes": [volume]})
    agents["metadata"] = rendered["DaemonSet"]["metadata"]

    documents = [rendered["Namespace"], rendered["ConfigMap"], agents]
    if cni is Cni.CILIUM_BESIDE_KUBE_PROXY:  # The lab's kube-proxy is no Pod, so lbctl would miss it.
        idle = {"name": "kube-proxy", "image": image(), "command": ["sleep", "infinity"]}
        documents.append(_daemon_set("kube-proxy", pod | {"containers": [idle]}))
    return documents


def _daemon_set(name: str, pod: dict[str, Any]) -> dict[str, Any]:
    labels = {"k8s-app": name}
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": name, "namespace": "kube-system", "labels": labels},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    }


def _environment(host: Host) -> str:
    folder = shlex.quote(str(programs()))
    return f"export PATH={folder}:$PATH K8S_NODE_NAME={host.name} CILIUM_K8S_NAMESPACE=kube-system GOGC=100\n"


def _write_settings(disk: Path, cni: Cni) -> None:
    """Write the ConfigMap as a volume would show it."""
    (disk / _SETTINGS).mkdir(exist_ok=True)
    settings = _rendered(cni)["ConfigMap"]["data"] | _LAB_PATHS
    for name, value in settings.items():
        (disk / _SETTINGS / name).write_text(value or "", encoding="utf-8")


@cache
def _rendered(cni: Cni) -> dict[str, Any]:
    """Return the chart's objects by kind. Of the kinds that matter here, it has one each."""
    replaces_kube_proxy = "true" if cni is Cni.CILIUM else "false"
    values = ",".join((*_VALUES, f"kubeProxyReplacement={replaces_kube_proxy}"))
    helm = binaries.install(programs=("helm",)) / "helm"
    flags = ("--namespace=kube-system", f"--kube-version={binaries.KUBERNETES}", f"--set={values}")
    done = subprocess.run(
        [helm, "template", "cilium", programs() / "chart", *flags], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise PrerequisiteError(f"Helm cannot render the chart in ${PROGRAMS_ENV}: {done.stderr.strip()}")
    return {document["kind"]: document for document in yaml_text.load_all(done.stdout) if document}
