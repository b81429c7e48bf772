"""Marks that tests in several directories share."""

import os

import pytest

core = pytest.mark.tier("core")
"""For `make test`, whatever the folder."""
system = pytest.mark.tier("system")
"""For `make test-system`, whatever the folder."""

LONG = os.environ.get("METALLB_LONG_TESTS") == "1"
long = pytest.mark.opt_in(LONG, reason="long test: set METALLB_LONG_TESTS=1")
upgrade = pytest.mark.opt_in(os.environ.get("METALLB_UPGRADE_TESTS") == "1", reason="upgrade: set METALLB_UPGRADE_TESTS=1")

recommended = pytest.mark.components()
"""For tests on the shared cluster: the manifests as they are. Without a `components` mark, it has the basic install."""
