"""A gRPC client that can stall in the middle of a request, and that can withhold flow-control credit for responses."""

import queue
import socket
import ssl
import threading
from contextlib import suppress

from brokers import TIMEOUT_S, Broker, host_port

DATA, HEADERS, SETTINGS, PING = 0, 1, 4, 6
END_STREAM, END_HEADERS, ACK = 1, 4, 1
INITIAL_WINDOW_SIZE = 4
DATA_LEN = 16_384


def literal(text: str) -> bytes:
    """Encodes an HPACK string without compression."""
    rest = len(text) - 127
    if rest < 0:
        return bytes([len(text)]) + text.encode()
    return bytes([127, rest] if rest < 128 else [127, rest & 127 | 128, rest >> 7]) + text.encode()


def field(number: int, text: str) -> bytes:
    """Encodes a short string field of a Protobuf message."""
    return bytes([number << 3 | 2, len(text)]) + text.encode()


class RawGrpc:
    """One connection to a secured broker, which accepts only `window` bytes of each response."""

    def __init__(self, broker: Broker, token: str | None, window: int = 65_535, address: str | None = None) -> None:
        context = ssl.create_default_context(cafile=broker.ca)
        context.set_alpn_protocols(["h2"])
        host, port = host_port(address or broker.grpc)
        self.socket = context.wrap_socket(socket.create_connection((host, port), TIMEOUT_S), server_hostname=host)
        self.headers = {":authority": address or broker.grpc, "content-type": "application/grpc", "te": "trailers"}
        if token:
            self.headers["authorization"] = f"Bearer {token}"
        self.stream = -1
        #: The data that each GET has received, by its stream.
        self.chunks: dict[int, queue.Queue[bytes]] = {}
        #: Set once the broker has ended a call.
        self.ended = threading.Event()
        #: Set once the broker's settings, and so its windows, apply.
        self.configured = threading.Event()
        self.closing = threading.Event()
        # A TLS socket is not safe for use by two threads at once.
        self.lock = threading.Lock()
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send_frame(SETTINGS, 0, 0, INITIAL_WINDOW_SIZE.to_bytes(2) + window.to_bytes(4))
        self.reader = threading.Thread(target=self.read_frames, daemon=True)
        self.reader.start()

    def __enter__(self) -> "RawGrpc":
        return self

    def __exit__(self, *_: object) -> None:
        self.closing.set()
        self.reader.join()
        self.socket.close()

    def send_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        with self.lock:
            self.socket.sendall(len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload)

    def begin_call(self, method: str) -> None:
        self.stream += 2
        headers = {":method": "POST", ":scheme": "https", ":path": f"/{method}", **self.headers}
        block = b"".join(b"\0" + literal(name) + literal(value) for name, value in headers.items())
        self.send_frame(HEADERS, END_HEADERS, self.stream, block)

    def call(self, method: str, message: bytes = b"", announced: int | None = None) -> None:
        """Starts a call. If `announced` is given as the message's length, the request stays incomplete."""
        self.begin_call(method)
        prefix = b"\0" + (announced or len(message)).to_bytes(4)
        self.send_frame(DATA, 0 if announced else END_STREAM, self.stream, prefix + message)

    def open_stream(self, method: str, *messages: bytes) -> None:
        """Starts a call and leaves it open. The messages must fit in the broker's windows."""
        assert self.configured.wait(TIMEOUT_S)
        self.begin_call(method)
        data = b"".join(b"\0" + len(message).to_bytes(4) + message for message in messages)
        for start in range(0, len(data), DATA_LEN):
            self.send_frame(DATA, 0, self.stream, data[start : start + DATA_LEN])

    def get(self, path: str) -> bytes:
        """Sends a plain GET, and returns the first data of its response."""
        return self.begin_get(path).get(timeout=TIMEOUT_S)

    def begin_get(self, path: str, token: str | None = None) -> queue.Queue[bytes]:
        self.stream += 2
        chunks = self.chunks[self.stream] = queue.Queue()
        headers = {":method": "GET", ":scheme": "https", ":path": path, ":authority": self.headers[":authority"]}
        if token:
            headers["authorization"] = f"Bearer {token}"
        block = b"".join(b"\0" + literal(name) + literal(value) for name, value in headers.items())
        self.send_frame(HEADERS, END_HEADERS | END_STREAM, self.stream, block)
        return chunks

    def read_frames(self) -> None:
        """Answers pings, so that the broker does not take the connection for dead."""
        data = b""
        with suppress(OSError):
            while not self.closing.wait(0.05):
                data += self.read_available()
                while len(data) >= (end := 9 + int.from_bytes(data[:3])):
                    kind, flags = data[3:5]
                    if kind == SETTINGS and not flags & ACK:
                        self.send_frame(SETTINGS, ACK, 0, b"")
                        self.configured.set()
                    if kind == PING and not flags & ACK:
                        self.send_frame(PING, ACK, 0, data[9:end])
                    if kind == HEADERS and flags & END_STREAM:
                        self.ended.set()
                    if kind == DATA and (chunks := self.chunks.get(int.from_bytes(data[5:9]))):
                        chunks.put(data[9:end])
                    data = data[end:]

    def read_available(self) -> bytes:
        data = b""
        with self.lock:
            self.socket.setblocking(False)
            with suppress(ssl.SSLWantReadError):
                while part := self.socket.recv(1 << 16):
                    data += part
            self.socket.settimeout(TIMEOUT_S)
        return data
