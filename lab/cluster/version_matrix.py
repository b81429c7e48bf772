"""`make test-versions`: runs tests/cluster, upgrade and rollback included, for each Kubernetes version and kube-proxy mode.

It ends with a table of the results. `--only=oldest-iptables` runs one combination. Other arguments are passed
on to pytest; the reports stay in build/versions.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree as ET

from lab.cluster.binaries import KUBERNETES, OLDEST_KUBERNETES
from lab.cluster.with_containers import PROXY_MODES

REPORTS = Path("build/versions")
COLUMNS = ("Kubernetes", "kube-proxy", "passed", "failed", "skipped")
VERSIONS = {"newest": KUBERNETES, "oldest": OLDEST_KUBERNETES}
COMBINATIONS = {f"{age}-{mode}": (version, mode) for age, version in VERSIONS.items() for mode in PROXY_MODES}


def results(report: Path) -> list[object]:
    """Return the cells of a row from a JUnit report."""
    root = ET.parse(report)  # noqa: S314 - pytest has just written it.
    cases = [{child.tag for child in case} for case in root.iter("testcase")]
    failed = sum(bool(tags & {"failure", "error"}) for tags in cases)
    skipped = sum("skipped" in tags for tags in cases)
    return [len(cases) - failed - skipped, failed, skipped]


def main() -> int:
    """Run every combination; return 1 if one failed."""
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("--only", choices=COMBINATIONS)
    options, for_pytest = parser.parse_known_args()
    rows: list[list[object]] = [[*COLUMNS], ["---"] * len(COLUMNS)]
    statuses = []
    for version, mode in [COMBINATIONS[options.only]] if options.only else COMBINATIONS.values():
        report = REPORTS / f"{version}-{mode}.xml"
        report.unlink(missing_ok=True)
        environment = os.environ | {
            "METALLB_KUBERNETES": version,
            "METALLB_PROXY_MODE": mode,
            "METALLB_UPGRADE_TESTS": "1",
            "METALLB_REQUIRE_CLUSTER": "1",
        }
        command = [sys.executable, "-m", "pytest", "tests/cluster", "--maxfail=3", f"--junit-xml={report}", *for_pytest]
        statuses.append(subprocess.call(command, env=environment))
        rows.append([version, mode, *results(report)])
    sys.stdout.writelines(f"| {' | '.join(map(str, row))} |\n" for row in rows)
    return int(any(statuses))


if __name__ == "__main__":
    sys.exit(main())
