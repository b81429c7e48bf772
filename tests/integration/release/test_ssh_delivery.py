"""`make deploy NODES=…` with the real containerd and sudo.

A script stands for ssh, and gives the node its own /etc and /run.
"""

import getpass
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from lab.waiting import wait_for
from tools.deploy import image, nodes, shell, ssh
from tools.release import oci
from tools.release.files import File
from tools.release.product import ROOT, product
from tools.release.wheels import host_architecture

pytestmark = pytest.mark.needs("root", "containerd", "sudo")
PASSWORD = "it's $ecret"
SUDO_DEFAULTS = "Defaults !syslog, !mail_badpass, !lecture, !pam_session"
SSH = """#!/bin/sh -e
[ -n "$INSIDE" ] || INSIDE=1 exec unshare --mount --uts "$0" "$@"
while [ "${1#-}" != "$1" ]; do shift; done
for file in passwd shadow sudoers hosts; do mount --bind "${0%/*}/$file" "/etc/$file"; done
mount --bind "${0%/*}/run" /run
hostname "${1#*@}"
exec setpriv --reuid="${1%@*}" sh -c "$2"
"""
CONTAINERD = """
version = 2
root = "{0}/root"
state = "{0}/state"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
grpc.address = "{0}/run/containerd/containerd.sock"
"""


@pytest.fixture(autouse=True)
def machine(monkeypatch):
    with tempfile.TemporaryDirectory() as name:  # pytest's path is too long for a socket.
        folder = Path(name)
        hashed = subprocess.check_output(["openssl", "passwd", "-6", PASSWORD], text=True).strip()
        files = {
            "ssh": SSH,
            "ip": "#!/bin/sh\n",
            "passwd": "root:x:0:0::/:/bin/sh\nadmin:x:4321:0::/:/bin/sh\n",
            "shadow": f"root:*:20000::::::\nadmin:{hashed}:20000::::::\n",
            "sudoers": f"{SUDO_DEFAULTS}\nadmin ALL=(ALL) ALL\n",
            "hosts": "127.0.0.1 localhost n1 n2\n",
            "config.toml": CONTAINERD.format(folder),
        }
        for file, text in files.items():
            (folder / file).write_text(text)
            (folder / file).chmod(0o755)
        folder.chmod(0o755)
        monkeypatch.setenv("PATH", name, prepend=":")
        monkeypatch.setattr(shell, "WORK", folder)
        with subprocess.Popen(["unshare", "--mount", "containerd", f"--config={folder}/config.toml"]) as containerd:
            try:
                wait_for((folder / "run/containerd/containerd.sock").exists, "containerd")
                yield
            finally:
                containerd.kill()


def node_document(name):
    info = {"architecture": host_architecture(), "containerRuntimeVersion": "containerd://1"}
    return {"metadata": {"name": name}, "status": {"nodeInfo": info}}


def node(name):
    return nodes.parse(node_document(name))


def deliver(destination, code, tag=""):
    content, _ = oci.archive(product(image.BUILD_NAME), host_architecture(), [{"program": File(code)}])
    archive = shell.WORK / "build.tar"
    archive.write_bytes(content)
    build = image.Image(tag or image.content_tag([archive]), {host_architecture(): archive})
    destination.deliver(build)
    return build.tag


def pinned_tags():
    query = """ctr -n k8s.io images list -q 'labels."io.cri-containerd.pinned"==pinned'"""
    names = subprocess.check_output(["ssh", "root@n1", query], text=True).split()
    return {name.rpartition(":")[2] for name in names}


def test_the_last_two_builds_stay_pinned():
    destination = ssh.prepare(["root@n1"], [node("n1")], [])
    users_own = deliver(destination, b"own", tag="mine")
    previous = deliver(destination, b"previous")
    broken = deliver(destination, b"broken")
    new = deliver(destination, b"new")
    assert pinned_tags() == {users_own, previous, broken, new}
    destination.keep_builds(new, previous)
    assert pinned_tags() == {users_own, previous, new}
    destination.keep_builds(new, new)
    assert pinned_tags() == {users_own, previous, new}
    destination.keep_builds(new, broken)  # As one that was imported without a pin.
    assert pinned_tags() == {users_own, broken, new}


def test_sudos_password_is_asked_until_it_is_right_and_never_shown(monkeypatch, capsys):
    typed = ["typo", PASSWORD]
    monkeypatch.setattr(getpass, "getpass", lambda _: typed.pop(0))
    monkeypatch.setattr(shell, "verbose", True)
    destination = ssh.prepare(["admin@n1", "admin@n2"], [node("n1"), node("n2")], [])
    tag = deliver(ssh.Ssh(destination.logins[1:]), b"code")  # The two nodes share one containerd.
    assert pinned_tags() == {tag}
    assert typed == []
    assert "ecret" not in capsys.readouterr().out + repr(destination)


def test_a_sudo_that_allows_only_the_import_gets_a_warning(capsys):
    ctr = f"{shutil.which('ctr')} --namespace k8s.io"
    rule = f"admin ALL=(ALL) NOPASSWD: {ctr} version, {ctr} images import -"
    (shell.WORK / "sudoers").write_text(f"{SUDO_DEFAULTS}\n{rule}\n")
    destination = ssh.prepare(["admin@n1"], [node("n1")], [])
    tag = deliver(destination, b"code")
    assert capsys.readouterr().out.count("garbage collection may delete the image: cannot pin") == 1
    destination.keep_builds(tag, "")
    assert capsys.readouterr().out.count("garbage collection may delete the image that a rollback needs") == 1


def test_without_a_terminal_the_missing_password_is_named():
    script = f"from tools.deploy import nodes, ssh; ssh.prepare(['admin@n1'], [nodes.parse({node_document('n1')!r})], [])"
    done = subprocess.run(
        [sys.executable, "-c", script], cwd=ROOT, input="", start_new_session=True, capture_output=True, text=True, check=False
    )
    assert "sudo on admin@n1 needs a password" in done.stderr
