"""The former name of `python -m bench.list_memory`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("bench.list_memory", run_name="__main__")
