"""The program of a site's first tier. For each request it looks up the second tier's name, and asks that on a new connection.

It uses the C library's resolver and retries nothing. A Pod gets this file as text, so it imports only the standard library.
"""

import socket
import threading
from contextlib import suppress
from typing import Final

SECOND_TIER: Final = "backend.default.svc.cluster.local"
TIMEOUT_S: Final = 3.0


def _ask_second_tier() -> bytes:
    """Return the body of its answer."""
    with socket.socket() as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect((f"{SECOND_TIER}.", 80))
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        with connection.makefile("rb") as response:
            _, _, body = response.read().partition(b"\r\n\r\n")
    return body


def _response(request: bytes) -> bytes:
    try:
        body = _ask_second_tier()
        status = "200 OK"
    except OSError as error:
        body = f"{error}\n".encode()
        status = "502 Bad Gateway"
    head = f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n\r\n".encode()
    return head if request.startswith(b"HEAD") else head + body


def _serve(client: socket.socket) -> None:
    with client, suppress(OSError):
        while request := client.recv(4096):
            client.sendall(_response(request))


if __name__ == "__main__":
    listener = socket.create_server(("", 80))
    while True:
        accepted, _ = listener.accept()
        threading.Thread(target=_serve, args=(accepted,)).start()
