"""The entry point of `python -m speaker`: reads the settings, then runs the speaker until it is signalled.

The exit status is 0 after SIGTERM or SIGINT, and 1 if a setting or the credentials are invalid.
"""

from __future__ import annotations

import os
import resource
import sys
from functools import partial

from config.text import LINE_MAX, sanitize
from metallb_py.bootstrap.flags import FlagError, exit_on_error, exit_with_error
from metallb_py.bootstrap.lazy_imports import lazy_libraries
from metallb_py.bootstrap.sockets import require_sockets
from metallb_py.kube.auth import Credentials, CredentialsError
from metallb_py.telemetry import tasks
from metallb_py.telemetry.log import configure, get_logger
from speaker import settings as speaker_settings
from speaker.processes.preload import loading_exabgp

PROGRAM = "speaker"
DESCRIPTORS_WANTED = 65_536
"""The limit of open files to ask for.

Enough for any cluster. It is not higher because child processes inherit it, and some iterate over all descriptors.
"""


def main() -> int:
    """Run the speaker; return the exit status."""
    with exit_on_error(PROGRAM, speaker_settings.FLAGS):
        settings = speaker_settings.read(sys.argv[1:], os.environ)
    require_sockets(PROGRAM)
    try:
        credentials = Credentials.from_environment(settings.kubeconfig)
    except CredentialsError as error:
        exit_with_error(PROGRAM, FlagError(str(error)))
    namespace = settings.namespace or credentials.namespace()
    if not namespace:
        exit_with_error(PROGRAM, FlagError("the namespace is not set: use --namespace or METALLB_NAMESPACE"))
    configure(settings.log_level, component=PROGRAM, plain=partial(sanitize, longest=LINE_MAX))

    with loading_exabgp(settings.bgp_starter, credentials, namespace), lazy_libraries():
        from speaker.run import run  # noqa: PLC0415 - The rest of the speaker loads at the same time as ExaBGP.

    log = get_logger(PROGRAM)
    log.info("speaker_started", node=settings.node_name, namespace=namespace, server=credentials.access.server)
    for flag in settings.not_in_effect:
        log.warning("option_not_in_effect", option=flag.key, reason=flag.no_effect)
    raise_descriptor_limit()
    tasks.run(run(settings, credentials, namespace))
    log.info("speaker_stopped")
    return 0


def raise_descriptor_limit() -> None:
    """Raise RLIMIT_NOFILE: containers start with 1,024 descriptors, too few for memberlist in a large cluster."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = DESCRIPTORS_WANTED if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_WANTED)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
