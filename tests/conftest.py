"""What all tests share: a test says what it needs of the machine, and is skipped with the remedy where that is missing.

In CI it fails instead, unless what it lacks cannot be installed everywhere (tests/support/needs.py).
"""

from __future__ import annotations

import gc
import os
from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.entropy import deterministic_PRNG

from lab.runtime.processes import GO_ENV
from tests.support.needs import OFFERED, lacking
from tests.support.outcomes import Outcomes
from tests.support.parity.plugin import PAGES, Parity
from tests.support.programs import everything_required
from tests.support.tiers import CORE, SYSTEM, beyond_core, has_only_system_tests, tier_of, turned_off
from tools.run_tests import OUTCOMES_VARIABLE

# Seeded, so that a run can be repeated. The machine is shared: how long an example takes says nothing.
settings.register_profile("untimed", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")
# Hypothesis registers its random generator at first use. After a gc.freeze(), it would find no reference to it, and warn.
with deterministic_PRNG():
    pass
# Among thousands of collected tests, looking for garbage as often as usual takes a tenth of a run.
gc.set_threshold(50_000, 20, 50)
# The tests keep all cores busy, so a Go program gains nothing from more threads. This saves a tenth of an API server's CPU
# time.
os.environ.setdefault("GOMAXPROCS", "1")
os.environ.update(GO_ENV | os.environ)

FAILED: Final = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options for tiers, and for what is measured against MetalLB's own tests."""
    parser.addoption("--tier", choices=(CORE, SYSTEM), help="only the tests of `make test`, or of `make test-system`")
    parser.addoption("--parity", action="store_true", help="write the outcome of tests with titles into build/parity")
    parser.addoption("--parity-links", type=Path, metavar="FILE", help="write the titles of all tests into a file (JSON)")


def pytest_configure(config: pytest.Config) -> None:
    """Register the markers and the plugins."""
    config.addinivalue_line(
        "markers", "tier(name): the tier of a test, if it is not that of its folder (tests/support/tiers.py)"
    )
    config.addinivalue_line("markers", "opt_in(requested, reason): the test runs only on request, as in `make test-all`")
    config.addinivalue_line("markers", "needs(*what): programs, files, or root, that the test cannot do without")
    config.addinivalue_line(
        "markers", "parity(*titles): tests of MetalLB (tests/support/parity/titles.toml) that this one shows"
    )
    config.addinivalue_line(
        "markers", "interop(*titles): cells of the BGP matrix (tests/support/parity/features.toml) that this one shows"
    )
    for page in PAGES:
        config.pluginmanager.register(Parity(page, config.getoption("--parity-links"), write=config.getoption("--parity")))
    config.addinivalue_line("markers", "offered(*what): what the test cannot do without and nobody can install; see OFFERED")
    if file := os.environ.pop(OUTCOMES_VARIABLE, ""):  # Neither workers nor a pytest that a test starts may report too.
        config.pluginmanager.register(Outcomes(Path(file), config))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare `make test` the import of files that have no test for it. None leaves the decision to pytest."""
    if config.getoption("--tier") != CORE or not collection_path.match("test_*.py"):
        return None
    return has_only_system_tests(collection_path, config.rootpath) or None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """With --tier, drop all other tests, so that a skip always means that the machine lacks something."""
    if tier := config.getoption("--tier"):
        others = {item for item in items if tier_of(item) != tier or turned_off(item)}
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]


def pytest_collection_finish() -> None:
    """Modules and tests stay to the end, so the garbage collector need not look at them again."""
    gc.freeze()


def pytest_runtest_setup(item: pytest.Function) -> None:
    """Skip a test that was not requested or that this machine cannot run, and say what it needs."""
    if reason := turned_off(item):
        pytest.skip(reason)
    if tier_of(item) == CORE and (extras := beyond_core(item)):
        pytest.fail(
            f"`make test` does not set up {', '.join(extras)}; mark this test `system` (tests/support/marks.py)", pytrace=False
        )
    for what in (what for marker in item.iter_markers("offered") for what in marker.args):
        if not OFFERED[what]():
            pytest.skip(f"needs {what}")
    for what in (what for marker in item.iter_markers("needs") for what in marker.args):
        if reason := lacking(what):
            if everything_required():
                pytest.fail(reason, pytrace=False)
            pytest.skip(reason)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Remember that a test failed."""
    report = yield
    item.stash[FAILED] = report.failed
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Function) -> Generator[None]:
    """After a failure on a shared lab or cluster, end the fixtures of all scopes, so that the next test gets new ones."""
    spoiled = True
    try:
        yield
        spoiled = item.stash[FAILED]
    finally:
        if spoiled and {"lab", "shared_cluster"} & set(item.fixturenames):
            item.session._setupstate.teardown_exact(None)
