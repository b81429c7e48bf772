"""What `python -m` runs in place of an old name whose row in table.py has arguments."""

import runpy
import sys

from metallb_py.old_names.table import NEW_NAMES

if __name__ == "__main__":
    old_name = __spec__.name  # runpy gives this code the spec of the module that the user has named.
    module, *arguments = NEW_NAMES[old_name].split()
    sys.argv[1:1] = arguments
    runpy.run_module(module, run_name="__main__", alter_sys=True)
