"""On a host that cannot run the lab, set-up prints one error and exits with status 2 before it changes anything.

Each make target asks apt only for what it needs. tests/integration/test_set_up_services.py has the real apt.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TOOLS = (
    "sh",
    "dirname",
    "uname",
    "id",
    "unshare",
    "true",
    "cat",
    "cksum",
    "cut",
    "cmp",
    "cp",
    "env",
    "rm",
    "ln",
    "mkdir",
    "chmod",
    "setsid",
    "tail",
    "sed",
    "grep",
)
PYTHON = """case $* in
    -V) echo Python 3.15.1 ;;
    *executable*) echo "$0" ;;
    "-m venv"*) mkdir -p "$3"; cp -r bin "$3" ;;
esac"""
"""A Python that has any version that is asked for. Its virtual environments have the programs of the folder `bin`."""


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """The parts of a clone that set-up reads, and a folder `bin` that stands for PATH, with the usual tools."""
    for name in ("tools", "pyproject.toml", ".python-version"):
        source = ROOT / name
        (shutil.copytree if source.is_dir() else shutil.copy)(source, tmp_path / name)
    bin_dir = tmp_path / "bin"
    bin_dir.mkdir()
    for tool in TOOLS:
        (bin_dir / tool).symlink_to(shutil.which(tool) or "/bin/false")
    put(bin_dir, "python3", PYTHON)
    put(bin_dir, "id", "echo 0")
    put(bin_dir, "unshare", "exit 0")
    return tmp_path


def put(bin_dir: Path, name: str, script: str) -> None:
    path = bin_dir / name
    path.unlink(missing_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def set_up(clone: Path, *groups: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": str(clone / "bin"), "HOME": os.environ.get("HOME", "/"), "PYTHON3": "python3"}
    command = [str(clone / "bin" / "sh"), str(clone / "tools" / "set-up.sh"), *groups]
    return subprocess.run(command, env=environment | variables, capture_output=True, text=True, check=False)


def refused(clone: Path, **variables: str) -> str:
    result = set_up(clone, "demo", "tests", "system", METALLB_REQUIRE_CLUSTER="1", **variables)
    assert result.returncode == 2, result
    lines = result.stderr.splitlines()
    assert len(lines) == 1, lines
    assert not (clone / ".venv").exists()
    return lines[0]


def test_an_old_python_is_named_with_the_version_needed(clone: Path) -> None:
    put(clone / "bin", "python3", 'case "$1" in -V) echo Python 3.9.2 ;; *) exit 1 ;; esac')
    assert "Python 3.15 or newer is needed, this is Python 3.9.2" in refused(clone)


def test_a_missing_python_is_named_with_its_package(clone: Path) -> None:
    (clone / "bin" / "python3").unlink()
    assert "apt-get install python3" in refused(clone, PYTHON3="")


def test_without_root_the_remedy_is_sudo(clone: Path) -> None:
    put(clone / "bin", "id", "echo 1000")
    assert "run it again with sudo" in refused(clone)


def test_without_network_namespaces_the_machine_is_named_as_the_limit(clone: Path) -> None:
    put(clone / "bin", "unshare", "exit 1")
    assert "network namespaces" in refused(clone)


@pytest.mark.parametrize(("tool", "script", "installs"), [("id", "echo 1000", False), ("unshare", "exit 1", True)])
def test_the_tests_are_set_up_where_the_demo_cannot_be(clone: Path, tool: str, script: str, *, installs: bool) -> None:
    put(clone / "bin", tool, script)
    put(clone / "bin", "apt-get", "exit 0")
    put(clone / "bin", "apt-cache", "exit 0")
    assert set_up(clone, "demo").returncode == 2
    said = set_up(clone, "demo", "tests", "system").stdout
    assert "making .venv" in said
    assert ("serf" in said) is installs


def test_a_package_that_no_source_offers_is_named(clone: Path) -> None:
    put(clone / "bin", "apt-get", "exit 0")
    put(clone / "bin", "apt-cache", '[ "$2" != serf ]')
    assert "the package serf is not offered" in refused(clone)


def test_without_apt_the_missing_packages_are_listed(clone: Path) -> None:
    put(clone / "bin", "curl", "exit 0")
    assert "no apt-get" in (sentence := refused(clone))
    assert "serf" in sentence
    assert "curl" not in sentence


@pytest.mark.parametrize(("record", "installed"), [("Package: $2", True), ("", False)], ids=["Debian", "Ubuntu"])
def test_chromium_is_installed_only_where_it_is_a_real_package(clone: Path, record: str, *, installed: bool) -> None:
    put(clone / "bin", "apt-get", '[ "$1" = update ] || { echo "$@" > asked; exit 1; }')
    put(clone / "bin", "apt-cache", f"echo {record}")
    result = set_up(clone, "tests", "system")
    for package in ("chromium", "chromium-driver"):
        assert (package in (clone / "asked").read_text().split()) is installed
        assert (f"going on without {package}," in result.stderr) is not installed


@pytest.mark.parametrize("system", ["Darwin", "Linux"])
def test_make_image_without_apt_names_the_containerfile(clone: Path, system: str) -> None:
    put(clone / "bin", "uname", f"echo {system}")
    (clone / "bin" / "python3").unlink()
    result = set_up(clone, "image")
    assert result.returncode == 2
    assert "Containerfile" in result.stderr


def installed_for(clone: Path, *goals: str, uv_status: int = 0) -> list[str]:
    """What the set-up of these goals installs besides the project's dependencies, for each time that it installs those."""
    (clone / "tools/requirements/debian.txt").write_text("")
    put(clone / "bin", "python", "exit 0")
    put(clone / "bin", "uv", 'echo "$@" >> asked; exit $UV_STATUS')
    (clone / "asked").write_text("")
    result = set_up(clone, *arguments_for(*goals), UV_STATUS=str(uv_status))
    assert result.returncode == uv_status, result.stderr
    return re.findall(r"--require-hashes .* pyproject.toml (--all-extras|--\w+ \w+)", (clone / "asked").read_text())


def arguments_for(*goals: str) -> list[str]:
    command = ["make", "--dry-run", "--no-print-directory", *goals]
    printed = subprocess.check_output(command, cwd=ROOT, env={"PATH": os.defpath}, text=True)
    return re.findall(r"(?m)^sh tools/set-up.sh(.*)", printed)[0].split()


def test_make_image_installs_no_library_and_needs_no_root(clone: Path) -> None:
    put(clone / "bin", "id", "echo 1000")
    put(clone / "bin", "apt-get", "exit 1")
    assert installed_for(clone, "image") == []
    assert (clone / ".venv/bin/python").exists()


def test_each_purpose_is_installed_once(clone: Path) -> None:
    assert installed_for(clone, "deploy") == ["--group deploy"]
    assert installed_for(clone, "demo") == ["--extra lab"]
    assert installed_for(clone, "down") == []
    assert installed_for(clone, "deploy", "test-quick") == ["--all-extras"]
    assert installed_for(clone, "deploy") == []
    assert installed_for(clone) == []


def test_development_includes_the_lab_and_deploy_but_not_the_manual(clone: Path) -> None:
    assert installed_for(clone) == ["--all-extras"]
    assert installed_for(clone, "demo") == installed_for(clone, "deploy") == []
    assert installed_for(clone, "docs") == ["--group docs"]


@pytest.mark.parametrize("changed", ["pyproject.toml", "tools/requirements/lock.txt"])
def test_changed_dependencies_are_installed(clone: Path, changed: str) -> None:
    installed_for(clone, "demo")
    (clone / changed).write_text("# new\n")
    assert installed_for(clone, "demo") == ["--extra lab"]


def test_a_failed_installation_is_repeated(clone: Path) -> None:
    installed_for(clone, "demo")
    assert installed_for(clone, uv_status=1) == ["--all-extras"]
    assert installed_for(clone) == ["--all-extras"]


def test_macos_can_deploy_but_has_no_lab(clone: Path) -> None:
    put(clone / "bin", "uname", "echo Darwin")
    put(clone / "bin", "id", "echo 501")
    assert "Linux is needed" in refused(clone)
    assert installed_for(clone, "deploy") == ["--group deploy"]


@pytest.mark.parametrize(
    ("variables", "mirror"),
    [
        ({}, "from-pip-conf"),
        ({"PIP_INDEX_URL": "for-pip"}, "for-pip"),
        ({"PIP_INDEX_URL": "for-pip", "UV_DEFAULT_INDEX": "for-uv"}, "for-uv"),
    ],
)
def test_uv_uses_the_mirror_of_pip(clone: Path, variables: dict[str, str], mirror: str) -> None:
    put(clone / "bin", "uv", 'echo "$UV_DEFAULT_INDEX"')
    (clone / "pip.conf").write_text("[global]\nindex-url = from-pip-conf\n")
    put(clone / "bin", "python", f'exec {sys.executable} "$@"')
    environment = {"PATH": str(clone / "bin"), "PIP_CONFIG_FILE": str(clone / "pip.conf")}
    command = [clone / "bin/sh", clone / "tools/uv.sh", clone / "bin/python"]
    assert subprocess.check_output(command, env=environment | variables, text=True) == f"{mirror}\n"


@pytest.mark.parametrize("hosts", ["a.example b.example:8443", "\n  a.example\n  b.example:8443"])
def test_uv_trusts_the_hosts_that_pip_trusts(clone: Path, hosts: str) -> None:
    put(clone / "bin", "uv", 'echo "$UV_INSECURE_HOST"')
    (clone / "pip.conf").write_text(f"[global]\ntrusted-host = {hosts}\n")
    put(clone / "bin", "python", f'exec {sys.executable} "$@"')
    environment = {"PATH": str(clone / "bin"), "PIP_CONFIG_FILE": str(clone / "pip.conf")}
    command = [clone / "bin/sh", clone / "tools/uv.sh", clone / "bin/python"]
    assert subprocess.check_output(command, env=environment, text=True) == "a.example b.example:8443\n"


def chosen_python(clone: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [clone / "bin/sh", clone / "tools/python.sh", *arguments]
    return subprocess.run(command, env={"PATH": str(clone / "bin")}, capture_output=True, text=True, check=False)


def put_python(clone: Path, name: str, minor: int) -> Path:
    """Add a real Python that claims to be this version."""
    path = clone / "bin" / name
    claim = f"import sys; sys.version_info = (3, {minor}, 0); sys.executable = '{path}'"
    put(path.parent, name, f'[ "$1" != -c ] || exec {sys.executable} -S -c "{claim}; $2"\n{PYTHON}')
    return path


@pytest.mark.parametrize("name", ["python3.15", "python3"])
def test_the_targets_take_an_installed_python_of_the_images_version(clone: Path, name: str) -> None:
    for_coverage = put_python(clone, "python3.14", 14)
    put_python(clone, "python3", 11)
    for_users = put_python(clone, name, 15)
    assert chosen_python(clone).stdout == f"{for_users}\n"
    assert chosen_python(clone, "--coverage").stdout == f"{for_coverage}\n"


@pytest.mark.parametrize("selected", ["3.15", "3.12"])
def test_pyenv_needs_no_python_of_the_version_file(clone: Path, selected: str) -> None:
    """Its shims take PYENV_VERSION, else the folder's .python-version, else the global choice."""
    installed = put_python(clone, "installed", 15)
    version = f"${{PYENV_VERSION:-$(cat .python-version || echo {selected})}}"
    for name in ("python3", "python3.15"):
        put(clone / "bin", name, f'[ "{version}" = 3.15 ] && exec {installed} "$@"')
    assert chosen_python(clone).stdout == f"{installed}\n"


def test_a_failed_download_of_python_is_repeated_and_a_finished_one_is_not(clone: Path) -> None:
    put_python(clone, "python3", 11)
    earlier_download = clone / ".python/bin/python3.14"
    earlier_download.parent.mkdir(parents=True)
    earlier_download.touch()
    put(clone / "bin", "uv", "exit 0")
    put(clone / "bin", "python", '[ "$2" != install ] || mkdir -p "$4"; exit 1')
    failed = chosen_python(clone)
    assert (failed.returncode, failed.stdout) == (2, "")
    put(clone / "bin", "python", '[ "$2" != install ] || mkdir -p "$4/ssl"')
    assert chosen_python(clone).stdout == f"{clone}/.python/3.15/bin/python3.15\n"
    put(clone / "bin", "python", "exit 1")
    assert chosen_python(clone).stdout == f"{clone}/.python/3.15/bin/python3.15\n"
    assert earlier_download.exists(), "an lbctl from pipx may run on it"


def test_a_dead_apt_source_does_not_stop_the_installation(clone: Path) -> None:
    put(clone / "bin", "apt-get", 'echo "$@" > asked; exit 100')
    put(clone / "bin", "apt-cache", "exit 0")
    set_up(clone, "demo")
    assert "curl" in (clone / "asked").read_text()


def packages_of(target: str, clone: Path) -> set[str]:
    """What a make target asks apt for on a machine that has none of the packages."""
    listed = clone / "tools/requirements/debian.txt"
    listed.write_text(re.sub(r"(?m)^(\w\S*) +\S+", r"\1 /missing", listed.read_text()))
    put(clone / "bin", "apt-get", '[ "$1" = update ] || { echo "$@" > asked; exit 1; }')
    put(clone / "bin", "apt-cache", 'echo "Package: $2"')
    (clone / "asked").write_text("")
    set_up(clone, *arguments_for(target))
    return {word for word in (clone / "asked").read_text().split()[1:] if not word.startswith("-")}


@pytest.mark.parametrize(("machine", "etcd"), [("x86_64", set()), ("aarch64", {"etcd-server"})])
def test_demos_install_only_needed_packages(clone: Path, machine: str, etcd: set[str]) -> None:
    put(clone / "bin", "uname", f'if [ "$1" = -m ]; then echo {machine}; else echo Linux; fi')
    demo = {"python3-venv", "iproute2", "nftables", "conntrack", "nginx-light", "curl", *etcd}
    assert packages_of("image", clone) == {"python3-venv"}
    assert packages_of("demo", clone) == demo
    assert packages_of("demo-bgp", clone) == demo | {"frr", "bird2", "wireshark-common"}


def test_make_test_installs_little_more_than_the_demo(clone: Path) -> None:
    assert packages_of("test", clone) == packages_of("demo", clone) | {"bird2", "procps"}


def test_make_test_system_installs_every_listed_package(clone: Path) -> None:
    put(clone / "bin", "uname", 'if [ "$1" = -m ]; then echo x86_64; else echo Linux; fi')
    assert packages_of("test-system", clone) == set(
        re.findall(r"(?m)^\w\S*", (ROOT / "tools/requirements/debian.txt").read_text())
    )
