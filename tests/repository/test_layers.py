"""What the import contracts of `make lint` cannot check, and our own type of contract."""

import re
import subprocess
import sys
from pathlib import Path

from tools.release.contents import PROGRAM

ROOT = Path(__file__).parents[2]


def test_benchmarks_and_tests_do_not_import_each_other() -> None:
    """Only the tests of the benchmarks may. What both need is in lab/ or tools/."""
    found = [
        str(file.relative_to(ROOT))
        for package, other in (("lab/bench", "tests"), ("tests", "lab.bench"))
        for file in (ROOT / package).rglob("*.py")
        if re.search(rf"^\s*(from|import) {other}\b", file.read_text(), re.MULTILINE)
    ]
    allowed = ("tests/unit/lab/bench/", "tests/e2e/test_benchmarks.py", "tests/cluster/test_benchmarks.py")
    assert [file for file in found if not file.startswith(allowed)] == []
    assert found


def test_only_the_kernel_package_opens_netlink_and_packet_sockets() -> None:
    files = (file for package in PROGRAM for file in (ROOT / package).rglob("*.py"))
    opening = (file for file in files if re.search(r"AF_(NETLINK|PACKET)", file.read_text()))
    assert {file.relative_to(ROOT).parts[:2] for file in opening} == {("metallb_py", "kernel")}


def test_an_unlisted_module_may_not_import_a_clock_even_indirectly(tmp_path: Path) -> None:
    package = tmp_path / "house"
    package.mkdir()
    for name, text in {"__init__": "", "shell": "import time", "decider": "import house.shell", "codec": ""}.items():
        (package / f"{name}.py").write_text(text)
    (tmp_path / "tools").symlink_to(ROOT / "tools")
    (tmp_path / "pyproject.toml").write_text("""
        [tool.metallb-py.pure]
        folders = ["house"]
        io.house = ["shell"]
        [tool.importlinter]
        root_package = "house"
        include_external_packages = true
        contract_types = ["pure: tools.contracts.Pure"]
        contracts = [{name = "pure", type = "pure", forbidden_modules = ["time"]}]
    """)
    linter = Path(sys.executable).with_name("lint-imports")
    result = subprocess.run([linter, "--no-cache"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 1, result.stderr
    assert re.findall(r"(\S+) is not allowed to import time", result.stdout) == ["house.decider"]
