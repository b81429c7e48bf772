"""Set-up installs Debian packages without starting or enabling their services.

The real apt, dpkg and service helpers install a small package into an overlay of this machine's root. The overlay looks like a
booted host: it has no policy-rc.d, and its systemctl records what it is asked to start or stop.
"""

import fcntl
import hashlib
import os
import select
import shutil
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from lab.waiting import wait_for
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.needs("root")

ROOT = Path(__file__).parents[2]
CONTROL = "Package: example\nVersion: 1\nArchitecture: all\nMaintainer: nobody <nobody@example.org>\nDescription: a daemon\n"
PACKAGE = {
    "DEBIAN/control": CONTROL,
    # What debhelper generates, a reload of another service as nginx's modules ask for, and a place to pause.
    "DEBIAN/postinst": """#!/bin/sh -e
        if [ -p /pause ]; then echo > /pause; read -r _ < /resume; fi
        if deb-systemd-helper --quiet was-enabled example.service; then deb-systemd-helper enable example.service
        else deb-systemd-helper update-state example.service; fi
        update-rc.d example defaults
        invoke-rc.d example start
        deb-systemd-invoke start example.service
        deb-systemd-invoke try-restart users-own.service
        """,
    "usr/bin/example": "#!/bin/sh\n",
    "etc/init.d/example": "#!/bin/sh\n### BEGIN INIT INFO\n# Provides: example\n# Default-Start: 2 3 4 5\n### END INIT INFO\n",
    "usr/lib/systemd/system/example.service": "[Service]\nExecStart=/usr/bin/example\n[Install]\nWantedBy=multi-user.target\n",
}
HOST = {
    "usr/bin/systemctl": """#!/bin/sh
        case $* in
            *start*|*stop*) echo "$*" >> /started ;;
            *is-active*) exit 3 ;;
            *is-enabled*) ls /etc/systemd/system/*.wants/example.service >/dev/null 2>&1 && echo enabled ;;
            *preset*) ln -s /usr/lib/systemd/system/example.service /etc/systemd/system/multi-user.target.wants/ ;;
        esac
        """,
    "etc/apt/only-example.list": "deb [trusted=yes] file:/repository ./\n",
    "etc/apt/only-example.conf": 'Dir::Etc { sourcelist "only-example.list"; sourceparts "/dev/null"; parts "/dev/null"; };\n',
    "clone/tools/requirements/debian.txt": "example example a daemon\n",
    "clone/tools/python.sh": (ROOT / "tools/python.sh").read_text(),
    "clone/tools/requirements/lock.txt": "",
    # It ends set-up after the packages.
    "clone/python": "#!/bin/sh\ncase $* in *venv*) exit 9 ;; *executable*) echo $0 ;; esac\n",
    "started": "",
}
SET_UP = "PYTHON3=/clone/python exec sh /clone/tools/set-up.sh"


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)


@dataclass
class Host:
    """The overlay, which is mounted only in the mount namespace of one process."""

    pid: int
    mount_point: Path

    @property
    def root(self) -> Path:
        return Path(f"/proc/{self.pid}/root{self.mount_point}")

    def start(self, script: str) -> subprocess.Popen[bytes]:
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "APT_CONFIG": "/etc/apt/only-example.conf"}
        # A test run in the background has SIGINT ignored, and a shell cannot trap what it inherits that way.
        command = [
            "env",
            "--default-signal",
            "nsenter",
            f"--target={self.pid}",
            "--mount",
            "chroot",
            str(self.mount_point),
            "sh",
            "-ec",
            script,
        ]
        return subprocess.Popen(command, env=environment, start_new_session=True)

    def run(self, script: str) -> int:
        return self.start(script).wait(PATIENCE_S)

    def configured(self) -> bool:
        return self.run("dpkg-query --status example | grep -q 'ok installed'") == 0

    def enabled(self) -> list[str]:
        patterns = ("etc/systemd/system/*.wants/example.*", "etc/rc?.d/S??example")
        return [path.name for pattern in patterns for path in self.root.glob(pattern) if path.is_symlink()]

    def started(self) -> str:
        return (self.root / "started").read_text()


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    script = """
        mount -t tmpfs none "$0"; cd "$0"; mkdir upper work root
        mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work none root
        mount --rbind /dev root/dev; mount --rbind /proc root/proc
        rm -f root/usr/sbin/policy-rc.d
        mkdir -p root/run/systemd/system root/etc/systemd/system/multi-user.target.wants root/repository root/clone/tools
        echo ready; cat"""
    command = ["unshare", "--mount", "sh", "-ec", script, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        host = Host(holder.pid, tmp_path / "root")
        write(host.root, HOST)
        write(host.root / "package", PACKAGE)
        shutil.copy(ROOT / "tools/set-up.sh", host.root / "clone/tools")
        assert host.run("chmod 755 /package/DEBIAN; dpkg-deb --build /package /repository/example.deb") == 0
        content = (host.root / "repository/example.deb").read_bytes()
        index = f"{CONTROL}Filename: ./example.deb\nSize: {len(content)}\nSHA256: {hashlib.sha256(content).hexdigest()}\n"
        write(host.root, {"repository/Packages": index})
        yield host


def test_plain_apt_starts_and_enables_the_service(host: Host) -> None:
    """Otherwise the other tests would show nothing."""
    assert host.run("apt-get update; apt-get install --yes example") == 0
    assert {"example.service", "S01example"} == set(host.enabled())
    assert "start example.service" in host.started()
    assert "users-own.service" in host.started()


def test_set_up_starts_and_enables_nothing_and_neither_does_an_upgrade(host: Host) -> None:
    host.run(SET_UP)
    assert host.configured()
    assert (host.enabled(), host.started()) == ([], "")

    assert host.run("dpkg --install /repository/example.deb") == 0
    assert host.enabled() == []
    assert "example" not in host.started()


def test_ctrl_c_leaves_no_package_for_the_next_apt_to_start(host: Host) -> None:
    os.mkfifo(host.root / "pause")
    os.mkfifo(host.root / "resume")
    with (host.root / "pause").open("r+b", 0) as pause, (host.root / "resume").open("r+b", 0) as resume:
        set_up = host.start(SET_UP)
        assert select.select([pause], [], [], PATIENCE_S)[0]
        os.killpg(set_up.pid, signal.SIGINT)
        resume.write(b"\n")
        assert set_up.wait(PATIENCE_S) == 130
    assert host.configured()
    assert (host.enabled(), host.started()) == ([], "")


def test_set_up_finishes_a_package_that_a_crash_left_unpacked(host: Host) -> None:
    assert host.run("dpkg --unpack /repository/example.deb") == 0
    host.run(SET_UP)
    assert host.configured()
    assert (host.enabled(), host.started()) == ([], "")


@pytest.mark.parametrize("lock", ["var/lib/apt/lists/lock", "var/lib/dpkg/lock-frontend", "var/cache/apt/archives/lock"])
def test_set_up_waits_for_a_program_that_has_one_of_apts_locks(host: Host, lock: str) -> None:
    output = host.root / "output"
    output.touch()
    with (host.root / lock).open("w") as held:
        fcntl.lockf(held, fcntl.LOCK_EX)
        set_up = host.start(f"{SET_UP} >/output")
        wait_for(lambda: "waiting" in output.read_text() or set_up.poll() is not None, "set-up to meet the lock")
        assert set_up.poll() is None
        assert not host.configured()
    set_up.wait(PATIENCE_S)
    assert host.configured()
    assert (host.enabled(), host.started()) == ([], "")
