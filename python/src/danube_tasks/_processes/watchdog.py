"""The worker's side of the watchdog process, which ends a shutdown that no thread of the worker can end."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress

from .._transport.fork import private_files
from .._transport.io import io_thread, log
from . import watchdog_main
from .first_process import exit_on, is_first_process
from .watchdog_main import GRACE_OVER, STOPPING

# The real-time signal that ends PID 1 of a container, as an offset from SIGRTMIN. Libraries use the ends of that range.
_SPARE_SIGNAL = 9
_START_S = 30.0


class Watchdog:
    """The handle of the watchdog process.

    It does nothing unless `start` has succeeded. Its other methods run on the I/O thread.
    """

    def __init__(self, grace_s: float, on_grace_over: Callable[[], None]) -> None:
        self._grace_s, self._on_grace_over = grace_s, on_grace_over
        self._control: socket.socket | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._is_stopping = False

    def start(self, wakeup: socket.socket, numbers: list[int]) -> None:
        """Starts the watchdog process. `wakeup` receives the number of each signal, and those in `numbers` begin a shutdown."""
        if not _can_start():
            return
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        private_files.add(ours)
        self._control = ours
        try:
            with theirs:
                self._launch([theirs, wakeup], [os.getpid(), _fatal_signal(), self._grace_s, *map(int, numbers)])
        except (OSError, subprocess.SubprocessError) as error:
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
            # Unlike `close`, `shutdown` also ends the copies of the socket in processes that native code has forked.
            with control, suppress(OSError):
                control.shutdown(socket.SHUT_RDWR)

    def _launch(self, sockets: list[socket.socket], arguments: list[float]) -> None:
        """Starts the watchdog script, and passes it the sockets on its standard input, one on each line."""
        command = [sys.executable, "-I", "-S", watchdog_main.__file__, *map(str, arguments)]
        null = subprocess.DEVNULL
        if sys.platform == "win32":
            # Windows shares a socket with a specific process id, so the real interpreter is started, and not the launcher of a
            # virtual environment.
            command[0] = getattr(sys, "_base_executable", sys.executable)
            # A process in a new group does not get the console's Ctrl-C.
            flags = subprocess.CREATE_NEW_PROCESS_GROUP
            process = self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=null, creationflags=flags)
            assert process.stdin
            with process.stdin:
                process.stdin.write("\n".join(each.share(process.pid).hex() for each in sockets).encode())
        else:
            descriptors = [each.fileno() for each in sockets]
            lines = "\n".join(map(str, descriptors)).encode()
            subprocess.run(
                command, input=lines, stdout=null, pass_fds=descriptors, start_new_session=True, check=True, timeout=_START_S
            )

    def _read(self, control: socket.socket) -> None:
        try:
            has_ended = not control.recv(4096)
        except OSError as error:
            has_ended = not isinstance(error, BlockingIOError)
        if has_ended:
            self.close()
        elif self._is_stopping:
            # End the grace period when the watchdog says so. The worker's own timer starts late if the GIL is held when the
            # shutdown signal arrives.
            self._on_grace_over()
            self.report_shutdown(has_grace=False)


def _fatal_signal() -> int:
    """Returns a signal that ends this process while the GIL is held."""
    if sys.platform == "win32":
        # With this number, `os.kill` calls `TerminateProcess`.
        return int(signal.SIGTERM)
    if not is_first_process():
        return int(signal.SIGKILL)
    number = signal.SIGRTMIN + _SPARE_SIGNAL
    if not exit_on(number):
        raise OSError("the first process of a container needs ctypes for it; start the worker under an init process")
    return number


def _can_start() -> bool:
    # The watchdog needs a Python interpreter and its script as a file. A frozen, embedded or zipped application lacks one of
    # them.
    is_interpreter = os.path.basename(sys.executable or "").lower().startswith(("python", "pypy"))
    return is_interpreter and not hasattr(sys, "frozen") and os.path.isfile(watchdog_main.__file__)
