"""A node's Pod network: the CNI configuration that containerd reads, and the daemons of flannel and kube-router.

The daemons are services of the host, as in k3s. Paths are relative to a host's disk.
"""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Any, Final

from lab.cluster import binaries, cni_build
from lab.network.netns import NODE_LINK, POD_BRIDGE
from lab.network.topology import POD_NETWORK, POD_NETWORK6, SERVICE_NETWORK, SERVICE_NETWORK6, Cni, Node

DEBIAN_PLUGINS: Final = "/usr/lib/cni"
PLUGINS: Final = "cni-plugins"
CONFIGURATION: Final = "cni/pods.conflist"
DAEMONS: Final = "cni-daemons"
"""The directory of the daemons' programs, and of their kubeconfig."""
VXLAN_MTU: Final = 1450

_FLANNEL_PLUGIN: Final = """#!/bin/sh
# Like flannel's own plugin, which the lab does not have, this starts no Pod before flannel has set the node up.
if [ "$CNI_COMMAND" = ADD ] && [ ! -e /run/flannel/subnet.env ]; then
    echo '{"cniVersion": "0.4.0", "code": 11, "msg": "flannel has not written /run/flannel/subnet.env"}'
    exit 1
fi
exec "${0%/*}/bridge"
"""
_FLANNEL_NETWORK: Final = {
    "Network": str(POD_NETWORK),
    "EnableIPv6": True,
    "IPv6Network": str(POD_NETWORK6),
    "Backend": {"Type": "vxlan"},
}
_FLANNEL: Final = (
    f"{DAEMONS}/flannel", "--kube-subnet-mgr", "--ip-masq", f"--iface={NODE_LINK}",
    f"--kubeconfig-file={DAEMONS}/kubeconfig", "--net-config-path=flannel.json",
)  # fmt: skip
_KUBE_ROUTER: Final = (
    f"{DAEMONS}/kube-router", f"--kubeconfig={DAEMONS}/kubeconfig", "--run-service-proxy=false",
    f"--service-cluster-ip-range={SERVICE_NETWORK}",
    "--disable-source-dest-check=false",  # This turns off its requests to AWS.
)  # fmt: skip
_POLICY_CONTROLLER: Final = (*_KUBE_ROUTER, "--run-firewall=true", "--run-router=false", "--health-port=20245")
"""kube-router for NetworkPolicies, as a separate IPv4-only process. With IPv6, its rules name a missing ipset and fail."""
_AFTER_KUBE_PROXY: Final = """for attempt in $(seq 60); do
    curl --silent --noproxy '*' http://127.0.0.1:10249/metrics | grep -v IPv6 |
        grep -q '^kubeproxy_sync_proxy_rules_last_timestamp_seconds.* [1-9]' && break
    sleep 0.5
done
"""
"""Waits for kube-proxy's first sync. The policy controller rewrites the whole filter table, which can delete a chain that
kube-proxy has just created. The node then has no Service rules for a minute or more."""
_ROUTER: Final = (
    *_KUBE_ROUTER, "--run-firewall=false", "--run-router=true", "--bgp-graceful-restart=true", "--enable-overlay=false",
    "--enable-ipv6=true", f"--service-cluster-ip-range={SERVICE_NETWORK6}",
)  # fmt: skip
"""All nodes are in one subnet, so they need no tunnel, and the kernel no IPIP."""
_PRIVATE_ETC: Final = """if ! mountpoint -q /etc/iproute2; then
    mkdir -p /run/etc/changes /run/etc/work /run/etc/iproute2
    mount -n -t overlay -o lowerdir=/etc,upperdir=/run/etc/changes,workdir=/run/etc/work etc /etc || exit
    mkdir -p /etc/iproute2
    touch /run/etc/iproute2/rt_tables
    mount -n --bind /run/etc/iproute2 /etc/iproute2 || exit
fi
"""
"""Gives the node its own /etc/iproute2/rt_tables, which kube-router edits. The real host's must stay, and may not exist."""


def configure_plugins(disk: Path, node: Node, cni: Cni) -> None:
    """Write the CNI configuration, and the directory of the plugins that it names."""
    (disk / PLUGINS).mkdir(exist_ok=True)
    for name in ("bridge", "host-local", "loopback", "portmap"):
        (disk / PLUGINS / name).unlink(missing_ok=True)
        (disk / PLUGINS / name).symlink_to(Path(DEBIAN_PLUGINS, name))
    (disk / CONFIGURATION).parent.mkdir(exist_ok=True)
    if cni.is_cilium:  # Its agent writes the configuration.
        return
    if cni is Cni.FLANNEL:
        (disk / PLUGINS / "flannel").write_text(_FLANNEL_PLUGIN, encoding="utf-8")
        (disk / PLUGINS / "flannel").chmod(0o755)
    portmap = {"type": "portmap", "capabilities": {"portMappings": True}}
    configuration = {"cniVersion": "0.4.0", "name": "pods", "plugins": [_bridge(node, cni), portmap]}
    (disk / CONFIGURATION).write_text(json.dumps(configuration), encoding="utf-8")


def _bridge(node: Node, cni: Cni) -> dict[str, Any]:
    """Return the configuration of the plugin that connects a Pod to its node's bridge."""
    ipam: dict[str, Any] = {
        "type": "host-local",
        "ranges": [[{"subnet": str(subnet)}] for subnet in (node.pod_network, node.pod_network6)],
    }
    plugin = {"type": "bridge", "hairpinMode": True, "ipam": ipam}
    match cni:
        case Cni.BRIDGE:
            ipam["dataDir"] = "/run/cni-ipam"
            ipam["routes"] = [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]
            return plugin | {"bridge": POD_BRIDGE, "isGateway": True}
        case Cni.FLANNEL:
            return plugin | {"type": "flannel", "bridge": POD_BRIDGE, "isDefaultGateway": True, "mtu": VXLAN_MTU}
        case Cni.KUBE_ROUTER:
            return plugin | {"bridge": "kube-bridge", "isDefaultGateway": True}
        case Cni.CILIUM | Cni.CILIUM_BESIDE_KUBE_PROXY:
            raise AssertionError("Cilium has no bridge")


def install_daemons(disk: Path, node: Node, cni: Cni) -> dict[str, str]:
    """Put the daemons of flannel or kube-router on the disk; return the script of each by the name of its service."""
    programs = cni_build.programs()
    binaries.link(programs / "kube-router", disk / DAEMONS / "kube-router")
    environment = f"export NODE_NAME={node.name} AWS_EC2_METADATA_DISABLED=true KUBE_ROUTER_CNI_CONF_FILE={CONFIGURATION}\n"
    scripts = {"network-policies": f"{environment}{_AFTER_KUBE_PROXY}exec {shlex.join(_POLICY_CONTROLLER)}\n"}
    if cni is Cni.KUBE_ROUTER:
        scripts["kube-router"] = f"{environment}{_PRIVATE_ETC}exec {shlex.join(_ROUTER)}\n"
    else:
        binaries.link(programs / "flannel", disk / DAEMONS / "flannel")
        (disk / "flannel.json").write_text(json.dumps(_FLANNEL_NETWORK), encoding="utf-8")
        scripts["flannel"] = f"{environment}exec {shlex.join(_FLANNEL)}\n"
    return scripts
