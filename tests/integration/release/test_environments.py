"""The lists of tools/requirements/ have wheels for other machines, and hold what their commands import."""

import re
import subprocess
import sys
from importlib.metadata import packages_distributions

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.isolation import host_network
from tests.support.marks import long
from tools.release.product import ROOT

IMPORT_WITHOUT = """
import importlib, sys
sys.modules.update(dict.fromkeys(sys.argv[1].split()))
for name in sys.argv[2:]:
    importlib.import_module(name)
from lbctl.commands import SUBCOMMANDS, build_parser
build_parser(SUBCOMMANDS)
"""


def requirements(name):
    text = (ROOT / f"tools/requirements/{name}.txt").read_text()
    return [Requirement(line) for line in re.findall(r"(?m)^(\w.*) \\$", text)]


@pytest.mark.parametrize(
    ("name", "modules"),
    [
        ("deploy", "tools.deploy.__main__ lab.cluster.binaries"),
        ("lab", "lab.__main__ lab.cluster.__main__ speaker.run controller.run"),
    ],
)
def test_a_list_has_what_its_commands_import(name, modules):
    left_out = {wanted.name for wanted in requirements("lock")} - {wanted.name for wanted in requirements(name)}
    hidden = [module for module, packages in packages_distributions().items() if canonicalize_name(packages[0]) in left_out]
    assert "kubernetes" in hidden
    subprocess.run([sys.executable, "-c", IMPORT_WITHOUT, " ".join(hidden), *modules.split()], cwd=ROOT, check=True)


@long
@pytest.mark.installs
@pytest.mark.parametrize("python", ["3.14", "3.15"])
@pytest.mark.parametrize(
    ("system", "machine", "lists"),
    [("linux", "aarch64", "lock docs"), ("darwin", "arm64", "deploy download"), ("darwin", "x86_64", "deploy download")],
)
def test_pip_finds_wheels_for_another_machine(system, machine, lists, python, tmp_path):
    # pip would evaluate the markers for this machine.
    markers = {"sys_platform": system, "platform_machine": machine, "python_full_version": f"{python}.2"}
    platforms = [f"macosx_13_0_{machine}"]
    if system == "linux":
        platforms = [f"manylinux2014_{machine}", *(f"manylinux_2_{minor}_{machine}" for minor in range(17, 37))]
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--dry-run", "--no-deps", "--only-binary=:all:"]
    command += [f"--target={tmp_path}", f"--python-version={python}", *(f"--platform={name}" for name in platforms)]
    for name in lists.split():
        needed = [wanted for wanted in requirements(name) if not wanted.marker or wanted.marker.evaluate(markers)]
        with host_network():
            subprocess.run([*command, *(f"{wanted.name}{wanted.specifier}" for wanted in needed)], check=True)


def test_deploy_and_its_downloads_need_no_netlink_which_macos_lacks():
    modules = ("tools.deploy.__main__", "lab.cluster.binaries")
    subprocess.run([sys.executable, "-c", IMPORT_WITHOUT, "pyroute2", *modules], cwd=ROOT, check=True)
