"""The import contracts of pyproject.toml hold; a breach prints the chain of imports that broke them."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]


def lint(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    linter = Path(sys.executable).with_name("lint-imports")
    return subprocess.run([linter, "--no-cache", *arguments], cwd=directory, capture_output=True, text=True, check=False)


def test_import_contracts_are_kept() -> None:
    result = lint(ROOT)
    assert result.returncode == 0, result.stdout[-4000:] + result.stderr[-1000:]


def test_benchmarks_and_tests_do_not_import_each_other() -> None:
    """Only the unit tests of the benchmarks may. What both need is in lab/ or tools/."""
    found = [
        str(file.relative_to(ROOT))
        for package, other in (("bench", "tests"), ("tests", "bench"))
        for file in (ROOT / package).rglob("*.py")
        if re.search(rf"^\s*(from|import) {other}\b", file.read_text(), re.MULTILINE)
    ]
    assert [file for file in found if not file.startswith("tests/unit/bench/")] == []
    assert found


def test_a_decider_that_reaches_a_clock_is_found_even_through_a_shell_beside_it(tmp_path: Path) -> None:
    """A contract that matches nothing would pass for ever; this one must not."""
    package = tmp_path / "house"
    package.mkdir()
    for name, text in {"__init__": "", "shell": "import time", "decider": "import house.shell", "codec": ""}.items():
        (package / f"{name}.py").write_text(text)
    (tmp_path / "tools").symlink_to(ROOT / "tools")
    (tmp_path / "contracts.ini").write_text(
        "[importlinter]\nroot_package=house\ninclude_external_packages=True\ncontract_types=\n    deciders: tools.contracts.Deciders\n"
        "[importlinter:contract:1]\nname=pure\ntype=deciders\nsource_modules=\n    house\nshells=\n    house.shell\nforbidden_modules=\n    time\n"
    )
    result = lint(tmp_path, "--config", "contracts.ini")
    assert result.returncode == 1, result.stderr
    assert "house.decider is not allowed to import time" in " ".join(result.stdout.split())
    assert "house.codec" not in result.stdout


def test_coverage_is_asked_of_all_deciders() -> None:
    """The two lists in pyproject.toml say the same."""
    contract = next(each for each in PROJECT["importlinter"]["contracts"] if each["type"] == "deciders")
    paths = {name: name.replace(".", "/") for name in contract["source_modules"] + contract["shells"]}
    wanted = {
        f"{path}/**/*.py" if (ROOT / path).is_dir() else f"{path}.py" for path in map(paths.get, contract["source_modules"])
    }
    assert wanted <= set(PROJECT["metallb-py"]["covered"]["include"])
    shells = {f"{paths[name]}.py" for name in contract["shells"] if not name.endswith("__main__") and name != "memberlist"}
    assert shells | {"**/__main__.py"} == set(PROJECT["metallb-py"]["covered"]["omit"])
