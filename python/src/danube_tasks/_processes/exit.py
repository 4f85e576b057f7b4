"""Ends a process that interrupted handlers or their threads keep from exiting."""

import atexit
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from .._transport.io import log
from .._workers.call import flush_reports

# How long a process has to exit by itself, and how long its `atexit` functions have after that, in seconds.
EXIT_S = 2.0
# The `EXIT_S` timeout is split into this many sleeps, so that a pause of the whole process uses up only one. The watchdog process
# counts its timeout in sleeps of the same length, so `EXIT_S` expires first even if wake-ups are late.
_STEPS = 8
_REPORT_STEPS = 4
_GRACE_REMEDY = "; to allow more time, raise --grace, or `grace` of `run`"


def exit_unless(
    is_done: Callable[[], bool],
    code: int,
    has_grace: Callable[[], bool] | None = None,
    after: Callable[[], object] = lambda: None,
    *,
    is_supervised: bool = False,
) -> None:
    """Forces the process to exit unless `is_done` becomes true within a timeout.

    The timeout starts once the callback `after` has returned and the shutdown's grace period is over. With `is_supervised`, it is
    left to the supervising process to time out the `atexit` functions.
    """
    has_decided, is_forced, runs_atexit = threading.Event(), threading.Event(), threading.Event()
    remedy = _GRACE_REMEDY if has_grace else ""
    atexit_remedy = remedy

    def exit_now() -> None:
        # The interpreter sets `sys.last_value` when the program ends with an exception.
        os._exit(1 if hasattr(sys, "last_value") else code)

    def watch() -> None:
        nonlocal atexit_remedy
        after()
        while has_grace and has_grace() and not is_done():
            time.sleep(EXIT_S / _STEPS)
        for _ in range(_STEPS):
            if is_done():
                atexit.unregister(runs_atexit.set)
                return has_decided.set()
            time.sleep(EXIT_S / _STEPS)
        is_forced.set()
        has_decided.set()
        if not runs_atexit.is_set():
            atexit_remedy = ", because handlers or threads have used up their time" + remedy
            log.warning("exiting without waiting for the handlers and threads that are still running%s", remedy)
            flush_reports()
            atexit._run_exitfuncs()
            _flush_streams()
            exit_now()

    def is_overdue(steps: int) -> bool:
        has_decided.wait()
        if not is_forced.is_set():
            return False
        for _ in range(steps):
            time.sleep(EXIT_S / _STEPS)
        return True

    def cut_off_atexit() -> None:
        if is_overdue(_STEPS):
            # The message bypasses `logging`, whose handlers may be closed by now, or may be what hangs.
            with suppress(OSError):
                os.write(2, f"danube-tasks: exiting before the atexit functions have finished{atexit_remedy}\n".encode())
            _flush_streams()
            exit_now()

    def back_up() -> None:
        # This thread ends the process if `cut_off_atexit` blocks while writing its message to a full pipe.
        if is_overdue(_STEPS + _REPORT_STEPS):
            exit_now()

    atexit.register(runs_atexit.set)
    # All threads start now, because an interpreter that is exiting may refuse new threads.
    for function in [watch] if is_supervised else [watch, cut_off_atexit, back_up]:
        threading.Thread(target=function, name="danube-exit", daemon=True).start()


def _flush_streams() -> None:
    with suppress(Exception):
        sys.stdout.flush()
        sys.stderr.flush()


def exit_soon(code: int, has_grace: Callable[[], bool] | None = None, *, is_supervised: bool = False) -> None:
    """Limits the time that the interpreter's exit may take, whenever it begins."""
    is_exiting = threading.Event()
    _before_joining_threads(is_exiting.set)
    exit_unless(lambda: False, code, has_grace, after=is_exiting.wait, is_supervised=is_supervised)


def exit_despite(threads: set[threading.Thread], code: int, has_grace: Callable[[], bool]) -> None:
    """Keeps `threads` from delaying the exit, whenever the program ends. Its other threads are waited for as usual."""
    if not threads:
        return
    is_exiting, has_joined = threading.Event(), threading.Event()

    def is_awaited(thread: threading.Thread) -> bool:
        return not (thread.daemon or thread in threads or thread is threading.main_thread())

    def wait_for_program() -> None:
        is_exiting.wait()
        while any(map(is_awaited, threading.enumerate())):
            time.sleep(EXIT_S / _STEPS)

    def begin() -> None:
        # `atexit` runs its functions in reverse order, so `has_joined` is set before the application's exit functions run.
        atexit.register(has_joined.set)
        is_exiting.set()

    _before_joining_threads(begin)
    exit_unless(has_joined.is_set, code, has_grace, after=wait_for_program)


def _before_joining_threads(function: Callable[[], None]) -> None:
    # The only hook that runs before the interpreter waits for threads. `concurrent.futures` relies on it too.
    getattr(threading, "_register_atexit", atexit.register)(function)
