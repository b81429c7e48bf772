"""Puts a release of k3s onto the disks of the nodes, in place of the components of components.py.

METALLB_K3S names a directory with the program `k3s` and its `install.sh`. The program brings containerd, flannel and the
policy controller. Its add-ons are off, because the lab has no registry for their images. Paths are relative to a host's disk.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from lab.cluster import binaries, named_programs
from lab.cluster.components import PAUSE_IMAGE
from lab.cluster.host import BOOT_SCRIPT, Host
from lab.network.topology import API_PORT, POD_NETWORK, SERVICE_NETWORK, Topology
from lab.paths import PrerequisiteError

PROGRAMS_ENV: Final = "METALLB_K3S"
SERVICE: Final = "k3s"
BIN: Final = "/run/disk/bin"
"""On a node, the directory with k3s, its links and scripts, and the stand-ins for systemctl and modprobe."""
SERVER_CA: Final = "lib/rancher/k3s/server/tls/server-ca.crt"

_ADD_ONS: Final = ("coredns", "local-storage", "metrics-server", "servicelb", "traefik")
_KILLALL: Final = re.compile(r"\$\{KILLALL_K3S_SH\}[^\n]*<< *\\EOF\n(.*?\n)EOF\n", re.DOTALL)
_BOOT: Final = """# k3s has fixed paths in /etc, so the node gets its own. The rest of the real host's root is read-only.
mkdir -p etc-work
mount -n -t overlay -o lowerdir=/etc,upperdir=etc,workdir=etc-work etc /etc
mkdir -p /etc/rancher
mount -n --bind rancher /etc/rancher
mount -n -t tmpfs tmp /tmp
mount -n -o remount,bind,ro /
"""
_SYSTEMCTL: Final = """#!/bin/sh
# systemctl start|stop|restart k3s. As with KillMode=process, only the main process gets SIGTERM, and after 90 s SIGKILL.
if [ "$1" != start ]; then
    touch /run/stopped/k3s
    if [ -e /run/pids/k3s ]; then
        pid=$(cat /run/pids/k3s)
        kill -TERM "$pid"
        timeout 90 sh -c 'while [ -e /run/pids/k3s ]; do sleep 0.05; done' || kill -KILL "$pid"
    fi
fi
[ "$1" = stop ] || rm -f /run/stopped/k3s
"""
_MODPROBE: Final = "#!/bin/sh\n# Modules belong to the whole host.\nexit 1\n"
_CONTAINERD_TEMPLATE: Final = 'imports = ["/run/disk/containerd.toml"]\n{{ template "base" . }}\n'
_CONTAINERD: Final = """version = 3
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true
disable_apparmor = true
"""


def programs() -> Path:
    """Return the user's directory; raise PrerequisiteError if it lacks a file."""
    return named_programs.directory(PROGRAMS_ENV, ("k3s", "install.sh"))


def killall_script(installer: str) -> str:
    """Return the k3s-killall.sh that an install.sh would write. Running the installer would take systemd and a download."""
    match = _KILLALL.search(installer)
    if match is None:
        raise PrerequisiteError(f"the install.sh in ${PROGRAMS_ENV} writes no k3s-killall.sh; take the one of k3s's release")
    return match[1]


def configure(topology: Topology, hosts: Mapping[str, Host]) -> str:
    """Prepare the first node as the server and the others as agents; return the administrator's token."""
    admin_token = secrets.token_hex(24)
    join_token = secrets.token_hex(24)
    server = topology.nodes[0]
    gateway = topology.routers[0].ip
    for node in topology.nodes:
        host = hosts[node.name]
        settings = _node_settings(host) | {"token": join_token}
        if node is server:
            role = "server"
            settings |= _server_settings()
            host.write("tokens.csv", f"{admin_token},admin,admin,system:masters\n")
        else:
            role = "agent"
            settings["server"] = f"https://{server.ip}:{API_PORT}"
        _install(host)
        host.write("gateway", str(gateway))
        host.write("etc/resolv.conf", f"nameserver {gateway}\n")  # Otherwise k3s may name a public resolver.
        host.write("rancher/k3s/config.yaml", json.dumps(settings, indent=2))
        # One process has all components, so it may use every CPU.
        host.write(f"services/{SERVICE}", f"unset GOMAXPROCS\nexport HOME=/tmp PATH={BIN}:$PATH\nexec k3s {role}\n")
    return admin_token


def _node_settings(host: Host) -> dict[str, object]:
    return {
        "pause-image": PAUSE_IMAGE,
        "kube-proxy-arg": ["conntrack-max-per-core=0"],  # The limit belongs to the whole host.
        "kubelet-arg": [
            f"cgroup-root=/{host.cgroup}",
            # Unless process 1 is in the root cgroup, k3s would move itself to the real host's /k3s.
            "kubelet-cgroups=",
            "runtime-cgroups=",
            "fail-cgroupv1=false",
            # The disk belongs to the whole host, and a deleted image could not be pulled again.
            "eviction-hard=memory.available<100Mi",
            "image-gc-high-threshold=100",
        ],
    }


def _server_settings() -> dict[str, object]:
    """IPv4 only, as by default. With IPv6, k3s would set net.core.devconf_inherit_init_net, which is the whole host's."""
    return {
        "cluster-cidr": str(POD_NETWORK),
        "service-cidr": str(SERVICE_NETWORK),
        "disable": _ADD_ONS,
        "kube-apiserver-arg": ["token-auth-file=/run/disk/tokens.csv"],
    }


def _install(host: Host) -> None:
    """Do what install.sh does, and add what the node needs to share a host."""
    disk = host.disk
    release = programs()
    installer = (release / "install.sh").read_text(encoding="utf-8")
    scripts = {"k3s-killall.sh": killall_script(installer), "systemctl": _SYSTEMCTL, "modprobe": _MODPROBE}
    for name, script in scripts.items():
        host.write(f"bin/{name}", script)
        (disk / "bin" / name).chmod(0o755)
    binaries.link(release / "k3s", disk / "bin/k3s")
    (disk / "bin/ctr").symlink_to("k3s")
    host.write("etc/systemd/system/k3s.service", "# k3s-killall.sh stops the services that it finds here.\n")
    host.write("lib/rancher/k3s/agent/etc/containerd/config-v3.toml.tmpl", _CONTAINERD_TEMPLATE)
    host.write("containerd.toml", _CONTAINERD)
    host.write(BOOT_SCRIPT, _BOOT)
