"""A minimal container runtime: runs one program in its own PID and mount namespaces, with limited capabilities.

It runs as `python -I -S lab/container.py SPEC`, where SPEC is a JSON file (see Spec). It uses only the standard library, to
start fast. The rest of the lab shares its wrappers of system calls.

What it does, in this order:

* It dies with its parent (PR_SET_PDEATHSIG). The program is PID 1 of a new PID namespace, so even `kill -9` of the supervisor
  leaves no process behind.
* It enters the network namespace and bind-mounts the volumes. If a mount path does not exist, its nearest existing parent is
  covered by a tmpfs of symlinks to the original entries, so the host's directories are never written.
* With `booted_at`, a time namespace gives the program the uptime of its node.
* Directories in `hide` appear empty except for `keep`, as does any parent of `keep` that the user may not enter (a checkout in
  /root). Containers therefore cannot see each other's files, whatever their user. The links that lead to `keep` stay too, as
  from a virtual environment to a Python of pyenv or uv.
* With `read_only`, only writable volumes, `scratch`, /dev/shm and /proc can be written.
* It drops the capabilities that SPEC does not list from the bounding set, sets no_new_privs and takes its user and groups.

SIGTERM, SIGINT, SIGQUIT and SIGHUP are passed on to the program. The exit status is the program's, 128 + n after signal n, 127
when it could not be started. The program's process id, as the host counts, is written to SPEC's `pid_file`.
"""

import ctypes
import json
import os
import signal
import struct
import sys
from pathlib import Path
from typing import Final, TypedDict

AT_FDCWD: Final = -100
AT_RECURSIVE: Final = 0x8000
SYS_PIDFD_OPEN = 434
SYS_MOUNT_SETATTR: Final = 442
MOUNT_ATTR_RDONLY: Final = 1
CLONE_NEWTIME: Final = 0x00000080
CLONE_NEWNS: Final = 0x00020000
CLONE_NEWPID: Final = 0x20000000
CLONE_NEWNET: Final = 0x40000000
MS_RDONLY: Final = 1
MS_REMOUNT: Final = 32
MS_BIND: Final = 4096
MS_REC: Final = 16384
MS_SLAVE: Final = 1 << 19
PR_SET_PDEATHSIG: Final = 1
PR_CAPBSET_DROP: Final = 24
PR_SET_NO_NEW_PRIVS: Final = 38

# The position is the number (linux/capability.h).
CAPABILITIES: Final = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
]


class Mount(TypedDict):
    """Show the directory or file `source` at `target`."""

    source: str
    target: str
    read_only: bool


class Spec(TypedDict):
    """The program and its execution environment."""

    argv: list[str]
    env: dict[str, str]
    cwd: str
    network: str | None  # Path of a network namespace; None: the host's.
    mounts: list[Mount]
    scratch: str  # An existing directory below which this program may make what it needs.
    capabilities: list[str] | None  # Those to keep, without CAP_; None: all.
    user: int
    groups: list[int]  # The first is the group of the process, the others supplement it.
    hide: list[str]
    keep: list[str]  # Directories and files that can be reached by these names, wherever they are.
    read_only: bool
    booted_at: float | None  # When its node was powered on, by CLOCK_BOOTTIME; None: with the host.
    pid_file: str


libc = ctypes.CDLL(None, use_errno=True)


def check(result: int, what: str) -> None:
    """Raise OSError if a libc system call failed."""
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")


def pidfd_open(pid: int) -> int:
    """Return a descriptor that is readable once the process has exited. conda-forge's Python lacks os.pidfd_open()."""
    descriptor: int = libc.syscall(SYS_PIDFD_OPEN, pid, 0)
    check(min(descriptor, 0), f"watch process {pid}")
    return descriptor


def mount(source: Path | str, target: Path | str, kind: str, flags: int) -> None:
    """Mount a file system or change a mount; raise OSError if that fails."""
    result = libc.mount(os.fsencode(source), os.fsencode(target), os.fsencode(kind), ctypes.c_ulong(flags), None)
    check(result, f"mount {source} at {target}")


def _enter_network(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    check(libc.setns(descriptor, CLONE_NEWNET), f"enter {path}")
    os.close(descriptor)


def _set_read_only(path: str, *, on: bool, recursive: bool) -> None:
    """Make a mount read-only or writable; with `recursive` also all mounts below it (mount_setattr, Linux 5.12)."""
    attributes = struct.pack("=QQQQ", MOUNT_ATTR_RDONLY if on else 0, 0 if on else MOUNT_ATTR_RDONLY, 0, 0)
    flags = AT_RECURSIVE if recursive else 0
    result = libc.syscall(SYS_MOUNT_SETATTR, AT_FDCWD, os.fsencode(path), flags, attributes, ctypes.c_size_t(len(attributes)))
    check(result, f"mount attributes of {path}")


def _first_inaccessible(path: Path, spec: Spec) -> Path | None:
    """Return the first directory on the way to a path that the program may not enter."""
    capabilities = {*CAPABILITIES} if spec["capabilities"] is None else {*spec["capabilities"]}
    if spec["user"] == 0 and capabilities & {"DAC_OVERRIDE", "DAC_READ_SEARCH"}:
        return None
    for directory in reversed(path.parents):
        status = directory.stat()
        if not status.st_mode & (0o100 if status.st_uid == spec["user"] else 0o001):
            return directory
    return None


def _links_on_the_way(path: Path) -> list[Path]:
    """Return the real places of all symbolic links that the kernel follows to reach a path, which must exist."""
    links = []
    for step in (*reversed(path.parents), path):
        if step.is_symlink():
            folder = step.parent.resolve()
            links += [folder / step.name, *_links_on_the_way(folder / step.readlink())]
    return links


def _make_mount_point(path: Path, *, is_file: bool) -> None:
    if path.exists():
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    if is_file:
        path.touch()
    else:
        path.mkdir()


class _MountView:
    """Arranges the container's view of the file system."""

    def __init__(self, spec: Spec) -> None:
        self._source_name = spec["scratch"]  # Appears as the device in /proc/mounts.
        self._originals = Path(spec["scratch"]) / "originals"
        self._covers: set[int] = set()  # The devices of the file systems that _cover() mounted.
        mount("none", "/", "none", MS_REC | MS_SLAVE)
        self._originals.mkdir(exist_ok=True)
        names = [Path(path) for path in (*spec["keep"], spec["scratch"])]
        keep = {name.resolve() for name in names}
        files = {path for path in keep if not path.is_dir()}
        links = {link: link.resolve() for name in names for link in _links_on_the_way(name)}
        hide = {Path(path).resolve() for path in spec["hide"]} | {_first_inaccessible(path, spec) for path in (*keep, *links)}
        # Opened before anything is hidden: the directories to keep are shown again through these.
        opened = {path: os.open(path, os.O_PATH | os.O_CLOEXEC) for path in keep}
        for directory in sorted(each for each in hide if each is not None and each.exists()):
            mount(self._source_name, str(directory), "tmpfs", 0)
            directory.chmod(0o755)
            for path in sorted(path for path in keep if path.is_relative_to(directory)):
                _make_mount_point(path, is_file=path in files)
                mount(f"/proc/self/fd/{opened[path]}", str(path), "none", MS_BIND)
        for link, target in links.items():
            if not link.is_symlink():  # It has just been hidden.
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(target)
        for descriptor in opened.values():
            os.close(descriptor)
        mount(self._source_name, str(self._originals), "tmpfs", 0)

    def show(self, volume: Mount) -> None:
        """Bind a volume to its mount path."""
        source, target = Path(volume["source"]), Path(os.path.realpath(volume["target"]))
        if not target.exists():
            self._prepare_parent(target.parent)
            if source.is_dir():
                target.mkdir()
            else:
                target.touch()
        mount(str(source), str(target), "none", MS_BIND)
        if volume["read_only"]:
            mount("none", str(target), "none", MS_BIND | MS_REMOUNT | MS_RDONLY)

    def _prepare_parent(self, directory: Path) -> None:
        """Make a directory exist and writable for us, by covering its nearest existing parent with a tmpfs of links."""
        existing = directory
        while not existing.exists():
            existing = existing.parent
        if existing == Path("/"):
            raise OSError(f"cannot mount in {directory}: the lab mounts only below directories that exist on the host")
        if existing.stat().st_dev not in self._covers:
            self._cover(existing)
        directory.mkdir(parents=True, exist_ok=True)

    def _cover(self, directory: Path) -> None:
        original = self._originals / str(len(self._covers))
        original.mkdir()
        mount(str(directory), str(original), "none", MS_BIND | MS_REC)
        entries = list(directory.iterdir())
        hidden = os.open(directory, os.O_PATH | os.O_CLOEXEC)
        mount(self._source_name, str(directory), "tmpfs", 0)
        for entry in entries:
            if original.is_relative_to(entry):  # The links lead through this entry, so it cannot be one itself.
                entry.mkdir()
                mount(f"/proc/self/fd/{hidden}/{entry.name}", str(entry), "none", MS_BIND | MS_REC)
            else:
                entry.symlink_to(original / entry.name)
        os.close(hidden)
        self._covers.add(directory.stat().st_dev)


def _set_up_mounts(spec: Spec) -> None:
    """Bind every volume to its place, and mount /proc and /sys for this container."""
    files = _MountView(spec)
    for volume in sorted(spec["mounts"], key=lambda volume: volume["target"]):
        files.show(volume)
    if spec["read_only"]:
        mount(spec["scratch"], spec["scratch"], "none", MS_BIND | MS_REC)
        _set_read_only("/", on=True, recursive=True)
        for path in (spec["scratch"], *(volume["target"] for volume in spec["mounts"] if not volume["read_only"])):
            _set_read_only(path, on=False, recursive=False)
        shared_memory = Path(spec["scratch"], "shm")  # The lab finds the controller's status socket there.
        shared_memory.mkdir(exist_ok=True)
        shared_memory.chmod(0o1777)
        mount(str(shared_memory), "/dev/shm", "none", MS_BIND)  # noqa: S108 - Every container has its own.
    mount("proc", "/proc", "proc", 0)
    if spec["network"] is not None:
        mount("sysfs", "/sys", "sysfs", 0)


def _set_boot_time(booted_at: float) -> None:
    """Let the uptime of child processes count from then. A kernel without time namespaces leaves them the host's."""
    if libc.unshare(CLONE_NEWTIME) == 0:
        Path("/proc/self/timens_offsets").write_text(f"boottime {-int(booted_at)} 0", encoding="ascii")


def _drop_capabilities(keep: list[str]) -> None:
    for number, name in enumerate(CAPABILITIES):
        if name not in keep:
            libc.prctl(PR_CAPBSET_DROP, number, 0, 0, 0)  # Fails for capabilities that this kernel lacks.
    check(libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "no_new_privs")


def _switch_user(user: int, groups: list[int]) -> None:
    """Switch to the program's user for good; a user other than root has no capabilities then."""
    os.setgroups(groups[1:])
    os.setresgid(groups[0], groups[0], groups[0])
    os.setresuid(user, user, user)
    libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)  # The kernel forgets this setting when the user changes.


def _exec(spec: Spec) -> None:
    """In the child: set up the container and exec the program. Never returns; raises OSError."""
    libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    _set_up_mounts(spec)
    if spec["capabilities"] is not None:
        _drop_capabilities(spec["capabilities"])
    _switch_user(spec["user"], spec["groups"])
    os.chdir(spec["cwd"])
    os.execvpe(spec["argv"][0], spec["argv"], spec["env"])  # noqa: S606 - No shell is wanted.


def main(spec_file: str) -> int:
    """Run the program of a SPEC file; return the exit status."""
    libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    spec: Spec = json.loads(Path(spec_file).read_text(encoding="utf-8"))
    forwarded = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP)
    signal.pthread_sigmask(signal.SIG_BLOCK, forwarded)
    try:
        if spec["network"] is not None:
            _enter_network(spec["network"])
        if spec["booted_at"] is not None:
            _set_boot_time(spec["booted_at"])
        check(libc.unshare(CLONE_NEWPID), "unshare")
        child = os.fork()
        if child == 0:
            check(libc.unshare(CLONE_NEWNS), "unshare")
            signal.pthread_sigmask(signal.SIG_UNBLOCK, forwarded)
            _exec(spec)
    except OSError as error:
        print(f"cannot start {spec['argv'][0]}: {error.strerror or error}", file=sys.stderr, flush=True)
        os._exit(127)
    pid_file = Path(spec["pid_file"])
    temporary = pid_file.with_suffix(".new")
    temporary.write_text(str(child), encoding="utf-8")
    temporary.rename(pid_file)
    for number in forwarded:
        signal.signal(number, lambda received, _: os.kill(child, received))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, forwarded)
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
