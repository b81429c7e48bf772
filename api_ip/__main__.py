"""`python -m api_ip`: runs api_ip/main.py, whose libraries import lazily."""

from __future__ import annotations

import sys

from metallb_py.bootstrap.lazy_imports import lazy_libraries

with lazy_libraries():
    from api_ip.main import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
