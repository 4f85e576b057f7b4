"""The messages between the supervisor and a child process, as pickles with a length prefix.

A child has two socket pairs. Its main thread reads tasks from one and answers on it, so a task wakes only that thread. Its I/O
thread uses the other, which works while a handler runs.
"""

import asyncio
import pickle
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from .._transport.fork import private_files
from .._workers.outcome import Outcome

_PREFIX_LEN = 4
_READ_LEN = 256 << 10


class Ready(NamedTuple):
    """The child has imported the modules, and found these workers."""

    workers: list[str]
    resident: int


class Start(NamedTuple):
    number: int
    worker: str
    is_request: bool
    store_result: bool
    is_last_attempt: bool
    lease: dict[str, Any]


class Ended(NamedTuple):
    outcome: Outcome | None
    resident: int


class Interrupt(NamedTuple):
    number: int
    has_timed_out: bool


class ShuttingDown:
    """Tells a child that the grace period of a shutdown has begun."""


class Call(NamedTuple):
    """A child's request to call a coroutine method of its task's lease. `number` is that of the task's `Start` message."""

    id: int
    number: int
    method: str
    arguments: tuple[Any, ...]
    named: dict[str, Any]


class Answer(NamedTuple):
    id: int
    value: Any = None
    error: Exception | None = None


def frame(message: object) -> bytes:
    body = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return len(body).to_bytes(_PREFIX_LEN) + body


def receive(connection: socket.socket) -> Any:
    """Blocks for the next message. Returns None at the end of the stream.

    The prefix is read by itself. A process that is killed while it waits here therefore leaves the body unread, from which the
    supervisor knows that the task was not taken.
    """
    try:
        return pickle.loads(_read(connection, int.from_bytes(_read(connection, _PREFIX_LEN))))
    except (EOFError, ConnectionError):
        return None


def _read(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (part := connection.recv(size - len(data), socket.MSG_WAITALL)):
            raise EOFError
        data += part
    return data


class Channel:
    """One end of a socket pair, on the I/O thread. It never blocks, whatever the other process does."""

    def __init__(self, connection: socket.socket, on_message: Callable[[Any], None]) -> None:
        self._socket, self._on_message = connection, on_message
        self._loop = asyncio.get_running_loop()
        self._buffer = memoryview(bytearray(_READ_LEN))
        self._received = bytearray()
        self.unsent = bytearray()
        connection.setblocking(False)
        private_files.add(connection)
        self._loop.add_reader(connection, self.read)

    def send(self, message: object) -> None:
        was_waiting = bool(self.unsent)
        self.unsent += frame(message)
        if not was_waiting:
            self._write()
            if self.unsent:
                self._loop.add_writer(self._socket, self._write_rest)

    def read(self) -> bool:
        """Reads once from the socket, and handles each complete message. Returns whether there may be more to read."""
        try:
            size = self._socket.recv_into(self._buffer)
        except BlockingIOError:
            return False
        except OSError:
            size = 0
        if not size:
            self._loop.remove_reader(self._socket)
        self._received += self._buffer[:size]
        while len(self._received) >= (end := _PREFIX_LEN + int.from_bytes(self._received[:_PREFIX_LEN])):
            message = pickle.loads(self._received[_PREFIX_LEN:end])
            del self._received[:end]
            self._on_message(message)
        return size > 0

    def end_stream(self) -> None:
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        self._loop.remove_reader(self._socket)
        self._loop.remove_writer(self._socket)
        private_files.discard(self._socket)
        self._socket.close()

    def _write(self) -> None:
        try:
            del self.unsent[: self._socket.send(self.unsent)]
        except BlockingIOError:
            pass
        except OSError:
            self.unsent.clear()

    def _write_rest(self) -> None:
        self._write()
        if not self.unsent:
            self._loop.remove_writer(self._socket)
