"""What must hold before GitHub publishes anything."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tools.release.product import ROOT, product

WORKFLOWS = {path.name: yaml.safe_load(path.read_text()) for path in (ROOT / ".github/workflows").iterdir()}
ON = True
"""The key `on`, as YAML 1.1 reads it."""


def jobs_before(jobs, name):
    needs = jobs[name].get("needs", [])
    for needed in [needs] if isinstance(needs, str) else needs:
        yield jobs[needed]
        yield from jobs_before(jobs, needed)


def test_a_release_waits_for_its_version_and_the_workflows_of_every_push():
    jobs = WORKFLOWS["release.yaml"]["jobs"]
    before = list(jobs_before(jobs, "publish"))
    called = {Path(job["uses"]).name for job in before if "uses" in job}
    assert called == {name for name, workflow in WORKFLOWS.items() if "branches" in workflow[ON].get("push", {})}
    assert all("workflow_call" in WORKFLOWS[name][ON] for name in called)
    assert jobs["version"] in before


@pytest.mark.parametrize(("suffix", "status"), [("", 0), ("1", 1)])
def test_the_tag_must_be_the_version(suffix, status):
    script = WORKFLOWS["release.yaml"]["jobs"]["version"]["steps"][-1]["run"]
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "GITHUB_REF_NAME": f"v{product().version}{suffix}"}
    assert subprocess.call(["bash", "-ec", script], cwd=ROOT, env=environment) == status
