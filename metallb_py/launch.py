"""The commands that pip installs. The wheel has our other packages in PRIVATE (docs/development/decisions/0001)."""

import importlib
import sys
from pathlib import Path
from typing import Final

PRIVATE: Final = Path(__file__).with_name("private")
"""Missing in an editable installation, which has the checkout on its path."""


def lbctl() -> object:
    """Run `lbctl` or `kubectl-lb`."""
    return _run("lbctl.__main__")


def program() -> object:
    """Run `metallb-py`, which starts a daemon."""
    return _run("lbctl.entry")


def lab() -> object:
    """Run `metallb-py-lab`."""
    return _run("lab.__main__")


def _run(module: str) -> object:
    """Call a module's main(). Our packages come first in this process, whatever else is installed under their names."""
    if PRIVATE.is_dir():
        sys.path.insert(0, str(PRIVATE))
    return importlib.import_module(module).main()
