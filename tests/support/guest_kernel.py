"""Pytest plugin for tests that need kernel features such as bonds, VLANs, VRFs or IPVS: `@pytest.mark.kernel("bond", "vlan")`.

Where the host kernel has the features, the test runs as usual. All other marked tests of a session run together in one
QEMU guest with the distribution's stock kernel, and each is reported under its own name. The guest has one CPU and no network
device but loopback. Without KVM it is emulated, and very slow.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from lab.cluster import binaries
from lab.supervision.lifecycle import PrerequisiteError
from tests.support import guest_image
from tests.support.programs import skip_if_missing

FEATURE_CHECKS: Final = {
    "bond": "ip link add name x type bond",
    "vrf": "ip link add name x type vrf table 10",
    "vlan": "ip link add name y type bridge && ip link add name x link y type vlan id 1",
    "macvlan": "ip link add name y type bridge && ip link add name x link y type macvlan",
    "ipvlan": "ip link add name y type bridge && ip link add name x link y type ipvlan",
    "ipvs": "ip link add name x type dummy && { test -e /proc/net/ip_vs || modprobe ip_vs; }",
}
RESULTS_VARIABLE: Final = "METALLB_GUEST_RESULTS"
"""Set inside the guest: the file to which it appends one line of JSON for each test phase."""
TIMEOUT_S: Final = 1500
"""For all tests of a guest together."""
CHEAPER_EMULATION: Final = "mitigations=off cryptomgr.notests norandmaps init_on_alloc=0 transparent_hugepage=never apparmor=0"
"""Kernel parameters that spare the guest work on which no test depends."""
ACCELERATORS: Final = {"-accel kvm -cpu host": 60, "-accel tcg -cpu Nehalem,+rdrand -icount shift=0": 600}
"""They are tried in this order, each with the seconds that it may take to boot. Nested KVM can hang.

While an emulated guest computes, its clock counts instructions, so a busy host fires no timeout.
"""


@functools.cache
def kernel_has(feature: str) -> bool:
    """Try a feature in a throwaway network namespace."""
    command = ["unshare", "--net", "sh", "-c", FEATURE_CHECKS[feature]]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def run_guest(command: list[str], shared: Path, cwd: Path) -> None:
    """Run a command in a new guest, where `shared` is /run/shared. Only that survives; the output goes to `shared`/output.

    Raises:
        PrerequisiteError: the guest did not get as far as the command.
    """
    image = guest_image.unpacked()
    guest_image.write_initramfs(image, Path(__file__).with_suffix(".sh"), shared / "initramfs")
    passed_on = ("PATH", "HOME", "METALLB_", "XDG_CACHE_HOME", binaries.ASSETS_ENV)
    environment = [f"{name}={value}" for name, value in os.environ.items() if name.startswith(passed_on)]
    (shared / "command").write_text(f"cd {shlex.quote(str(cwd))} && exec {shlex.join(['env', *environment, *command])}\n")

    qemu = ["setpriv", "--pdeathsig=KILL", guest_image.QEMU, "-nodefaults", "-no-reboot", "-display", "none", "-m", "2G"]
    qemu += ["-kernel", image / "vmlinuz", "-initrd", shared / "initramfs", "-serial", "stdio"]
    qemu += ["-append", f"console=ttyS0 quiet panic=-1 no_timer_check {CHEAPER_EMULATION}"]
    for tag, path, read_only in (("root", "/", "on"), ("modules", image / "lib/modules", "on"), ("shared", shared, "off")):
        qemu += ["-virtfs", f"local,mount_tag={tag},path={path},readonly={read_only},security_model=none,multidevs=remap"]
    for accelerator, boot_timeout_s in ACCELERATORS.items():
        if _boots([*qemu, *accelerator.split()], shared, boot_timeout_s):
            return
    console = " ".join((shared / "console").read_text(errors="replace").split())
    raise PrerequisiteError(f"the guest kernel did not boot: {console[:500] or 'QEMU printed nothing'}")


def _boots(qemu: list[str | Path], shared: Path, boot_timeout_s: float) -> bool:
    """Run QEMU to its end, and return whether the command started."""
    with (
        (shared / "console").open("w") as console,
        subprocess.Popen(qemu, stdin=subprocess.DEVNULL, stdout=console, stderr=console, start_new_session=True) as guest,
    ):
        try:
            for timeout_s in (boot_timeout_s, TIMEOUT_S):
                with contextlib.suppress(subprocess.TimeoutExpired):
                    guest.wait(timeout_s)
                if not (shared / "output").exists():
                    return False
        finally:
            guest.kill()
    return True


class GuestTest(pytest.Item):
    """Stands in for a test that runs in the guest. The first one to run boots the guest for all of them."""

    fixturenames = ()

    def runtest(self) -> None:
        with skip_if_missing():
            shared = self._run_all_once()
        results = map(json.loads, (shared / "results").read_text().splitlines())
        phases = {one["phase"]: one for one in results if one["test"] == self.nodeid}
        for one in phases.values():
            if one["outcome"] == "skipped":
                pytest.skip(one["text"])
            if one["outcome"] == "failed":
                pytest.fail(f"in the guest kernel:\n{one['text']}", pytrace=False)
        if "teardown" not in phases:
            logs = "\n".join((shared / name).read_text(errors="replace")[-4000:] for name in ("output", "console"))
            pytest.fail(f"the guest stopped before this test finished:\n{logs}", pytrace=False)

    def reportinfo(self) -> tuple[Path, int, str]:
        return self.path, 0, self.name

    def _run_all_once(self) -> Path:
        base = self.config._tmp_path_factory.getbasetemp()
        shared = (base.parent if hasattr(self.config, "workerinput") else base) / "guest"  # One for all xdist workers.
        shared.mkdir(exist_ok=True)
        problem = shared / "problem"
        with (shared / "results").open("a") as results:
            fcntl.flock(results, fcntl.LOCK_EX)
            if not (shared / "output").exists() and not problem.exists():
                try:
                    self._run_all(shared)
                except PrerequisiteError as error:
                    problem.write_text(str(error))
        if problem.exists():
            raise PrerequisiteError(problem.read_text())
        return shared

    def _run_all(self, shared: Path) -> None:
        tests = [item for item in self.session.items if isinstance(item, GuestTest)]
        command = [f"{RESULTS_VARIABLE}=/run/shared/results", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", sys.executable]
        command += ["-m", "pytest", "-p", "pytest_asyncio.plugin", "-p", "pytest_timeout", "--color=no", "--durations=10"]
        run_guest([*command, *(item.nodeid for item in tests)], shared, self.config.rootpath)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"kernel(*features): run in a guest if the host lacks one of {list(FEATURE_CHECKS)}")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Replace the tests that the host kernel cannot run."""
    if RESULTS_VARIABLE in os.environ:
        return
    for position, item in enumerate(items):
        if not all(kernel_has(one) for marker in item.iter_markers("kernel") for one in marker.args):
            items[position] = GuestTest.from_parent(item.parent, name=item.name)
            items[position].own_markers = [pytest.mark.timeout(0).mark, *item.own_markers]  # The guest has its own limits.


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Inside the guest, pass each result to the host."""
    if path := os.environ.get(RESULTS_VARIABLE):
        text = f"{report.longreprtext}\n{report.capstdout}\n{report.capstderr}"
        with Path(path).open("a") as results:
            print(
                json.dumps({"test": report.nodeid, "phase": report.when, "outcome": report.outcome, "text": text}), file=results
            )
