"""Marks that tests in several directories share."""

import os

import pytest

LONG = os.environ.get("METALLB_LONG_TESTS") == "1"
long = pytest.mark.skipif(not LONG, reason="long test: set METALLB_LONG_TESTS=1")
recommended = pytest.mark.components("recommended")
