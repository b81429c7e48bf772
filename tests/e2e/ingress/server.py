"""The shop's web server, which runs in a Pod. The response to /N has N bytes and takes N seconds."""

import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        seconds = int(self.path.removeprefix("/") or 0)
        self.send_response(200)
        self.send_header("Content-Length", str(seconds))
        self.end_headers()
        for _ in range(seconds):
            time.sleep(1)
            self.wfile.write(b".")


class Server(ThreadingHTTPServer):
    request_queue_size = 128


if __name__ == "__main__":
    Server(("", 8080), Handler).serve_forever()
