"""The API helper that ExaBGP starts: it passes its own pipes to the speaker, then sleeps.

ExaBGP runs `python -SE exabgp_relay.py`. The helper inherits ExaBGP's stderr, a socket over which supervisor.py receives the
pipes. It uses only the standard library, so that it starts quickly and stays small. It keeps running because ExaBGP checks that
its helper is alive.

This file keeps its path: the speaker names it to the bgp container, whose image may be of another release.
"""

from __future__ import annotations

import os
import socket


def main() -> None:
    """Send standard input, output and one end of a socket pair to the speaker; return when it closes that end."""
    ours, theirs = socket.socketpair()
    with theirs, socket.socket(fileno=2) as speaker:  # Closed here, so that the connection ends when ExaBGP ends.
        socket.send_fds(speaker, [b"\n"], [0, 1, theirs.fileno()])
    os.close(0)
    os.close(1)
    ours.recv(1)


if __name__ == "__main__":
    main()
