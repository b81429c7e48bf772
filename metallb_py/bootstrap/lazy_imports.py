"""Reduces a program's start time and memory: a library loads its parts only when it uses them (PEP 810)."""

from __future__ import annotations

import gc
import importlib.util
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

OURS: Final = {"__main__", "api_ip", "config", "controller", "lab", "lbctl", "memberlist", "metallb_py", "speaker", "tools"}
FAILOVER_PACKAGES: Final = {"asyncio", "linecache", "logging", "msgspec", "structlog", "subprocess", "traceback"}
FAILOVER_MODULES: Final = ("aiohttp.client_reqrep", "pyroute2.iproute.linux", "pyroute2.requests.")
"""A failover, or the report of an error, runs these. Their imports stay eager, because a late one stalls the event loop."""
CA_FILE_VARIABLE: Final = "SSL_CERT_FILE"
YOUNG_OBJECTS_ONLY: Final = (5_000, 1_000_000, 1_000_000)
"""Thresholds of the garbage collector at which it never gets to the older generations."""


@contextmanager
def lazy_libraries() -> Iterator[None]:
    """Make the imports lazy in each library that the `with` block loads. Python 3.14 loads them as usual.

    - The garbage collector looks at each object only once, and the survivors are frozen: modules are never garbage.
    - aiohttp would load all system CA certificates for a default context that we never use.
    - structlog would import rich to colour tracebacks. It does so in a `try` block, where no import is lazy.
    - pyroute2's __init__ puts all its classes into a list, which loads them. So it is skipped, and we import submodules.
    """
    ca_file = os.environ.get(CA_FILE_VARIABLE)
    os.environ[CA_FILE_VARIABLE] = os.devnull
    sys.modules.setdefault("rich", None)  # type: ignore[arg-type] # Importing it now raises ImportError.
    skipped = None if "pyroute2" in sys.modules else importlib.util.find_spec("pyroute2")
    if skipped:
        sys.modules["pyroute2"] = importlib.util.module_from_spec(skipped)
    thresholds = gc.get_threshold()
    gc.set_threshold(*YOUNG_OBJECTS_ONLY)
    if sys.version_info >= (3, 15):
        sys.set_lazy_imports_filter(_may_be_lazy)
        sys.set_lazy_imports("all")
    try:
        yield
    finally:
        if sys.version_info >= (3, 15):
            sys.set_lazy_imports("normal")
        gc.freeze()
        gc.set_threshold(*thresholds)
        if sys.modules["rich"] is None:
            del sys.modules["rich"]
        if skipped:  # A later import gets the whole package.
            del sys.modules["pyroute2"]
        if ca_file is None:
            del os.environ[CA_FILE_VARIABLE]
        else:
            os.environ[CA_FILE_VARIABLE] = ca_file


def _may_be_lazy(importer: str | None, *_what: object) -> bool:
    module = importer or "__main__"
    package, _, _ = module.partition(".")
    return not (package in OURS or package in FAILOVER_PACKAGES or module.startswith(FAILOVER_MODULES))
