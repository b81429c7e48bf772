"""`lbctl completion SHELL`: prints a shell completion script."""

from __future__ import annotations

import argparse
from typing import Final

from argcomplete.shell_integration import shellcode

from lbctl.options import EXIT_OK

# The last line of output, ":4", tells kubectl not to fall back to file names.
KUBECTL: Final = """#!/bin/sh
# For `kubectl lb`: save this as an executable named kubectl_complete-lb in your PATH.
kubectl-lb complete -- "$@" 2>/dev/null
echo :4"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    parser.epilog = "example: source <(lbctl completion bash)"
    parser.add_argument("shell", choices=("bash", "zsh", "fish", "kubectl"), help="a shell, or kubectl for `kubectl lb`")


def run(options: argparse.Namespace) -> int:
    """Print the script."""
    print(KUBECTL if options.shell == "kubectl" else shellcode(["lbctl"], shell=options.shell))
    return EXIT_OK
