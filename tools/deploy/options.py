"""The command line. The Makefile passes each of its variables as the flag of the same name."""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path
from typing import Final

from config.networks import Network
from tools.deploy import image, spelling, values
from tools.deploy.shell import DeployError

SWITCH: Final = dict.fromkeys(("", "0", "false", "no", "n", "off"), False) | dict.fromkeys(
    ("1", "true", "yes", "y", "on"), True
)
QUOTES: Final = "\"'`\u2018\u2019\u201c\u201d"
FLAGS: Final = {
    "registry": "push the image there, as in registry.example.org/team",
    "nodes": "without a registry, copy the image to these SSH destinations",
    "pool": "create a layer 2 pool with these ranges or CIDRs",
    "ingress": "1 adds the bundled ingress-nginx",
    "values": f"the Helm values (default: {values.DEFAULT_FILE})",
    "context": "the kubeconfig context (default: the current one)",
    "skip-nodes": "go on without these nodes",
    "subnet": "the pool's subnet, if the nodes are not found to be in it",
    "builder": f"one of {', '.join(image.BUILDERS)} (default: the first that is installed)",
    "image-only": "1 delivers the image and installs nothing, as a migration from MetalLB needs",
    "dry-run": "1 shows the change, and stops",
    "verbose": "1 shows the commands",
    "overwrite": "replace what others have set for these values, POOL or OBJECTS; 1 stands for the file's values and OBJECTS",
    "skip-trial": "do not try the image on these nodes",
    "skip-services": "succeed even if these Services, as NAMESPACE/NAME, are no longer announced",
}
VARIABLES: Final = tuple(flag.upper().replace("-", "_") for flag in FLAGS)


@dataclass(frozen=True, slots=True)
class Options:
    """What the user has asked for."""

    registry: str
    nodes: Sequence[str]
    pool: Sequence[str]
    ingress: bool
    values: Path
    context: str
    skip_nodes: Sequence[str]
    subnets: Sequence[Network]
    builder: str
    names_values: bool
    """Whether VALUES is set, even to the default."""
    dry_run: bool
    verbose: bool
    overwrite: Sequence[str]
    skip_trial: Sequence[str]
    skip_services: Sequence[str]
    image_only: bool = False


def parse(arguments: Sequence[str]) -> Options:
    """Return the options; an empty value is the default."""
    parser = argparse.ArgumentParser(prog="python -m tools.deploy", description="Install or upgrade metallb-py.")
    for flag, description in FLAGS.items():
        parser.add_argument(f"--{flag}", default="", type=_trimmed, help=description)
    parser.add_argument("--make-variables", default="", help="the names of the variables on make's command line")
    parser.add_argument("--make-goals", default="", help="its other words")
    parser.add_argument("--makefiles", default="", help="the files that make has read")
    given = parser.parse_args(arguments)
    spelling.require_known(given.make_variables.split(), VARIABLES)
    spelling.require_targets(given.make_goals.split(), map(Path, given.makefiles.split()))
    if given.registry and given.nodes:
        raise DeployError(
            "both REGISTRY and NODES are set, perhaps in the environment", "Set one of them to nothing: REGISTRY="
        )
    if given.builder.lower() not in {"", *image.BUILDERS}:
        raise DeployError(f"BUILDER={given.builder} is unknown", f"Use one of {', '.join(image.BUILDERS)}.")
    try:
        subnets = [ip_network(word, strict=False) for word in _words(given.subnet)]
    except ValueError as error:
        raise DeployError(f"SUBNET is invalid: {error}", "Write it like 192.168.0.0/16.") from None
    return Options(
        registry=re.sub(r"^(https|oci|docker)://", "", given.registry),
        nodes=_nodes(given.nodes),
        pool=_entries(given.pool),
        ingress=_switch("INGRESS", given.ingress),
        values=Path(given.values or values.DEFAULT_FILE).expanduser(),
        context=given.context,
        skip_nodes=_nodes(given.skip_nodes),
        subnets=subnets,
        builder=given.builder.lower(),
        names_values=bool(given.values),
        image_only=_switch("IMAGE_ONLY", given.image_only),
        dry_run=_switch("DRY_RUN", given.dry_run),
        verbose=SWITCH.get(given.verbose.lower(), True),
        overwrite=_words(given.overwrite),
        skip_trial=_nodes(given.skip_trial),
        skip_services=_words(given.skip_services),
    )


def _switch(variable: str, text: str) -> bool:
    if text.lower() not in SWITCH:
        raise DeployError(f"{variable}={text} is neither 1 nor 0", f"Use {variable}=1, or omit it.")
    return SWITCH[text.lower()]


def _trimmed(text: str) -> str:
    return text.strip().strip(QUOTES)


def _entries(text: str) -> list[str]:
    """Split a list, which may be pasted from YAML or JSON. Spaces within an entry stay."""
    if text.startswith("[") and text.endswith("]"):
        text = text[1:-1]
    entries = [_trimmed(entry.strip().removeprefix("- ")) for entry in re.split(r"[,;\n]", text)]
    return [entry for entry in entries if entry]


def _words(text: str) -> list[str]:
    return [_trimmed(word) for entry in _entries(text) for word in entry.split()]


def _nodes(text: str) -> list[str]:
    """Split a list of nodes, which may be the output of `kubectl get nodes -o name`."""
    return [word.removeprefix("node/") for word in _words(text)]
