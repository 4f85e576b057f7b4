"""Runs workers until the process gets a signal."""

import asyncio
import signal
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ._client import Client
from ._cluster import cancel
from ._processes.exit import exit_despite, exit_unless
from ._processes.pool import Pool
from ._processes.signals import keeping_wakeup, on_signals
from ._processes.watchdog import Watchdog
from ._sync import SyncClient
from ._transport.fork import files_of, private_files
from ._transport.io import io_thread, log, on_io, spawn
from ._values.duration import Duration, seconds
from ._worker import Worker
from ._workers.call import flush_reports
from ._workers.group import RunnerGroup, running


def run(*workers: Worker, client: Client | SyncClient | None = None, grace: Duration = 10) -> None:
    """The main function of a program that is nothing but workers. It returns after Ctrl-C or SIGTERM.

    If an interrupted handler keeps it from returning, it ends the process a few seconds after `grace`.
    Only the main thread receives signals. In another thread it runs until the process ends.
    """
    earlier = set(threading.enumerate())
    program = Program(workers, client._inner if isinstance(client, SyncClient) else client or Client(), seconds(grace))
    try:
        program.run()
    finally:
        program.dismiss_watchdog()
        if program.was_signalled:
            started = set(threading.enumerate()) - earlier
            exit_despite({thread for thread in started if not thread.name.startswith("danube-")}, 0, program.has_grace)


class Program:
    """Workers that own their process. The shutdown runs on the I/O thread, so a handler that blocks cannot delay it."""

    def __init__(self, workers: Sequence[Worker], client: Client, grace_s: float, pool: Pool | None = None) -> None:
        self._workers, self._client, self._grace_s, self._pool = workers, client, grace_s, pool
        self._signals = _signals_to_handle()
        self._stop = asyncio.Event()
        self._group: RunnerGroup | None = None
        self._has_returned = False
        self._grace_ends: float | None = None
        self._loop_files: list[Any] = []
        self._watchdog = Watchdog(grace_s, self._end_grace)

    @property
    def was_signalled(self) -> bool:
        return self._stop.is_set()

    def has_grace(self) -> bool:
        """Returns whether the shutdown's grace period is running. The background work of handlers may use it too."""
        return self._grace_ends is not None and time.monotonic() < self._grace_ends

    def dismiss_watchdog(self) -> None:
        """Lets the process continue after `run`. Otherwise it is killed if it has not exited soon after the grace period."""
        io_thread().post(self._watchdog.close)

    def run(self) -> None:
        try:
            # The signal handlers are set first, so that asyncio sets none of its own, which a forked child would inherit.
            with on_signals(self._signals, self._signalled) as wakeup, suppress(KeyboardInterrupt, asyncio.CancelledError):
                # With a pool of child processes, this process runs no task handler, and so needs no watchdog.
                if wakeup and not self._pool:
                    self._watchdog.start(wakeup, self._signals)
                asyncio.run(self._main())
        finally:
            self._has_returned = True
            private_files.difference_update(self._loop_files)
            flush_reports()

    async def _main(self) -> None:
        self._loop_files = files_of(asyncio.get_running_loop())
        private_files.update(self._loop_files)
        workers = running(self._client, self._workers, self._grace_s, self._pool, awaits_cleanup=False)
        with keeping_wakeup():
            async with self._client, workers as group:
                self._group = group
                await on_io(self._serve(group))

    async def _serve(self, group: RunnerGroup) -> None:
        serving, stopping = spawn(group.serve()), spawn(self._stop.wait())
        try:
            await asyncio.wait([serving, stopping], return_when=asyncio.FIRST_COMPLETED)
        finally:
            if self._grace_ends is None:
                self._grace_ends = time.monotonic() + self._grace_s
            self._watchdog.report_shutdown(has_grace=True)
            await cancel(serving, stopping)
            await group.close()
            if self._signals:
                exit_unless(lambda: self._has_returned, 0 if serving.cancelled() else 1, self.has_grace)
        if not serving.cancelled():
            serving.result()

    def _signalled(self) -> None:
        self._watchdog.report_shutdown(has_grace=not self._stop.is_set())
        if not self._stop.is_set():
            log.info("shutting down: running tasks have %g s to finish; press Ctrl-C again to stop now", self._grace_s)
            self._stop.set()
        else:
            self._end_grace()

    def _end_grace(self) -> None:
        self._grace_ends = time.monotonic()
        if self._group:
            self._group.end_grace()


def _signals_to_handle() -> list[int]:
    if threading.current_thread() is not threading.main_thread():
        return []
    handler = signal.getsignal(signal.SIGINT)
    is_the_applications = callable(handler) and handler is not signal.default_int_handler
    return [signal.SIGTERM] if is_the_applications else [signal.SIGTERM, signal.SIGINT]
