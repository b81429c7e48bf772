"""Start the helper as ExaBGP would, and hand the other ends of its pipes to the test, which plays ExaBGP from then on."""

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path


def main() -> None:
    config = Path(sys.argv[-1]).read_text(encoding="utf-8")
    found = re.search(r"run (.+);", config)
    assert found is not None, config
    helper = subprocess.Popen(shlex.split(found[1]), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert helper.stdin is not None
    assert helper.stdout is not None
    with socket.socket(socket.AF_UNIX) as test:
        test.connect(os.environ["EXABGP_STAGE"])
        socket.send_fds(test, [b"F"], [helper.stdin.fileno(), helper.stdout.fileno()])
        helper.stdin.close()
        helper.stdout.close()
        if last_words := test.recv(1000):  # Nothing comes before the test wants this process to end.
            sys.stderr.write(last_words.decode())
            sys.exit(3)
    signal.pause()
