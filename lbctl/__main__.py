"""Runs a subcommand (lbctl/commands/), and turns every failure into a message and an exit status."""

from __future__ import annotations

import io
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import ExitStack, nullcontext

from config.suggestions import nearest
from config.text import MESSAGE_MAX, sanitize
from lbctl.commands import HIDDEN, SUBCOMMANDS, build_parser
from lbctl.commands.leading_flags import for_completion, subcommand_first
from lbctl.options import EXIT_ERROR, EXIT_OK, CommandError, cluster_flags
from lbctl.output import advice
from lbctl.output.terminal import guarded
from metallb_py.bootstrap.lazy_imports import lazy_libraries
from metallb_py.kube.access import CredentialsError
from metallb_py.kube.errors import KubeError


def main(argv: Sequence[str] | None = None) -> int:
    """Run lbctl; return the exit status. LBCTL_DEBUG=1 shows the traceback of an internal error."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # Object fields may hold characters that the terminal cannot encode.
            stream.reconfigure(errors="backslashreplace")
    arguments = subcommand_first(sys.argv[1:] if argv is None else argv)
    with ExitStack() as until_exit:
        return _run(arguments, until_exit, own_process=argv is None)


def _run(arguments: list[str], until_exit: ExitStack, *, own_process: bool) -> int:
    try:
        status = _dispatch(arguments, until_exit, own_process=own_process)
        sys.stdout.flush()
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Python flushes again at exit.
        return 128 + 13  # SIGPIPE, which Windows lacks.
    except KeyboardInterrupt:
        message = "interrupted"
        status = 128 + signal.SIGINT
    except (CommandError, CredentialsError, KubeError, OSError) as error:
        message = str(error) or type(error).__name__
        status = EXIT_ERROR
    except Exception as error:
        if os.environ.get("LBCTL_DEBUG"):
            raise
        message = _unexpected(error)
        status = EXIT_ERROR
    else:
        return status
    command = " ".join(["lbctl", *arguments[:1]])
    with guarded():
        print(advice.qualified(sanitize(f"{command}: {message}", MESSAGE_MAX)), file=sys.stderr)
    return status


def _unexpected(error: Exception) -> str:
    if isinstance(error, RecursionError):  # Aliases, patches and API objects can be deeper than any one file.
        return "a file or an object is nested too deeply; remove the deeply nested value"
    return f"internal error: {sanitize(repr(error))}; rerun with LBCTL_DEBUG=1 and report it"


def _complete() -> None:
    """Answer a shell, and exit. argcomplete takes the command line from the environment."""
    import argcomplete  # noqa: PLC0415 - only when a shell asks

    typed = os.environ["COMP_LINE"][: int(os.environ["COMP_POINT"])]
    finished, _, prefix = typed.rpartition(" ")
    words = for_completion(finished.split()[1:], prefix)
    line = " ".join(["lbctl", *words, prefix])
    os.environ.update(COMP_LINE=line, COMP_POINT=str(len(line)))
    argcomplete.autocomplete(build_parser(words[:1]))


def _dispatch(arguments: list[str], until_exit: ExitStack, *, own_process: bool) -> int:
    if "_ARGCOMPLETE" in os.environ:
        _complete()
    if arguments in ([], ["-h"], ["--help"], ["help"]):
        build_parser(()).print_help(sys.stdout if arguments else sys.stderr)
        return EXIT_OK if arguments else EXIT_ERROR
    if arguments[0] == "help":
        arguments = [*arguments[1:], "--help"]
    name = arguments[0]
    if name not in SUBCOMMANDS | HIDDEN and not name.startswith("-"):
        similar = nearest(name, SUBCOMMANDS)
        guess = f"did you mean {similar[0]!r}? " if similar else ""
        print(f"lbctl: unknown subcommand {name!r}; {guess}run `lbctl --help` for usage", file=sys.stderr)
        return EXIT_ERROR
    with lazy_libraries() if own_process else nullcontext():  # lazy_libraries() changes the state of the whole process.
        parser = build_parser([name])
    options = parser.parse_args(arguments)
    until_exit.enter_context(advice.for_cluster(cluster_flags(options)))  # An error's message may advise a command too.
    with guarded():  # This escapes control characters. The parser stays outside, as it prints colours since Python 3.14.
        status: int = options.run(options)
    return status


if __name__ == "__main__":
    sys.exit(main())
