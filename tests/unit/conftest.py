"""These tests share the CPU with labs, so their event loop must not count the time in which it gets no CPU."""

from tests.support.idle_clock import pytest_asyncio_loop_factories

__all__ = ["pytest_asyncio_loop_factories"]
