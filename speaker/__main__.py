"""`python -m speaker`: runs speaker/main.py, whose libraries import lazily."""

from __future__ import annotations

import sys

from metallb_py.bootstrap.lazy_imports import lazy_libraries

with lazy_libraries():
    from speaker.main import main

if __name__ == "__main__":
    sys.exit(main())
