"""The container runtime: isolation, privileges and termination."""

import asyncio
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from lab.container import CAPABILITIES, Mount
from lab.network import namespaces
from lab.runtime import processes
from lab.runtime.processes import Program, Running
from lab.waiting import until
from tests.support.marks import system
from tests.support.patience import PATIENCE_S

pytestmark = [system, pytest.mark.needs("root")]


def a_program(where: Path, *argv: str, **members: Any) -> Program:
    scratch = where / "scratch"
    scratch.mkdir(exist_ok=True)
    return Program(argv, scratch, where / "log", **members)


async def printed(where: Path, script: str, **members: Any) -> str:
    """Run a shell script in a container and return its output."""
    running = await processes.start(a_program(where, "sh", "-c", script, **members))
    await running.wait()
    return (where / "log").read_text()


async def test_program_is_pid_1(tmp_path: Path) -> None:
    assert await printed(tmp_path, "echo $$; cat /proc/1/comm") == "1\nsh\n"


async def test_volumes_are_mounted_only_inside_the_container(tmp_path: Path) -> None:
    for name in ("key", "run"):
        (tmp_path / name).mkdir()
    (tmp_path / "key" / "secret").write_text("psst")
    mounts = [
        Mount(source=str(tmp_path / "key"), target="/etc/lab-test-key/deep", read_only=True),
        Mount(source=str(tmp_path / "run"), target="/run/lab-test", read_only=False),
    ]
    script = (
        "cat /etc/lab-test-key/deep/secret; touch /run/lab-test/made; touch /etc/lab-test-key/deep/x 2>&1; head -c4 /etc/passwd"
    )
    said = await printed(tmp_path, script, mounts=mounts)
    assert said.startswith("psst")
    assert "Read-only file system" in said
    assert said.endswith("root")
    assert (tmp_path / "run" / "made").exists()
    assert not exists("/etc/lab-test-key")
    assert not exists("/run/lab-test")
    assert str(tmp_path) not in mounts_of_this_process()


async def test_a_volume_beside_the_clone_does_not_hide_it(tmp_path: Path) -> None:
    """For example, a checkout in /opt with the lab's state, and a volume at /opt/certificates."""
    clone = tmp_path / "clone"
    (clone / "volume").mkdir(parents=True)
    for file in (clone / "python", clone / "volume" / "key", tmp_path / "other"):
        file.write_text(f"{file.name} ")
    targets = (tmp_path / "certificates", clone / "inner")
    mounts = [Mount(source=str(clone / "volume"), target=str(target), read_only=True) for target in targets]
    script = f"cd {tmp_path}; cat clone/python other certificates/key clone/inner/key"
    assert await printed(clone, script, mounts=mounts, keep=[clone], read_only=True) == "python other key key "
    assert not any(exists(str(target)) for target in targets)


def exists(path: str) -> bool:
    return Path(path).exists()


def mounts_of_this_process() -> str:
    return Path("/proc/self/mounts").read_text()


async def test_a_volume_that_has_no_place_is_refused(tmp_path: Path) -> None:
    running = await processes.start(
        a_program(tmp_path, "true", mounts=[Mount(source=str(tmp_path), target="/nowhere/x", read_only=False)])
    )
    assert await running.wait() == 127
    assert "the lab mounts only below directories that exist on the host" in (tmp_path / "log").read_text()


async def test_only_requested_capabilities_remain(tmp_path: Path) -> None:
    said = await printed(tmp_path, "grep -E 'CapEff|CapBnd|NoNewPrivs' /proc/self/status", capabilities=["NET_RAW"])
    assert {int(line.split()[1], 16) for line in said.splitlines()[:2]} == {1 << CAPABILITIES.index("NET_RAW")}
    assert said.splitlines()[2].split() == ["NoNewPrivs:", "1"]


async def test_missing_program_exits_127_with_a_message(tmp_path: Path) -> None:
    running = await processes.start(a_program(tmp_path, "/no/such/program"))
    assert await running.wait() == 127
    assert "cannot start /no/such/program: No such file or directory" in (tmp_path / "log").read_text()


@pytest.mark.parametrize(("script", "status"), [("exit 7", 7), ("kill -KILL $$ & exec sleep 60", 0)])
async def test_the_exit_status_is_the_programs(tmp_path: Path, script: str, status: int) -> None:
    running = await processes.start(a_program(tmp_path, "sh", "-c", script))
    if status:
        assert await running.wait() == status
        assert not running.alive
        assert running.pid is None
    else:  # PID 1 ignores its own signals, so send it from outside.
        pid = await until(lambda: running.pid)
        os.kill(pid, signal.SIGKILL)
        assert await running.wait() == 128 + signal.SIGKILL


async def test_stop_sends_sigterm_first(tmp_path: Path) -> None:
    script = "trap 'echo bye; exit 3' TERM; echo up; while :; do sleep 0.01; done"
    running = await started(tmp_path, script)
    assert await running.stop(grace_s=10) == 3
    assert (tmp_path / "log").read_text() == "up\nbye\n"


async def test_stop_does_not_wait_for_ever(tmp_path: Path) -> None:
    running = await started(tmp_path, "trap '' TERM; echo up; while :; do sleep 0.01; done")
    assert await running.stop(grace_s=0.05) == -signal.SIGKILL


async def started(where: Path, script: str) -> Running:
    running = await processes.start(a_program(where, "sh", "-c", script))
    await until(lambda: "up" in (where / "log").read_text())
    return running


async def test_processes_die_with_their_parent(tmp_path: Path) -> None:
    starter = f"""
import asyncio
from pathlib import Path
from lab.runtime import processes
async def main():
    here = Path({str(tmp_path)!r})
    await processes.start(processes.Program(("sh", "-c", "sleep 1000 & sleep 1000"), here, here / "log"))
    await asyncio.sleep(1000)
asyncio.run(main())
"""
    marker = str(tmp_path / "container.json").encode()
    parent = await asyncio.create_subprocess_exec(sys.executable, "-c", starter)
    pid = int(await until((tmp_path / "pid").read_text, retry=FileNotFoundError))
    await until(lambda: children(pid))
    family = [pid, *children(pid), *processes_with(marker)]
    parent.kill()
    await parent.wait()
    await until(lambda: not [one for one in family if alive(one)])


def stat(pid: int) -> Sequence[str]:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return ()


def alive(pid: int) -> bool:
    found = stat(pid)
    return bool(found) and found[0] != "Z"


def children(parent: int) -> list[int]:
    every = [int(path.name) for path in Path("/proc").glob("[0-9]*")]
    return [pid for pid in every if stat(pid)[1:2] == [str(parent)]]


def processes_with(word: bytes) -> list[int]:
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if word in path.read_bytes().split(b"\0"):
                found.append(int(path.parent.name))
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


async def test_a_program_runs_in_the_network_it_is_given(tmp_path: Path) -> None:
    name = f"labtest-{os.getpid()}"
    namespaces.create(name)
    try:
        assert await printed(tmp_path, "ls /sys/class/net", network=name) == "lo\n"
        with pytest.raises(FileExistsError):
            namespaces.create(name)
        async with namespaces.netlink(name) as route:
            links = [link async for link in await route.link("dump")]
        assert [link.get("ifname") for link in links] == ["lo"]
        namespaces.tcp_socket(name).close()
    finally:
        namespaces.remove(name)
        namespaces.remove_directory()
    with pytest.raises(FileNotFoundError):
        namespaces.tcp_socket(name)
    namespaces.remove(name)


async def test_a_program_has_the_user_and_groups_it_is_given_and_no_capability(tmp_path: Path) -> None:
    script = "id -u; id -G; grep -E 'Cap(Inh|Prm|Eff|Bnd|Amb)|NoNewPrivs' /proc/self/status"
    said = await printed(tmp_path, script, user=65534, groups=(0, 2000), capabilities=("NET_RAW",))
    assert said.splitlines()[:2] == ["65534", "0 2000"]
    values = dict(line.split(":\t") for line in said.splitlines()[2:])
    assert {values[f"Cap{name}"] for name in ("Inh", "Prm", "Eff", "Amb")} == {"0" * 16}
    assert values["NoNewPrivs"] == "1"


async def test_another_user_dies_with_its_parent_too(tmp_path: Path) -> None:
    running = await processes.start(a_program(tmp_path, "sleep", "1000", user=65534, capabilities=()))
    pid = await until(lambda: running.pid)
    await until(lambda: b"sleep" in Path(f"/proc/{pid}/cmdline").read_bytes())
    running.kill()
    await running.wait()
    await until(lambda: not Path(f"/proc/{pid}").exists())


async def test_a_program_that_acted_as_another_user_is_killed_too(tmp_path: Path) -> None:
    """Changing the user clears PR_SET_PDEATHSIG."""
    script = f"import os, time; os.seteuid(65534); os.seteuid(0); open('{tmp_path}/acted', 'w').close(); time.sleep(1000)"
    running = await processes.start(a_program(tmp_path, sys.executable, "-c", script))
    pid = await until(lambda: running.pid)
    await until((tmp_path / "acted").exists)
    running.kill()
    await running.wait()
    await until(lambda: not Path(f"/proc/{pid}").exists())


async def test_hidden_directories_expose_only_kept_paths(tmp_path: Path) -> None:
    for name in ("mine", "other"):
        (tmp_path / "state" / name).mkdir(parents=True)
        (tmp_path / "state" / name / "token").write_text(f"token of {name}")
    (tmp_path / "state").chmod(0o700)
    kept = tmp_path / "state" / "mine"
    script = f"cd {tmp_path}/state; ls; cat mine/token; touch x 2>&1"
    said = await printed(tmp_path, script, user=65534, capabilities=(), hide=(tmp_path / "state",), keep=(kept,))
    assert said.startswith("mine\ntoken of mine")
    assert "Permission denied" in said


async def test_inaccessible_parent_exposes_only_kept_paths(tmp_path: Path) -> None:
    clone = tmp_path / "home" / "clone"
    clone.mkdir(parents=True)
    (clone.parent / "secret").write_text("psst")
    (clone / "module").write_text("code")
    clone.parent.chmod(0o700)
    said = await printed(tmp_path, f"cat {clone}/module; ls {clone.parent}", user=65534, capabilities=(), keep=(clone,))
    assert said == "codeclone\n"


async def test_links_through_an_inaccessible_home_still_lead_to_kept_paths(tmp_path: Path) -> None:
    """As with pyenv and uv: the environment's link leads to an alias in the home, and on through a relative link."""
    real, home, venv = tmp_path / "opt/python", tmp_path / "home", tmp_path / "venv"
    for folder in (real, home / "bin", home / "versions", venv):
        folder.mkdir(parents=True)
    (real / "python").write_text("code")
    (home / "secret").write_text("psst")
    (home / "versions/3").symlink_to(real)
    (home / "bin/python").symlink_to("../versions/3/python")
    (venv / "python").symlink_to(home / "bin/python")
    home.chmod(0o700)
    script = f"cat {venv}/python; ls {home}"
    said = await printed(tmp_path, script, user=65534, capabilities=(), keep=(venv, venv / "python"))
    assert said == "codebin\nversions\n"


async def test_a_read_only_root_leaves_only_volumes_to_write_to(tmp_path: Path) -> None:
    (tmp_path / "volume").mkdir()
    mounts = [Mount(source=str(tmp_path / "volume"), target="/run/lab-test", read_only=False)]
    script = f"touch /run/lab-test/x && echo volume; echo > /dev/null && echo null; touch /tmp/x {tmp_path}/x 2>&1"
    said = await printed(tmp_path, script, mounts=mounts, read_only=True)
    assert said.splitlines()[:2] == ["volume", "null"]
    assert said.count("Read-only file system") == 2
    assert (tmp_path / "volume" / "x").exists()


async def test_exec_inherits_files_user_and_capabilities(tmp_path: Path) -> None:
    (tmp_path / "volume").mkdir(mode=0o777)
    (tmp_path / "volume").chmod(0o777)
    mounts = [Mount(source=str(tmp_path / "volume"), target="/run/lab-test", read_only=False)]
    program = a_program(
        tmp_path, "sleep", "1000", mounts=mounts, user=65534, groups=(7, 8), capabilities=("NET_RAW",), keep=(tmp_path,)
    )
    running = await processes.start(program)
    pid = await until(lambda: running.pid)
    await until(lambda: Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[:2] == [b"sleep", b"1000"])
    said = tmp_path / "volume" / "said"
    script = "(id -u; id -G; grep -E 'CapBnd|CapEff' /proc/self/status) > /run/lab-test/said; exit 3"
    assert await processes.exec_in(running, program, ["sh", "-c", script]) == 3
    assert said.read_text().splitlines() == ["65534", "7 8", f"CapEff:\t{0:016x}", f"CapBnd:\t{1 << 13:016x}"]
    running.kill()
    await running.wait()
    with pytest.raises(ProcessLookupError):
        await processes.exec_in(running, program, ["true"])


async def test_timed_out_exec_does_not_block_container_exit(tmp_path: Path) -> None:
    program = a_program(tmp_path, "sleep", "1000")
    running = await processes.start(program)
    await until(lambda: running.pid)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.5):
            await processes.exec_in(running, program, ["sleep", "1000"])
    assert await processes.exec_in(running, program, ["true"]) == 0
    running.kill()
    async with asyncio.timeout(PATIENCE_S):
        await running.wait()


@pytest.mark.parametrize("turns", range(1, 13))
async def test_exec_cancelled_during_startup_never_runs(tmp_path: Path, turns: int) -> None:
    program = a_program(tmp_path, "sleep", "1000")
    running = await processes.start(program)
    await until(lambda: running.pid)
    others = set(children(os.getpid()))
    command = asyncio.create_task(processes.exec_in(running, program, ["sleep", "1000"]))
    for _ in range(turns):  # Of the event loop: the process exists after the first few.
        await asyncio.sleep(0)
    command.cancel()
    with pytest.raises(asyncio.CancelledError):
        await command
    assert set(children(os.getpid())) == others
    running.kill()
    await running.wait()


async def test_exec_in_a_stopped_container_can_be_cancelled(tmp_path: Path) -> None:
    program = a_program(tmp_path, "sleep", "1000")
    running = await processes.start(program)
    pid = await until(lambda: running.pid)
    others = set(children(os.getpid()))
    command = asyncio.create_task(processes.exec_in(running, program, ["sleep", "1001"]))
    await until(lambda: processes_with(b"1001"))
    (nsenter,) = set(children(os.getpid())) - others
    (sleep,) = await until(lambda: children(nsenter))
    processes.signal_all([pid], signal.SIGSTOP)
    await until(lambda: stat(sleep)[:1] == ["T"] == stat(nsenter)[:1])
    command.cancel()
    async with asyncio.timeout(PATIENCE_S):
        await asyncio.wait({command})
    assert not alive(nsenter)
    running.kill()
    await running.wait()
