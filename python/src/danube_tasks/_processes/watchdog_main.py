"""The program that kills a worker whose shutdown cannot proceed, because native code holds the GIL.

It runs as a script, with the standard library only. It peeks at the worker's signal wake-up socket, and so notices a stop signal
even while the worker is blocked. After the grace period it pings the worker, which must answer and then exit.
"""

import math
import os
import select
import signal
import socket
import sys
import threading
import time
from contextlib import suppress

# The messages that the worker sends. `GRACE_OVER` is also the watchdog's ping and the worker's answer to it.
STOPPING, GRACE_OVER = b"s", b"g"

# Timeouts after the grace period count polling ticks, not clock time, so that suspending the machine does not trigger them.
_TICK_S = 0.25
_SILENT_TICKS = 20
_OVERTIME_TICKS = 48
_REPORT_TICKS = 4
_REPORT = b"danube-tasks: killing the worker, because native code blocks its shutdown; use --processes\n"


def _receive(connection: socket.socket, flags: int = 0) -> bytes | None:
    """Reads from a socket without blocking. Returns None if it has no data."""
    try:
        return connection.recv(4096, flags)
    except BlockingIOError:
        return None


def _must_kill(worker: int, control: socket.socket, wakeup: socket.socket, grace_s: float, numbers: list[int]) -> bool:
    """Watches the worker, and returns True once its shutdown is stuck.

    Returns False, or raises `OSError`, when the worker has ended or has dismissed this process.
    """
    grace_ends, is_stopping, silent_ticks, overtime_ticks = math.inf, False, 0, 0
    while silent_ticks < _SILENT_TICKS and overtime_ticks < _OVERTIME_TICKS:
        if time.monotonic() < grace_ends:
            select.select([control], [], [], _TICK_S)
        else:
            control.send(GRACE_OVER)
            time.sleep(_TICK_S)
            silent_ticks += 1
            overtime_ticks += 1
        # The worker reports a signal on `control` before it removes it from `wakeup`, so checking `wakeup` first misses no
        # signal.
        unread = sum(number in numbers for number in _receive(wakeup, socket.MSG_PEEK) or b"")
        messages = _receive(control)
        if messages == b"":
            return False
        # Signal 0 checks that the worker is alive, since a process that native code has forked may keep a dead worker's socket
        # open. On Windows, signal 0 would be Ctrl-C.
        if sys.platform != "win32":
            os.kill(worker, 0)
        if messages:
            is_stopping, silent_ticks = True, 0
        if is_stopping or unread:
            has_grace = unread < 2 and GRACE_OVER not in (messages or b"")
            grace_ends = min(grace_ends, time.monotonic() + (grace_s if has_grace else 0))
        else:
            # The worker is not shutting down, so the timers are reset. The application has handled any earlier signal itself.
            grace_ends, silent_ticks, overtime_ticks = math.inf, 0, 0
    return True


def _open(line: str) -> socket.socket:
    if sys.platform == "win32":
        connection = socket.fromshare(bytes.fromhex(line))
    else:
        connection = socket.socket(fileno=int(line))
    connection.setblocking(False)
    return connection


def _main(worker: str, fatal_signal: str, grace_s: str, *numbers: str) -> None:
    lines = sys.stdin.read().split()
    if sys.platform != "win32":
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)
        # The watchdog forks to detach itself. As the worker's child, it would block a handler that waits for all its children.
        if os.fork():
            os._exit(0)
    with suppress(OSError), _open(lines[0]) as control, _open(lines[1]) as wakeup:
        if _must_kill(int(worker), control, wakeup, float(grace_s), [int(number) for number in numbers]):
            # The message is written before the kill, because killing PID 1 of a container ends this process too. A thread writes
            # it, since a full pipe would block.
            with suppress(RuntimeError):
                reporter = threading.Thread(target=os.write, args=(2, _REPORT), daemon=True)
                reporter.start()
                for _ in range(_REPORT_TICKS):
                    reporter.join(_TICK_S)
            os.kill(int(worker), int(fatal_signal))


if __name__ == "__main__":
    _main(*sys.argv[1:])
