"""Imports the module that its argument names, and prints the packages that this loads and the memory in MiB, as JSON."""

import importlib
import json
import sys
from pathlib import Path


def loaded_packages():
    with_file = [name for name, module in sys.modules.items() if getattr(module, "__file__", None)]
    return {name.partition(".")[0] for name in with_file} - sys.stdlib_module_names


def resident_mib():
    _, _, rest = Path("/proc/self/status").read_text(encoding="utf-8").partition("VmRSS:")
    return int(rest.split()[0]) // 1024


if __name__ == "__main__":
    before = loaded_packages()
    importlib.import_module(sys.argv[1])
    json.dump([sorted(loaded_packages() - before), resident_mib()], sys.stdout)
