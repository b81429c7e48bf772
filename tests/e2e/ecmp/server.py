"""The program of the Pods: it greets every TCP connection, and answers every request on it and every datagram.

An answer is a line with the Pod's node and the source IP that the Pod sees.
"""

import os
import selectors
import socket
import sys


def answer(client: tuple[str, ...]) -> bytes:
    source_ip = client[0].removeprefix("::ffff:")
    return f"{os.environ['NODE']} {source_ip}\n".encode()


def respond(connection: socket.socket, *, greeting: bool = False) -> bool:
    """Return whether the connection is still open."""
    try:
        if not greeting and not connection.recv(16):
            return False
        connection.send(answer(connection.getpeername()))
    except OSError:
        return False
    return True


def serve(port: int) -> None:
    datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    datagrams.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_000_000)
    datagrams.bind(("::", port))
    listener = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True, backlog=4096)
    sockets = selectors.DefaultSelector()
    sockets.register(datagrams, selectors.EVENT_READ)
    sockets.register(listener, selectors.EVENT_READ)
    while True:
        for key, _ in sockets.select():
            if key.fileobj is datagrams:
                _, client = datagrams.recvfrom(16)
                datagrams.sendto(answer(client), client)
            elif key.fileobj is listener:
                connection, _ = listener.accept()
                sockets.register(connection, selectors.EVENT_READ)
                respond(connection, greeting=True)
            elif not respond(key.fileobj):
                sockets.unregister(key.fileobj)
                key.fileobj.close()


if __name__ == "__main__":
    serve(int(sys.argv[1]))
