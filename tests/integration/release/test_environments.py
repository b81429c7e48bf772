"""The lock has wheels for other machines, and each purpose of tools/set-up.sh gets what its commands import."""

import shutil
import subprocess
import sys

import pytest

from tests.support.isolation import host_network
from tests.support.marks import long
from tools.release.product import ROOT
from tools.release.wheels import LOCK

IMPORT_WITHOUT = """
import importlib, sys
sys.modules.update(dict.fromkeys(sys.argv[1].split()))
for name in sys.argv[2:]:
    importlib.import_module(name)
from lbctl.commands import SUBCOMMANDS, build_parser
build_parser(SUBCOMMANDS)
"""
FOR_DEPLOY = ["--group=deploy", "--excludes=tools/requirements/not-in-deploy.txt"]


@pytest.mark.installs
def test_each_purpose_gets_what_its_commands_import(tmp_path):
    clone = tmp_path / "clone"
    shutil.copytree(ROOT, clone, symlinks=True, ignore=shutil.ignore_patterns(".*", "build", "dist", "tests", "__pycache__"))
    purposes = {
        "deploy": ["tools.deploy.__main__", "lab.cluster.binaries", "rattler"],
        "lab": ["lab.__main__", "lab.cluster.__main__", "speaker.run", "controller.run"],
    }
    for purpose, modules in purposes.items():
        with host_network():
            subprocess.run(
                ["env", f"PYTHON3={sys.executable}", "sh", clone / "tools/set-up.sh", f"--for={purpose}"], check=True
            )
        subprocess.run([clone / ".venv/bin/python", "-c", IMPORT_WITHOUT, "", *modules], cwd=clone, check=True)
    assert not (clone / ".venv/bin/pytest").exists()


@long
@pytest.mark.installs
@pytest.mark.parametrize(
    ("target", "choice"),
    [
        ("aarch64-manylinux_2_36", ["--all-extras", "--group=docs", "--group=set-up"]),
        ("aarch64-apple-darwin", FOR_DEPLOY),
        ("x86_64-apple-darwin", FOR_DEPLOY),
    ],
)
def test_the_lock_has_wheels_for_another_machine(target, choice, tmp_path):
    command = ["sh", "tools/uv.sh", sys.executable, "pip", "install", "--quiet", "--dry-run", f"--target={tmp_path}"]
    command += ["--only-binary=:all:", f"--python-platform={target}", f"--constraints={LOCK}", "--requirements=pyproject.toml"]
    with host_network():
        subprocess.run([*command, *choice], cwd=ROOT, check=True)


def test_deploy_and_its_downloads_need_no_netlink_which_macos_lacks():
    modules = ("tools.deploy.__main__", "lab.cluster.binaries")
    subprocess.run([sys.executable, "-c", IMPORT_WITHOUT, "pyroute2", *modules], cwd=ROOT, check=True)
