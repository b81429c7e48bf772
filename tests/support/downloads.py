"""Says what must be downloaded before the selected tests run, because they have no network. All of it is cached."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import pytest

from lab.cluster import binaries, downloads
from lab.network.topology import Cni
from tests.support import guest_image
from tests.support.guest_kernel import RESULTS_VARIABLE, GuestTest
from tests.support.needs import lacking
from tests.support.networks import firewalls
from tests.support.programs import METALLB, ROOT
from tests.support.tiers import SYSTEM, tier_of, turned_off

KUBERNETES: Final = os.environ.get("METALLB_KUBERNETES", binaries.KUBERNETES)
"""The version for tests/cluster."""
PROXY_MODE: Final = os.environ.get("METALLB_PROXY_MODE", "iptables")
CNI: Final = Cni(os.environ.get("METALLB_CNI", Cni.FLANNEL))
USE_HELM_3: Final = ("test_switch.py", "test_extra_objects.py", "test_helm.py")
USE_FIREWALLS: Final = ("test_node_profiles.py", "test_api_ip_profiles.py")


def needed_by(items: Sequence[pytest.Item]) -> Iterator[Callable[[], object]]:
    """Yield functions that fill the cache, or raise PrerequisiteError."""
    tests = [item for item in items if item.path.is_relative_to(ROOT) and not turned_off(item)]
    in_guest = RESULTS_VARIABLE in os.environ
    if in_guest or not tests:
        return
    system_tests = [test for test in tests if tier_of(test) == SYSTEM]

    if "lab.apiserver.server" in sys.modules:
        yield downloads.for_api_server
    if system_tests:
        yield binaries.install
    if any(test.path.name == "test_traefik_routing.py" for test in tests):
        yield binaries.traefik
    if any(test.path.name in USE_HELM_3 for test in system_tests):
        yield binaries.oldest_helm
    if lacking("root"):
        return
    if any(test.nodeid.startswith(("tests/e2e/", "tests/interop/")) for test in tests):
        yield downloads.for_lab
    if any(test.nodeid.startswith("tests/cluster/") for test in tests):
        yield lambda: downloads.for_cluster(KUBERNETES)
        yield lambda: downloads.for_cni(CNI)
        yield binaries.kubeadm
    if any(test.path.name == "test_leaving_ingress_nginx.py" for test in tests):
        yield binaries.traefik
    if any(isinstance(test, GuestTest) for test in tests):
        yield guest_image.unpacked
    if any(test.path.name in USE_FIREWALLS for test in system_tests):
        yield firewalls.unpacked
    if METALLB.may_build and not METALLB.named and any(map(_runs_metallb, system_tests)):
        yield METALLB.build_all


def _runs_metallb(test: pytest.Item) -> bool:
    module = test.getparent(pytest.Module).obj
    return getattr(module, "METALLB", None) is METALLB
