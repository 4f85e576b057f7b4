"""Handles signals without depending on the main thread, and without affecting a process that the application forks."""

import os
import signal
import socket
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from .._transport.fork import private_files
from .._transport.io import io_thread

# After this many signals, the process ends at once.
_FATAL_COUNT = 3
_PASSES_CREDENTIALS: int | None = getattr(socket, "SO_PASSCRED", None)


@dataclass(frozen=True)
class _Replacement:
    ours: Any
    previous: Any


class _Forking(threading.local):
    blocked: frozenset[int] = frozenset()


_replaced: dict[int, _Replacement] = {}
_wakeup_descriptor: int | None = None
# The wake-up socket of an event loop, which gets a copy of each signal.
_relay: socket.socket | None = None
_forking = _Forking()


def install(numbers: list[int], handler: Callable[[int, Any], None]) -> None:
    """Sets a handler for this process alone. A forked child has the previous one from its first instruction on."""
    for number in numbers:
        _replaced[number] = _Replacement(handler, signal.getsignal(number))
        signal.signal(number, handler)


@contextmanager
def on_signals(numbers: list[int], callback: Callable[[], None]) -> Iterator[socket.socket | None]:
    """Calls `callback` on the I/O thread for each signal. Unless `numbers` is empty, it must be entered on the main thread.

    Python runs a signal handler on the main thread, which native code may block. The socket of `signal.set_wakeup_fd` needs no
    such thread, but the application may replace it with its own. So signals are counted on both paths, and the first to see one
    calls `callback`.

    Yields the reading end of that socket, in which a signal stays until it has been counted.
    """
    if not numbers:
        yield None
        return
    io, counts, handled = io_thread(), Counter[str](), 0
    reader, writer = socket.socketpair()

    def count(source: str) -> None:
        before = max(counts.values(), default=0)
        counts[source] += 1
        if counts[source] > before:
            callback()

    def handle(number: int, _: object) -> None:
        nonlocal handled
        handled += 1
        if handled >= _FATAL_COUNT:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
            # Only PID 1 of a container survives the signal's default action, and gets here.
            os._exit(128 + number)
        io.post(count, "handler")

    def read() -> None:
        with suppress(BlockingIOError):
            if (number := _peek_signal(reader)) and signal.getsignal(number) is handle:
                count("socket")
            data = reader.recv(1)
            if relay := _relay:
                with suppress(OSError):
                    relay.send(data)

    def close() -> None:
        io.loop.remove_reader(reader)
        for end in (reader, writer):
            private_files.discard(end)
            end.close()

    for end in (reader, writer):
        end.setblocking(False)
        private_files.add(end)
    if _PASSES_CREDENTIALS is not None:
        reader.setsockopt(socket.SOL_SOCKET, _PASSES_CREDENTIALS, 1)
    io.post(io.loop.add_reader, reader, read)
    try:
        _set_wakeup(writer.fileno())
        install(numbers, handle)
        yield reader
    finally:
        _restore()
        io.post(close)


@contextmanager
def keeping_wakeup() -> Iterator[None]:
    """Reinstalls the socket of `on_signals` with `signal.set_wakeup_fd`, since Windows' event loop and uvloop replace it."""
    global _relay
    ours = _wakeup_descriptor
    if ours is None or threading.current_thread() is not threading.main_thread():
        yield
        return
    theirs = signal.set_wakeup_fd(ours, warn_on_full_buffer=False)
    relay = None if theirs in (ours, -1) else _copy_socket(theirs)
    if relay is None:
        signal.set_wakeup_fd(theirs, warn_on_full_buffer=False)
        yield
        return
    _relay = relay
    private_files.add(relay)
    try:
        yield
    finally:
        if (current := signal.set_wakeup_fd(theirs)) != ours:
            signal.set_wakeup_fd(current)
        _relay = None
        private_files.discard(relay)
        # The socket is closed on the I/O thread, which may be sending on it right now.
        io_thread().post(relay.close)


def _copy_socket(descriptor: int) -> socket.socket | None:
    """Returns a non-blocking duplicate of a socket, or None if the descriptor is a pipe."""
    try:
        borrowed = socket.socket(fileno=descriptor)
    except OSError:
        return None
    try:
        borrowed.setblocking(False)
        return borrowed.dup()
    finally:
        borrowed.detach()


def _peek_signal(reader: socket.socket) -> int | None:
    """Returns the number of the next signal in the wake-up socket, without removing it.

    Returns None if it comes from a process that native code has forked, which bypasses Python's fork hooks and keeps the socket.
    """
    if _PASSES_CREDENTIALS is None:
        return reader.recv(1, socket.MSG_PEEK)[0]
    data, ancillary, _, _ = reader.recvmsg(1, socket.CMSG_SPACE(12), socket.MSG_PEEK)
    sender = int.from_bytes(ancillary[0][2][:4], sys.byteorder) if ancillary else os.getpid()
    return data[0] if sender == os.getpid() else None


def _set_wakeup(descriptor: int) -> None:
    global _wakeup_descriptor
    _wakeup_descriptor = descriptor
    if (previous := signal.set_wakeup_fd(descriptor, warn_on_full_buffer=False)) != -1:
        signal.set_wakeup_fd(previous)


def _restore() -> None:
    """Removes what this module has set, unless the application has replaced it meanwhile."""
    global _wakeup_descriptor
    if _wakeup_descriptor is not None and (current := signal.set_wakeup_fd(-1)) != _wakeup_descriptor:
        with suppress(OSError, ValueError):
            signal.set_wakeup_fd(current)
    _wakeup_descriptor = None
    for number, replacement in _replaced.items():
        if signal.getsignal(number) is replacement.ours:
            signal.signal(number, replacement.previous or signal.SIG_DFL)
    _replaced.clear()


def _block() -> None:
    # Signals are blocked during a fork, because Python discards one that its handler catches in a new child. A blocked signal
    # waits until the child has removed that handler.
    if numbers := frozenset(_replaced):
        _forking.blocked = numbers - signal.pthread_sigmask(signal.SIG_BLOCK, numbers)


def _unblock() -> None:
    if numbers := _forking.blocked:
        _forking.blocked = frozenset()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)


def _restore_in_child() -> None:
    try:
        _restore()
    finally:
        _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_restore_in_child)
