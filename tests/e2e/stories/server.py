"""The program of the Pods: it greets every TCP connection, and answers every request on it and every datagram.

An answer has the Pod's name, the time when this process started, and the client's IP and port as the Pod sees them. So it changes
if a flow reaches another process, or comes through another node. The arguments are the port, and how long to serve after SIGTERM.
"""

import os
import selectors
import signal
import socket
import sys
import time

NAME = f"{os.environ.get('HOSTNAME')} {time.monotonic():.3f}"


def answer(client: tuple[str, int]) -> bytes:
    source_ip = client[0].removeprefix("::ffff:")
    return f"{NAME} {source_ip} {client[1]}\n".encode()


def respond(connection: socket.socket, *, greeting: bool = False) -> bool:
    """Return whether the connection is still open."""
    try:
        if not greeting and not connection.recv(16):
            return False
        connection.send(answer(connection.getpeername()))
    except OSError:
        return False
    return True


def serve(port: int, pre_stop_s: float) -> None:
    signal.signal(signal.SIGTERM, lambda *_: signal.setitimer(signal.ITIMER_REAL, pre_stop_s))
    signal.signal(signal.SIGALRM, lambda *_: os._exit(0))
    datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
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
    serve(int(sys.argv[1]), float(sys.argv[2]))
