"""Runs pytest and enforces branch coverage of the I/O-free code: `python tools/covered.py [pytest arguments]`.

[tool.metallb-py.pure] in pyproject.toml selects the files. Slipcover removes each probe once it is hit, so it is fast.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Final

import pytest
from contracts import pure_files

ROOT: Final = Path(__file__).parents[1]


def main() -> int:
    """Run the tests and report; return the exit status."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["metallb-py"]["covered"]
    pure = pure_files(ROOT) | {ROOT / name for name in settings["also"]}
    packages = sorted({path.relative_to(ROOT).parts[0] for path in pure})
    others = [path for package in packages for path in (ROOT / package).rglob("*.py") if path not in pure]
    os.environ |= {
        "SLIPCOVER_ENABLED": "1",
        "SLIPCOVER_BRANCH": "1",
        "SLIPCOVER_SOURCE": ",".join(packages),
        "SLIPCOVER_OMIT": ",".join(map(str, others)),
        "SLIPCOVER_EXCLUDE_LINES": "\n".join(settings["exclude"]),
    }
    status = pytest.main(sys.argv[1:])
    # Slipcover's plugin creates this folder, for the results of the pytest-xdist workers.
    results = Path(os.environ["SLIPCOVER_COVERAGE_DIR"])
    arguments = ("--merge", results / "merged.json", "--out", results / "all.json", "--branch", "--skip-covered")
    threshold = f"--fail-under={settings['least-percent']}"
    report = subprocess.run([sys.executable, "-m", "slipcover", threshold, *arguments], check=False)
    shutil.rmtree(results)
    if report.returncode:
        sys.stderr.write(f"Coverage of the I/O-free code is below {settings['least-percent']} %.\n")
    return status or report.returncode


if __name__ == "__main__":
    sys.exit(main())
