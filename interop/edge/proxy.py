"""A TCP proxy on loopback that cuts, swallows or slows the link between an edge and its cluster."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable
from typing import Self

from brokers import free_address, host_port


class Proxy:
    """Forwards `url` to `target`. A connection that has lost data stays open and silent, as behind a NAT that forgot it."""

    def __init__(self, target: str) -> None:
        self.target, address = target, free_address()
        self.url = f"http://{address}"
        self.listener = socket.create_server(host_port(address))
        self.lock = threading.Lock()
        self.sockets: set[socket.socket] = set()
        self.is_cut = False
        self.swallowed: tuple[str, ...] = ()
        #: The speed towards the cluster; 0 is unlimited.
        self.bytes_per_second = 0
        #: Changes the data on its way to the cluster.
        self.rewrite: Callable[[bytes], bytes] = bytes
        self.connections = 0

    def cut(self) -> None:
        with self.lock:
            self.is_cut = True
            for each in self.sockets:
                shut_down(each)

    def swallow(self, *directions: str) -> None:
        """Discards what goes "up" to the cluster, or "down" to the edge."""
        self.swallowed = directions

    def heal(self) -> None:
        self.is_cut, self.swallowed = False, ()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=(self.listener.accept()[0],), daemon=True).start()

    def serve(self, edge: socket.socket) -> None:
        with contextlib.suppress(OSError), edge, socket.create_connection(host_port(self.target)) as cluster:
            with self.lock:
                if self.is_cut:
                    return
                self.sockets |= {edge, cluster}
                self.connections += 1
            down = threading.Thread(target=self.pump, args=(cluster, edge, "down"), daemon=True)
            down.start()
            self.pump(edge, cluster, "up")
            down.join()
            with self.lock:
                self.sockets -= {edge, cluster}

    def pump(self, source: socket.socket, sink: socket.socket, direction: str) -> None:
        is_silent = False
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1024 if self.bytes_per_second else 65536):
                is_silent |= direction in self.swallowed
                if (speed := self.bytes_per_second) and direction == "up":
                    time.sleep(len(data) / speed)
                if not is_silent:
                    sink.sendall(self.rewrite(data) if direction == "up" else data)
        if not is_silent:
            shut_down(sink)

    def __enter__(self) -> Self:
        threading.Thread(target=self.accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.cut()
        shut_down(self.listener)
        self.listener.close()


def shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
