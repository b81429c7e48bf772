"""Marks that tests in several directories share."""

import os

import pytest

long = pytest.mark.skipif(os.environ.get("METALLB_LONG_TESTS") != "1", reason="long test: set METALLB_LONG_TESTS=1")
