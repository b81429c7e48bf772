"""What all tests share: a test says what it needs of the machine, and fails with the remedy where that is missing.

`make test` installs everything that is needed. What it cannot install, because nobody offers it for this kernel or CPU, is left
out, and counted with its reason at the end.
"""

from __future__ import annotations

import gc
import os
import platform
import shutil
import sys
from collections import Counter
from collections.abc import Callable, Generator, Mapping
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import HealthCheck, settings

from tests.parity.plugin import PAGES, Parity
from tests.programs import METALLB, has_history

# Seeded, so that a run can be repeated. The machine is shared: how long an example takes says nothing.
settings.register_profile("untimed", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")
# Among thousands of collected tests, looking for garbage as often as usual takes a tenth of a run.
gc.set_threshold(50_000, 20, 50)

PATH: Final = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"
PACKAGES: Final = {
    "serf": "serf",
    "kubectl": "kubernetes-client",
    "tshark": "tshark",
    "nginx": "nginx-light",
    "nft": "nftables",
    "/usr/lib/nginx/modules/ngx_stream_module.so": "libnginx-mod-stream",
    "vtysh": "frr",
    "bird": "bird2",
    "gobgpd": "gobgpd",
    "runc": "runc",
    "promtool": "prometheus",
}


OFFERED: Final[Mapping[str, tuple[str, Callable[[], bool]]]] = {
    "Debian on amd64": (
        "machine",
        lambda: platform.machine() == "x86_64" and platform.freedesktop_os_release()["ID"] == "debian",
    ),
    "the history back to commit d77255b": ("clone", has_history),
    "MetalLB's own speakers": ("environment", METALLB.offered),
    "atheris": ("machine", lambda: platform.machine() == "x86_64" and sys.version_info < (3, 14)),
    "Chromium": ("machine", lambda: shutil.which("chromium", path=PATH) not in {None, "/snap/bin/chromium"}),
}
"""What a test may ask for with `offered`: by whom it is offered or not, and whether it is here."""
LEFT_OUT: Final = pytest.StashKey[Counter[str]]()
FAILED: Final = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Options of what is measured against MetalLB's own tests."""
    parser.addoption("--parity", action="store_true", help="write the outcome of tests with titles into docs/reference")
    parser.addoption("--parity-links", type=Path, metavar="FILE", help="write the titles of all tests into a file (JSON)")


def pytest_configure(config: pytest.Config) -> None:
    """Register the markers."""
    config.addinivalue_line("markers", "needs(*what): programs, files, or root, that the test cannot do without")
    config.addinivalue_line("markers", "parity(*titles): tests of MetalLB (tests/parity/titles.toml) that this one shows")
    config.addinivalue_line(
        "markers", "interop(*titles): cells of the BGP matrix (tests/parity/features.toml) that this one shows"
    )
    for page in PAGES:
        config.pluginmanager.register(Parity(page, config.getoption("--parity-links"), write=config.getoption("--parity")))
    config.addinivalue_line("markers", "offered(*what): what the test cannot do without and nobody can install; see OFFERED")
    config.stash[LEFT_OUT] = Counter()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out what this kernel or machine does not offer, and count it."""
    kept: list[pytest.Item] = []
    dropped: list[pytest.Item] = []
    for item in items:
        asked = {what for marker in item.iter_markers("offered") for what in marker.args}
        missing = sorted(what for what in asked if not OFFERED[what][1]())
        config.stash[LEFT_OUT].update(f"not offered by this {OFFERED[what][0]}: {what}" for what in missing[:1])
        (dropped if missing else kept).append(item)
    if dropped:
        config.hook.pytest_deselected(items=dropped)
        items[:] = kept


def pytest_collection_finish() -> None:
    """Modules and tests stay to the end, so the garbage collector need not look at them again."""
    gc.freeze()


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Tell the process that started this one, where tests run in several (pytest-xdist)."""
    counted = session.config.stash[LEFT_OUT]
    if (output := getattr(session.config, "workeroutput", None)) is not None:
        output["left_out"] = dict(counted)


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Take over what a worker left out; each of them looks at all tests, so they all say the same."""
    node.config.stash[LEFT_OUT] |= Counter(getattr(node, "workeroutput", {}).get("left_out", {}))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """List what was left out."""
    for what, tests in sorted(config.stash[LEFT_OUT].items()):
        terminalreporter.line(f"{what} ({tests} test{'s' if tests > 1 else ''})")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fail where something is missing, and say how to get it."""
    for marker in item.iter_markers("needs"):
        for what in marker.args:
            if what == "root":
                if os.geteuid() != 0:
                    pytest.fail("needs root; run make test with sudo", pytrace=False)
            elif not Path(what).exists() if what.startswith("/") else shutil.which(what, path=PATH) is None:
                pytest.fail(f"needs {what}; apt-get install {PACKAGES[what]} (make test does)", pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Remember that a test failed."""
    report = yield
    item.stash[FAILED] = report.failed
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Function) -> Generator[None, None, None]:
    """After a failure on a shared lab or cluster, end the fixtures of all scopes, so that the next test gets new ones."""
    spoiled = True
    try:
        yield
        spoiled = item.stash[FAILED]
    finally:
        if spoiled and {"lab", "shared_cluster"} & set(item.fixturenames):
            item.session._setupstate.teardown_exact(None)
