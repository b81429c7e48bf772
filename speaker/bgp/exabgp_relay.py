"""The API helper that ExaBGP starts: it passes its own pipes to the speaker, then sleeps.

ExaBGP writes events to its helper's stdin, and reads commands from its helper's stdout. The helper inherits
ExaBGP's stderr, which is a Unix socket to the speaker, and sends both pipes over it. From then on,
exabgp/supervisor.py talks to ExaBGP directly. The helper keeps running only because ExaBGP checks that it is alive.

ExaBGP runs `python -SE exabgp_relay.py`. It uses only the standard library, so that it starts quickly and stays small.

This file keeps its path: the speaker names it to the bgp container, whose image may be of another release.
"""

from __future__ import annotations

import os
import socket


def main() -> None:
    """Send standard input, output and one end of a socket pair to the speaker; return when it closes that end."""
    ours, theirs = socket.socketpair()
    # Close our copy of stderr afterwards, so that the speaker sees that socket close when ExaBGP exits.
    with theirs, socket.socket(fileno=2) as speaker:
        socket.send_fds(speaker, [b"\n"], [0, 1, theirs.fileno()])
    os.close(0)
    os.close(1)
    ours.recv(1)  # Sleep until the speaker closes `theirs`.


if __name__ == "__main__":
    main()
