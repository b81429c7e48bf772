"""Lists the benchmarks by subject, or runs one. Most need root, and all need an idle host."""

from __future__ import annotations

import argparse
import ast
import asyncio
import importlib
import inspect
import pkgutil
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from lab.bench.support.isolation import leave_host_network
from lab.paths import LabError
from lab.supervision.lifecycle import PrerequisiteError

COMMAND: Final = "python -m lab.bench"
SUBJECTS: Final = ("failover", "cost", "scale")
_FOLDER: Final = Path(__file__).parent


class _Help(argparse.RawDescriptionHelpFormatter, argparse.ArgumentDefaultsHelpFormatter):
    """Keeps the lines of a docstring, and names the defaults."""


def benchmarks(subject: str) -> dict[str, str]:
    """Return the module of each benchmark by its name, without importing it."""
    modules = [module.name for module in pkgutil.iter_modules([str(_FOLDER / subject)])]
    return {module.replace("_", "-"): f"lab.bench.{subject}.{module}" for module in modules}


def _summary(module: str) -> str:
    path = _FOLDER.joinpath(*module.split(".")[2:])
    source = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
    docstring = ast.get_docstring(ast.parse(source.read_text(encoding="utf-8")))
    assert docstring is not None
    return docstring.partition("\n")[0]


def _listing() -> str:
    lines = []
    for subject in SUBJECTS:
        lines.append(f"\n{subject}: {_summary(f'lab.bench.{subject}')}")
        lines += [f"  {name:22}{_summary(module)}" for name, module in benchmarks(subject).items()]
    return "\n".join(lines)


def _run(name: str, module: str, words: Sequence[str]) -> int:
    benchmark = importlib.import_module(module)
    parser = argparse.ArgumentParser(prog=f"{COMMAND} {name}", description=benchmark.__doc__, formatter_class=_Help)
    benchmark.add_arguments(parser)
    options = parser.parse_args(words)
    try:
        if hasattr(benchmark, "DOWNLOAD"):
            benchmark.DOWNLOAD()
        if hasattr(benchmark, "prepare"):
            benchmark.prepare(options)
        leave_host_network()
        signal.signal(signal.SIGTERM, signal.default_int_handler)  # Like Ctrl-C, so that labs and namespaces are removed.
        succeeded = benchmark.run(options)
        if inspect.iscoroutine(succeeded):
            succeeded = asyncio.run(succeeded)
    except argparse.ArgumentTypeError as error:
        parser.error(str(error))
    except (LabError, PrerequisiteError) as error:
        sys.exit(str(error))
    return 1 if succeeded is False else 0


def main(words: Sequence[str]) -> int:
    """Return the exit status."""
    if not words or words[0] in {"-h", "--help"}:
        print(f"usage: {COMMAND} NAME [--help]\n\n{__doc__}\n{_listing()}")
        return 0
    name = words[0].replace("_", "-")
    for subject in SUBJECTS:
        if module := benchmarks(subject).get(name):
            return _run(name, module, words[1:])
    print(f"There is no benchmark {words[0]!r}. `{COMMAND}` lists them.", file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
