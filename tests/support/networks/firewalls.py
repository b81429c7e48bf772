"""Runs Debian's firewalld or ufw in a network namespace, with the commands of the manual.

The packages are unpacked into the cache and never installed. Each run has its own /usr, /etc, /run and /var, and its own
processes.
"""

from __future__ import annotations

import platform
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lab.cluster.binaries import CACHE
from lab.cluster.conda import made_once
from lab.network import netns
from lab.network.topology import DEFAULT_BIG_NETWORK, NETWORK6, POD_NETWORK, POD_NETWORK6
from lab.paths import REPO_ROOT
from lab.supervision.lifecycle import PrerequisiteError
from speaker.steering.forwarding.tunnel import state as tunnel

LAB_NODES = f"{DEFAULT_BIG_NETWORK} {NETWORK6}"
_UNPACK = """
download() {
    missing=$(apt-get --simulate --no-install-recommends install firewalld ufw | awk '/^Inst/ {print $2}')
    apt-get -qq -o APT::Sandbox::User=root download firewalld ufw $missing
}
download || { apt-get -qq update; download; }
for archive in *.deb; do dpkg-deb --extract $archive .; rm $archive; done
for folder in bin lib sbin; do if [ -d $folder ]; then cp -a $folder usr/; rm -r $folder; fi; done
/usr/bin/python3 -m compileall -q usr/lib/python3
"""
_PRIVATE_FILES = """
mount -t tmpfs none $SCRATCH
for folder in usr etc; do
    mkdir $SCRATCH/$folder $SCRATCH/work-$folder
    layers=lowerdir=$PACKAGES/$folder:/$folder,upperdir=$SCRATCH/$folder,workdir=$SCRATCH/work-$folder
    mount -t overlay none -o $layers /$folder
done
for folder in /run /var/log /var/lib; do mount -t tmpfs none $folder; done
"""
# SSH, the API server, the kubelet and VXLAN are what the cluster itself needs.
_SCRIPTS = {
    "firewalld": """
        export DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/bus
        echo '<busconfig><listen>unix:path=/run/bus</listen><policy context="default">
          <allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>' > /run/bus.conf
        dbus-daemon --config-file=/run/bus.conf --fork
        firewalld --nofork &
        timeout 120 sh -c 'until nft list chain inet firewalld filter_IN_public >/dev/null 2>&1; do sleep 0.2; done'
        firewall-cmd --permanent --add-port=6443/tcp --add-port=10250/tcp --add-port=8472/udp
        {manual}""",
    "ufw": """
        cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw/
        ufw allow 22,6443,10250/tcp; ufw allow 8472/udp
        {manual}
        ufw --force enable""",
}


@contextmanager
def running(
    name: str, namespace: str, *, opens_tunnel: bool = True, node_cidrs: str = LAB_NODES, afterwards: str = ""
) -> Iterator[None]:
    """Start a firewall with its defaults. Afterwards its processes end, but its rules stay.

    Without `opens_tunnel`, the manual's commands for the tunnel's port are left out. `afterwards` has further commands.
    """
    page = (REPO_ROOT / "docs/networks/firewalls.md").read_text(encoding="utf-8")
    (manual,) = re.findall(rf"## {name}\n\n```sh\n(.*?)```", page, re.DOTALL)
    if not opens_tunnel:
        manual = "\n".join(line for line in manual.splitlines() if str(tunnel.PORT) not in line)
    script = f"{{ {_PRIVATE_FILES}{_SCRIPTS[name].format(manual=manual)}\n{afterwards}\n}} >&2; echo ready; cat"
    command = netns.enter(namespace, ["unshare", "--mount-proc", "--pid", "--kill-child", "sh", "-ec", script])
    with tempfile.TemporaryDirectory() as scratch:
        variables = {"PACKAGES": str(unpacked()), "SCRATCH": scratch, "PODS": f"{POD_NETWORK} {POD_NETWORK6}"}
        variables["NODE_CIDRS"] = node_cidrs
        variables["PATH"] = "/usr/sbin:/usr/bin"
        with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
            assert shell.stdout.readline() == b"ready\n", f"{name} did not start"
            yield


def unpacked() -> Path:
    """Return the directory with the files of both packages; raise PrerequisiteError if they cannot be had."""

    def unpack(folder: Path) -> None:
        if subprocess.call(["sh", "-ec", _UNPACK], cwd=folder):
            raise PrerequisiteError("cannot download firewalld and ufw with apt-get")

    return made_once(CACHE / "firewalls" / platform.freedesktop_os_release().get("VERSION_CODENAME", "unknown"), unpack)
