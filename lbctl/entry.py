#!/usr/bin/python3 -IS
"""The containers' entry point: `metallb-py controller|speaker|bgp|api-ip|lbctl` replaces itself with that program.

With flags only, as in MetalLB's manifests, the environment decides which daemon to run. Called under the name of a program
(/speaker, lbctl), it runs that program. It imports next to nothing, because every container starts through it.
"""

import importlib
import os
import signal
import sys
from collections.abc import Mapping, Sequence

MODULES = {
    "controller": ("controller",),
    "speaker": ("speaker",),
    "bgp": ("speaker.spawner", "/run/bgp/exabgp", "/run/bgp/starter.sock"),
    "api-ip": ("api_ip",),
    "lbctl": ("lbctl",),
}
"""Program → its module and default arguments."""
DAEMONS = {"api_ip", "controller", "speaker", "speaker.spawner"}
"""The modules that start with SIGTERM blocked; see metallb_py/bootstrap/signals.py."""
USAGE = """usage: metallb-py PROGRAM [...]

  controller  allocate IPs to LoadBalancer Services
  speaker     announce those IPs, on every node
  bgp         run BGP and BFD for the speaker in the same Pod
  api-ip      keep a highly available IP for the API server, on every control plane node
  lbctl       inspect and troubleshoot an installation
  --version   print the version

Without PROGRAM, flags start the speaker if METALLB_NODE_NAME or --node-name is set, else the controller.
Outside a Pod, at least one of the flags must be known to that daemon.
example: metallb-py lbctl check pools.yaml
"""


def command(name: str, arguments: Sequence[str], environment: Mapping[str, str], python: str) -> list[str] | None:
    """Return the command line for a call; None if it is not clear which program to run.

    Without -P, Python would prefer a config.py or speaker.py in the current directory to our packages.
    """
    first = arguments[0] if arguments else ""
    rest = list(arguments)
    if name in MODULES:
        program = name
    elif first in MODULES:
        program = rest.pop(0)
    elif first in {"python", "python3"}:
        return [python, *arguments[1:]]
    elif "--version" in arguments or "-version" in arguments:
        return [python, "-P", "-m", "metallb_py.bootstrap.version"]
    elif first.startswith("-") and first not in {"-h", "--help"}:
        has_node_flag = any(argument.startswith("--node-name") for argument in arguments)
        on_a_node = environment.get("METALLB_NODE_NAME") or has_node_flag
        program = "speaker" if on_a_node else "controller"
        if not environment.get("KUBERNETES_SERVICE_HOST") and not _has_known_flag(program, rest):
            return None
    else:
        return None
    if program == "bgp" and "--version" in rest:
        return [python, "-P", "-m", "metallb_py.bootstrap.version"]
    module, *defaults = MODULES[program]
    return [python, "-P", "-m", module, *(rest or defaults)]


def _has_known_flag(daemon: str, arguments: Sequence[str]) -> bool:
    """Whether the daemon knows one of the flags. It ignores unknown ones, so a guess like `-V` would start it."""
    if sys.flags.no_site:
        importlib.import_module("site").main()
    settings = importlib.import_module(f"{daemon}.settings")
    known = {flag.name for flag in settings.FLAGS if flag.name}
    given = {argument.lstrip("-").partition("=")[0] for argument in arguments if argument.startswith("-")}
    return not known.isdisjoint(given)


def _export_private_folder() -> None:
    """In a wheel, let the next interpreter find our packages; see metallb_py/launch.py."""
    root = os.path.dirname(os.path.dirname(__file__))  # noqa: PTH120 - pathlib takes longer than all the rest
    if root.endswith(f"metallb_py{os.sep}private"):
        inherited = os.environ.get("PYTHONPATH")
        os.environ["PYTHONPATH"] = f"{root}{os.pathsep}{inherited}" if inherited else root


def main() -> None:
    """Exec the program; exit with status 2 if there is none."""
    name = os.path.basename(sys.argv[0])  # noqa: PTH119 - pathlib takes longer than all the rest
    words = command(name, sys.argv[1:], os.environ, sys.executable)
    if words is None:
        asked_for_help = sys.argv[1:2] in (["-h"], ["--help"])
        stream = sys.stdout if asked_for_help else sys.stderr
        stream.write(USAGE)
        sys.exit(0 if asked_for_help else 2)
    runs_daemon = words[1:3] == ["-P", "-m"] and DAEMONS.intersection(words[3:4])
    if runs_daemon:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    _export_private_folder()
    os.execv(words[0], words)  # noqa: S606 - no shell is wanted


if __name__ == "__main__":
    main()
