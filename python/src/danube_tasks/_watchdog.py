"""The worker's side of the watchdog process, which ends a shutdown that no thread of the worker can end."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress

from . import _watchdog_main
from ._fork import private_files
from ._io import io_thread, log
from ._watchdog_main import GRACE_OVER, STOPPING


class Watchdog:
    """Does nothing unless `start` has succeeded. Its other methods run on the I/O thread."""

    def __init__(self, grace_s: float, on_grace_over: Callable[[], None]) -> None:
        self._grace_s, self._on_grace_over = grace_s, on_grace_over
        self._control: socket.socket | None = None
        self._is_stopping = False

    def start(self, wakeup: socket.socket, numbers: list[int]) -> None:
        """`wakeup` receives the number of each signal, and those in `numbers` begin a shutdown."""
        if not _can_start():
            return
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        private_files.add(ours)
        self._control = ours
        descriptors = [theirs.fileno(), wakeup.fileno()]
        arguments = map(str, [os.getpid(), *descriptors, self._grace_s, *map(int, numbers)])
        command = [sys.executable, "-I", "-S", _watchdog_main.__file__, *arguments]
        null = subprocess.DEVNULL
        try:
            with theirs:
                subprocess.run(command, stdin=null, stdout=null, pass_fds=descriptors, start_new_session=True, check=True)
        except (OSError, subprocess.CalledProcessError) as error:
            log.warning("native code that holds the GIL can delay a shutdown, because the watchdog has not started: %s", error)
        finally:
            io_thread().post(io_thread().loop.add_reader, ours, self._read, ours)

    def report_shutdown(self, has_grace: bool) -> None:
        self._is_stopping = True
        if self._control:
            with suppress(OSError):
                self._control.send(STOPPING if has_grace else GRACE_OVER)

    def close(self) -> None:
        """Ends the watchdog process."""
        if control := self._control:
            self._control = None
            io_thread().loop.remove_reader(control)
            private_files.discard(control)
            # Unlike closing, this also ends the copies in processes that native code has forked.
            with control, suppress(OSError):
                control.shutdown(socket.SHUT_RDWR)

    def _read(self, control: socket.socket) -> None:
        try:
            has_ended = not control.recv(4096)
        except OSError as error:
            has_ended = not isinstance(error, BlockingIOError)
        if has_ended:
            self.close()
        elif self._is_stopping:
            # The worker's own grace period began late if the GIL was held when the signal came.
            self._on_grace_over()
            self.report_shutdown(has_grace=False)


def _can_start() -> bool:
    # The executable of a frozen or embedding application is no interpreter, and an archive has no script to run.
    is_interpreter = os.path.basename(sys.executable or "").lower().startswith(("python", "pypy"))
    return os.name == "posix" and is_interpreter and not hasattr(sys, "frozen") and os.path.isfile(_watchdog_main.__file__)
