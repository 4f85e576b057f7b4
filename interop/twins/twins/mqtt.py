"""An MQTT publisher that sends single packets. A library would finish each QoS 2 exchange by itself."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from brokers import HOST, TIMEOUT_S, Broker, host_port

from .client import Refused, Unavailable

CONNECT = 0x10
PUBLISH = 0x30
PUBREL = 0x62
DISCONNECT = 0xE0
#: Flags of CONNECT.
CLEAN_START = 0x02
WILL = 0x04
NAME_AND_PASSWORD = 0xC0
#: A property of CONNECT.
SESSION_NEVER_EXPIRES = b"\x11\xff\xff\xff\xff"


def string(text: str) -> bytes:
    return len(text).to_bytes(2) + text.encode("ascii")


def with_length(body: bytes) -> bytes:
    """Takes a body of less than 16 KiB."""
    high, low = divmod(len(body), 128)
    return bytes([low | 128, high] if high else [low]) + body


class Connection:
    def __init__(self, transport: socket.socket, level: int) -> None:
        self.transport = transport
        #: 4 is version 3.1.1.
        self.level = level

    def properties(self, encoded: bytes = b"") -> bytes:
        return with_length(encoded) if self.level == 5 else b""

    def read_byte(self) -> int:
        if not (data := self.transport.recv(1)):
            raise Unavailable("the broker has closed the MQTT connection")
        return data[0]

    def send(self, header: int, body: bytes = b"") -> None:
        self.transport.sendall(bytes([header]) + with_length(body))

    def receive(self) -> bytes:
        """Returns the body of the next packet."""
        header = self.read_byte()
        length = self.read_byte()
        if length >= 128:
            length = length - 128 + 128 * self.read_byte()
        body = bytes(self.read_byte() for _ in range(length))
        if header == DISCONNECT:
            raise Unavailable(f"DISCONNECT {body!r}")
        return body

    def connect(self, client_id: str, token: str, is_clean: bool, will: tuple[str, str] | None) -> bool:
        """Returns whether the broker had a session. A will is a topic and a payload."""
        flags = NAME_AND_PASSWORD | (CLEAN_START if is_clean else 0) | (WILL if will else 0)
        no_keep_alive = bytes(2)
        body = string("MQTT") + bytes([self.level, flags]) + no_keep_alive + self.properties(SESSION_NEVER_EXPIRES)
        body += string(client_id)
        if will:
            body += self.properties() + b"".join(map(string, will))
        self.send(CONNECT, body + string("device") + string(token))
        has_session, reason = self.receive()[:2]
        if reason:
            raise Refused(f"CONNACK {reason:#x}", client_id)
        return bool(has_session)

    def publish(self, topic: str, payload: str, qos: int, packet_id: int = 0, retain: bool = False) -> str:
        """Returns the packet id and the reason of the reply, in hex."""
        body = string(topic) + (packet_id.to_bytes(2) if qos else b"") + self.properties() + payload.encode()
        self.send(PUBLISH | qos << 1 | retain, body)
        return self.receive()[:3].hex() if qos else ""

    def release(self, packet_id: int) -> str:
        self.send(PUBREL, packet_id.to_bytes(2))
        return self.receive()[:3].hex()

    def disconnect(self) -> None:
        """Waits until the broker has closed the connection."""
        self.send(DISCONNECT)
        self.transport.recv(1)


@contextmanager
def connection_to(broker: Broker, level: int) -> Iterator[Connection]:
    context = ssl.create_default_context(cafile=broker.ca)
    try:
        with context.wrap_socket(socket.create_connection(host_port(broker.mqtt), TIMEOUT_S), server_hostname=HOST) as transport:
            transport.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            yield Connection(transport, level)
    except OSError as error:
        raise Unavailable(repr(error)) from None
