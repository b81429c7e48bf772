"""Collects the facts for a read-only subcommand, from the API server, the daemons' /status, or both."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

from lbctl.facts import api, connect, daemons, installation, interruptible, sockets
from lbctl.facts.model import Facts, ReadFailure
from lbctl.options import DEFAULT_NAMESPACE, EXIT_ERROR, CommandError, credentials, has_connection_flags
from lbctl.output.formats import format_message
from lbctl.output.terminal import progress
from metallb_py.kube.auth import Credentials, CredentialsError
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError

API_SERVER = "the API server"
ExtraReader = Callable[[KubeClient, Facts], Awaitable[Facts]]
"""Reads additional facts for one subcommand."""


def run(
    subcommand: str, render: Callable[[Facts], int], options: argparse.Namespace, read_extra: ExtraReader | None = None
) -> int:
    """Collect the facts and return the exit status of `render`. Prints the cluster and the read failures to standard error."""
    with progress(f"lbctl {subcommand}: reading the cluster"):
        facts = collect_facts(options, read_extra)
    status = render(facts)
    print_sources(facts, status, options)
    return status


def print_sources(facts: Facts, status: int, options: argparse.Namespace) -> None:
    """Print the read failures and the cluster's name to standard error. With JSON or YAML, only if the result is unknown."""
    if options.output not in {"text", "wide"} and status != EXIT_ERROR:
        return
    sys.stdout.flush()
    for failure in facts.read_failures:
        if failure.crd_missing and options.pre:  # `doctor --pre` runs before the CRDs are installed.
            continue
        print(format_message(f"warning: cannot read {failure}"), file=sys.stderr)
    if facts.is_absent and not facts.read_failures and not options.pre:  # An uninstall has kept the pools.
        print(format_message(f"warning: {facts.not_installed}"), file=sys.stderr)
    print(format_message(f"cluster: {facts.cluster}"), file=sys.stderr)


def collect_facts(options: argparse.Namespace, read_extra: ExtraReader | None = None) -> Facts:
    """Return the facts. Sources in order of precedence: flags, $KUBECONFIG, local daemons, the default kubeconfig.

    Raises:
        CommandError: nothing could be read.
    """
    by_flags = has_connection_flags(options)
    by_kubeconfig = bool(os.environ.get("KUBECONFIG")) and not options.socket
    cluster_chosen = by_flags or by_kubeconfig
    paths = options.socket or []
    if not paths and not by_flags:
        paths = sockets.default_sockets()
    statuses, failures = sockets.query(paths)
    if not statuses:
        return _without_local_daemons(options, read_extra, failures, cluster_chosen=cluster_chosen)
    folder = os.path.commonpath([path.absolute() for path in paths])
    facts = Facts(lb_namespace=options.metallb_namespace or DEFAULT_NAMESPACE, cluster=f"local daemons at {folder}")
    in_pod = "KUBERNETES_SERVICE_HOST" in os.environ
    if cluster_chosen or (in_pod and not options.socket):
        try:
            facts = _from_api(options, read_extra, tuple(paths))
        except CommandError as error:
            if by_flags:
                raise
            failures.append(ReadFailure(API_SERVER, str(error)))
    return facts.with_statuses(statuses, failures)


def _without_local_daemons(
    options: argparse.Namespace, read_extra: ExtraReader | None, failures: list[ReadFailure], *, cluster_chosen: bool
) -> Facts:
    """Fall back to the API server, unless the user has asked only for sockets. `failures` are those of the sockets."""
    why = ", ".join(map(str, failures)) or f"no socket in {sockets.RUN_DIRECTORY}; see --socket"
    no_response = "no daemon responded: " + why
    if options.socket and not cluster_chosen:
        raise CommandError(no_response)
    try:
        facts = _from_api(options, read_extra, ())
    except CommandError as error:
        message = str(error) if cluster_chosen else f"{error}; {no_response}"
        raise CommandError(message) from error
    return facts.with_statuses((), failures if options.socket else ())


def _from_api(options: argparse.Namespace, read_extra: ExtraReader | None, paths: tuple[Path, ...]) -> Facts:
    """Read the API server, and the daemons by port-forward unless their sockets are used."""

    async def read(login: Credentials) -> Facts:
        async with connect.client_for(login) as client:
            lb_namespace = options.metallb_namespace or await installation.find(client, login.namespace())
            facts = await api.read(client, lb_namespace=lb_namespace, namespace=options.namespace)
            if not options.pre:
                facts = await installation.verified(client, facts)
            facts = replace(facts, cluster=api.cluster_name(login), sockets=paths)
            if not paths:
                facts = await daemons.query(client, facts)
            if read_extra is not None:
                facts = await read_extra(client, facts)
            return facts

    try:
        login = credentials(options)
        options.namespace = options.namespace or login.namespace() or "default"
        return interruptible.run(read(login))
    except (CredentialsError, KubeError) as error:
        raise CommandError(str(error)) from error
