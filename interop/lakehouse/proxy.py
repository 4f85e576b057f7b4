"""An HTTP proxy that lets a test hold, lose or falsify one exchange, or refuse all."""

import contextlib
import http.client
import queue
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from brokers import TIMEOUT_S
from servers import Exporter


class Exchange(BaseHTTPRequestHandler):
    server: "Proxy"

    def serve(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        self.body = self.rfile.read(length)
        if len(self.body) < length:
            return
        if self.server.is_down:
            self.server.refused += 1
            self.fail(503)
        elif self.server.catches(self.path.encode() + self.body):
            self.released = threading.Event()
            self.server.held.put(self)
            self.released.wait()
        else:
            self.relay()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def forward(self) -> tuple[int, list[tuple[str, str]], bytes]:
        """Sends the request on, and tells the client nothing."""
        with contextlib.closing(http.client.HTTPConnection(self.server.target, timeout=TIMEOUT_S)) as connection:
            connection.request(self.command, self.path, self.body, dict(self.headers))
            response = connection.getresponse()
            return response.status, response.getheaders(), response.read()

    def relay(self) -> None:
        self.answer(*self.forward())

    def fail(self, status: int) -> None:
        self.answer(status, [], b'{"error":{"message":"injected","type":"Injected","code":%d}}' % status)

    def answer(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        with contextlib.suppress(OSError):
            self.send_response_only(status)
            for name, value in headers:
                if name.lower() not in ("connection", "transfer-encoding"):
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)
        self.hang_up()

    def hang_up(self) -> None:
        with contextlib.suppress(OSError):
            self.connection.shutdown(socket.SHUT_RDWR)


class Proxy(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), Exchange)
        self.target, self.url = target, f"http://127.0.0.1:{self.server_port}"
        self.is_down, self.refused = False, 0
        self.wanted: bytes | None = None
        self.lock = threading.Lock()
        self.held: queue.Queue[Exchange] = queue.Queue(1)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def catches(self, request: bytes) -> bool:
        with self.lock:
            if self.wanted is None or self.wanted not in request:
                return False
            self.wanted = None
            return True

    @contextlib.contextmanager
    def holding(self, wanted: bytes, exporter: Exporter) -> Iterator[Exchange]:
        """Starts a single export, and yields its first request that contains `wanted`."""
        self.wanted = wanted
        exporter.start("--once").wait_until(self.held.full)
        exchange = self.held.get()
        try:
            yield exchange
        finally:
            exchange.released.set()
