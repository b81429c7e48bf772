"""The former name of `python -m bench.startup_api_load`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("bench.startup_api_load", run_name="__main__")
