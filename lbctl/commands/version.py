"""`lbctl version`: prints the version of lbctl, and the images that the installation runs."""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections import Counter
from typing import Any, Final

from lbctl.facts import api, connect, installation, interruptible
from lbctl.options import (
    EXIT_OK,
    CommandError,
    add_connection_flags,
    add_installation_flag,
    add_output_flag,
    credentials,
)
from lbctl.output.formats import format_data, format_message
from lbctl.output.terminal import progress
from metallb_py.bootstrap.version import VERSION
from metallb_py.kube.access import CredentialsError
from metallb_py.kube.errors import KubeError

TIMEOUT_S: Final = 10.0


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    parser.epilog = "example: lbctl version"
    parser.add_argument("--client", action="store_true", help="do not contact the cluster")
    add_output_flag(parser)
    add_installation_flag(parser)
    add_connection_flags(parser)


async def _images(options: argparse.Namespace) -> dict[str, Any]:
    """Return the number of Pods for each component and image."""
    login = credentials(options)
    async with connect.client_for(login) as client, asyncio.timeout(TIMEOUT_S):
        lb_namespace = options.metallb_namespace or await installation.find(client, login.namespace())
        daemons = await api.read_daemons(client, lb_namespace)
    counts = Counter((daemon.component, daemon.image) for daemon in daemons)
    if not counts:
        raise CommandError(f"no controller or speaker in namespace {lb_namespace}; see --metallb-namespace")
    images = [{"component": component, "image": image, "pods": count} for (component, image), count in sorted(counts.items())]
    return {"cluster": api.cluster_name(login), "images": images}


def run(options: argparse.Namespace) -> int:
    """Print the versions. An unreachable cluster is no error: lbctl is often installed first."""
    versions: dict[str, Any] = {"lbctl": VERSION, "cluster": None, "images": None}
    if not options.client:
        try:
            with progress("lbctl version: reading the cluster"):
                versions |= interruptible.run(_images(options))
        except (CommandError, CredentialsError, KubeError, TimeoutError) as error:
            why = str(error) or "the API server timed out"
            print(format_message(f"installed version unknown: {why}"), file=sys.stderr)
    if options.output in {"json", "yaml"}:
        print(format_data(versions, options.output))
        return EXIT_OK
    print(f"lbctl {VERSION}")
    if versions["cluster"]:
        print(format_message(f"cluster: {versions['cluster']}"))
    for entry in versions["images"] or ():
        print(format_message(f"{entry['component']}: {entry['image']} (Pods: {entry['pods']})"))
    return EXIT_OK
