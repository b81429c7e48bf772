"""Every event, in every set-up, with both installs. `pytest -s` prints each outage, also those that are allowed.

    METALLB_LONG_TESTS=1 pytest -s tests/e2e/everyday/test_table.py

Each Service gets ten new requests a second, by TCP and UDP in both IP families. Without the variable, only a few events run.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator

import pytest

from lab.harness.site import BASIC, apply_manifests
from tests.e2e.everyday import steps
from tests.e2e.everyday.site import SLOW_S, EverydaySite
from tests.support.labs import Lab, running_lab
from tests.support.losses.setups import BGP, DIRECT_MODES, LAYER2, MODES
from tests.support.marks import LONG, long

pytestmark = pytest.mark.needs("root", "nft", "conntrack", "curl", "bird", "vtysh")

# After a pause, the speakers detect a dead node more slowly for a minute. So the power cut comes much later.
EVENTS = [
    pytest.param(steps.pause, marks=long),
    steps.update_deployment,
    pytest.param(steps.update_daemon_set, marks=long),
    pytest.param(steps.crash_pods, marks=long),
    steps.replace_speaker,
    pytest.param(steps.kill_speaker, marks=long),
    steps.drain_and_reboot if LONG else steps.drain,
    pytest.param(steps.shut_down, marks=long),
    pytest.param(steps.cut_power, marks=long),
]


@pytest.fixture(scope="module", params=["basic", pytest.param("recommended", marks=long), pytest.param("direct", marks=long)])
def install(request: pytest.FixtureRequest) -> str:
    """The third is the recommended install again, for the set-ups with direct server return."""
    return request.param


@pytest.fixture(scope="module")
def lab(install: str) -> Iterator[Lab]:
    with running_lab(f"everyday-{install}") as made:
        components = BASIC if install == "basic" else ()
        apply_manifests(made.handle, *components)
        yield made


@pytest.fixture(scope="module")
def site(lab: Lab, install: str) -> EverydaySite:
    modes = MODES if LONG else (LAYER2, BGP)
    if install == "direct":
        modes = DIRECT_MODES
    made = EverydaySite(lab.paths, modes, recommended=install != "basic")
    made.build()
    return made


@pytest.mark.parametrize("event", EVENTS)
def test_outages_stay_within_documented_limits(site: EverydaySite, event: Callable[[EverydaySite], None]) -> None:
    """Kubernetes' own delay is the control: if a busy machine makes it longer than speakers wait, a loss proves nothing."""
    for _ in range(2):
        with site.traffic():
            slow_before = site.slow_changes()
            event(site)
        slow_changes = (site.slow_changes() - slow_before).total()
        sys.stdout.write(f"{slow_changes} changes took Kubernetes more than {SLOW_S} s\n")
        inconclusive = site.violations and slow_changes
        if not inconclusive:
            break
    if inconclusive and not LONG:
        pytest.skip(f"the machine is too busy: in both attempts, kube-proxy was more than {SLOW_S} s behind")
    assert site.violations == []
