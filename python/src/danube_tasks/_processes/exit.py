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
# The time passes in steps, so that a pause of the whole process uses up only one.
_STEPS = 20


def exit_unless(
    is_done: Callable[[], bool],
    code: int,
    has_grace: Callable[[], bool] = lambda: False,
    after: Callable[[], object] = lambda: None,
) -> None:
    """Ends the process unless `is_done` becomes true in time. The time starts when `after` has returned and the grace is over."""
    has_decided, is_forced, runs_atexit = threading.Event(), threading.Event(), threading.Event()

    def exit_now() -> None:
        # The interpreter sets this name when the program ends with an exception.
        os._exit(1 if hasattr(sys, "last_value") else code)

    def watch() -> None:
        after()
        while has_grace() and not is_done():
            time.sleep(EXIT_S / _STEPS)
        for _ in range(_STEPS):
            if is_done():
                atexit.unregister(runs_atexit.set)
                return has_decided.set()
            time.sleep(EXIT_S / _STEPS)
        is_forced.set()
        has_decided.set()
        if not runs_atexit.is_set():
            log.warning("exiting without waiting for the handlers and threads that are still running")
            flush_reports()
            atexit._run_exitfuncs()
            with suppress(Exception):
                sys.stdout.flush()
                sys.stderr.flush()
            exit_now()

    def back_up() -> None:
        has_decided.wait()
        if is_forced.is_set():
            for _ in range(_STEPS):
                time.sleep(EXIT_S / _STEPS)
            exit_now()

    atexit.register(runs_atexit.set)
    # Both start now, because an interpreter that is exiting may refuse new threads.
    for function in (watch, back_up):
        threading.Thread(target=function, name="danube-exit", daemon=True).start()


def exit_soon(code: int, has_grace: Callable[[], bool] = lambda: False) -> None:
    """Limits the time that the interpreter's exit may take, whenever it begins."""
    is_exiting = threading.Event()
    _before_joining_threads(is_exiting.set)
    exit_unless(lambda: False, code, has_grace, after=is_exiting.wait)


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
        # The function that is registered last runs first.
        atexit.register(has_joined.set)
        is_exiting.set()

    _before_joining_threads(begin)
    exit_unless(has_joined.is_set, code, has_grace, after=wait_for_program)


def _before_joining_threads(function: Callable[[], None]) -> None:
    # The only hook that runs before the interpreter waits for threads. `concurrent.futures` relies on it too.
    getattr(threading, "_register_atexit", atexit.register)(function)
