#!/usr/bin/python3 -IS
"""The entry point of the image's containers: `metallb-py controller|speaker|bgp|api-ip|lbctl` replaces itself with that program.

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
    "lbctl": ("cli",),
}
"""Program → its module and default arguments."""
DAEMONS = {"api_ip", "controller", "speaker", "speaker.spawner"}
"""The modules that start with SIGTERM blocked; see bootstrap/signals.py."""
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

    Without -P, Python would prefer a cli.py or config.py in the current directory to our packages.
    """
    if name in MODULES:
        program, rest = name, list(arguments)
    elif arguments and arguments[0] in MODULES:
        program, rest = arguments[0], list(arguments[1:])
    elif arguments and arguments[0] in {"python", "python3"}:
        return [python, *arguments[1:]]
    elif "--version" in arguments or "-version" in arguments:
        return [python, "-P", "-m", "bootstrap.version"]
    elif arguments and arguments[0].startswith("-") and arguments[0] not in {"-h", "--help"}:
        on_a_node = environment.get("METALLB_NODE_NAME") or any(one.startswith("--node-name") for one in arguments)
        program, rest = "speaker" if on_a_node else "controller", list(arguments)
        if not environment.get("KUBERNETES_SERVICE_HOST") and not _has_known_flag(program, rest):
            return None
    else:
        return None
    if program == "bgp" and "--version" in rest:
        return [python, "-P", "-m", "bootstrap.version"]
    module, *usual = MODULES[program]
    return [python, "-P", "-m", module, *(rest or usual)]


def _has_known_flag(daemon: str, arguments: Sequence[str]) -> bool:
    """Whether the daemon knows one of the flags. It ignores unknown ones, so a guess like `-V` would start it."""
    if sys.flags.no_site:
        importlib.import_module("site").main()
    known = {flag.name for flag in importlib.import_module(f"{daemon}.settings").FLAGS if flag.name}
    return any(one.startswith("-") and one.lstrip("-").partition("=")[0] in known for one in arguments)


def main() -> None:
    """Exec the program; exit with status 2 if there is none."""
    found = command(os.path.basename(sys.argv[0]), sys.argv[1:], os.environ, sys.executable)  # noqa: PTH119 - pathlib takes longer than all the rest
    if found is None:
        asked = sys.argv[1:2] in (["-h"], ["--help"])
        (sys.stdout if asked else sys.stderr).write(USAGE)
        sys.exit(0 if asked else 2)
    if found[1:3] == ["-P", "-m"] and DAEMONS.intersection(found[3:4]):
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    os.execv(found[0], found)  # noqa: S606 - no shell is wanted


if __name__ == "__main__":
    main()
