"""Starts and stops the workers of one call of `working`, `serve` or `run`.

Invariant: a shutdown takes at most the grace period plus a few seconds, and does not need the application's event loop.
Afterwards the caller waits for handlers that are still cleaning up, unless the process is about to exit.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, NoReturn

from .._errors import Refused
from .._processes.pool import Pool
from .._transport.io import io_thread, log, on_io, spawn
from .._transport.reasons import SUBSCRIPTION_DELETED
from .._worker import Worker
from .executor import CLEANUP_S
from .runner import Runner

if TYPE_CHECKING:
    from .._client import Client

_POLL_S = 0.01
# The time that a killed child process has to disappear.
_KILL_S = 1.0
# The time that workflows get, even without a grace period, to record which steps are running.
_MARKING_S = 0.25


class RunnerGroup:
    """Must be created on the application's event loop. Its methods run on the I/O thread."""

    # Why this process must not run workers, if that is so.
    refusal = ""

    def __init__(self, client: "Client", workers: Sequence[Worker], grace_s: float, pool: Pool | None) -> None:
        if self.refusal:
            raise Refused(self.refusal)
        self._runners = [Runner(client, worker, pool) for worker in workers]
        self._grace_s, self._pool = grace_s, pool
        self._has_grace = True
        self._closing: asyncio.Task[None] | None = None

    async def start(self) -> list[asyncio.Future[Exception]]:
        """Starts the workers. Returns a future for each, which resolves to the error that ends it permanently.

        It leaves out those whose subscription was deleted, unless no other remains.
        """
        if self._pool:
            await self._pool.start()
        started = []
        for runner in self._runners:
            try:
                started.append(await runner.start())
            except Refused as error:
                if not _is_deletion(error) or (runner is self._runners[-1] and not started):
                    raise
                runner.report_end(error)
        return started

    async def serve(self) -> NoReturn:
        """Raises the error that ends a worker. After the deletion of a subscription, the other workers go on."""
        serving = set(await self.start())
        while True:
            ended, serving = await asyncio.wait(serving, return_when=asyncio.FIRST_COMPLETED)
            for error in (future.result() for future in ended):
                if not (serving and _is_deletion(error)):
                    raise error

    def end_grace(self) -> None:
        self._has_grace = False

    async def close(self) -> None:
        """Waits for the shutdown, which the first call begins and no cancellation stops."""
        self._closing = self._closing or spawn(self._shut_down())
        await asyncio.shield(self._closing)

    async def cleaned_up(self) -> None:
        """Waits until all interrupted async handlers have ended. Must run on the application's event loop."""
        for runner in self._runners:
            await runner.cleaned_up()

    async def _shut_down(self) -> None:
        runners = self._runners
        grace_ends = time.monotonic() + self._grace_s
        for runner in runners:
            runner.stop_starting(self._grace_s)
        if self._pool:
            self._pool.announce_shutdown()
        await _wait_while(lambda: any(runner.runs_workflow for runner in runners), _MARKING_S)
        await _wait_while(lambda: self._has_grace and any(runner.has_unsettled for runner in runners), self._grace_s)
        for runner in runners:
            runner.interrupt()
        if self._pool:
            self._pool.stop()
        await _wait_while(lambda: any(runner.is_cleaning_up for runner in runners), CLEANUP_S + (_KILL_S if self._pool else 0))
        if any(runner.is_cleaning_up for runner in runners):
            log.warning("interrupted handlers have not ended within %g s; their tasks return to the queue anyway", CLEANUP_S)
        await asyncio.gather(*(runner.close() for runner in runners))
        if self._pool:
            await self._pool.close(_KILL_S, lambda: self._has_grace and time.monotonic() < grace_ends)


@asynccontextmanager
async def running(
    client: "Client", workers: Sequence[Worker], grace_s: float, pool: Pool | None = None, *, awaits_cleanup: bool = True
) -> AsyncIterator[RunnerGroup]:
    """Yields a group for the caller to start, and shuts it down. A cancellation of the shutdown ends the grace period."""
    group = RunnerGroup(client, workers, grace_s, pool)
    try:
        yield group
    finally:
        try:
            await on_io(group.close())
        except asyncio.CancelledError:
            io_thread().post(group.end_grace)
            await on_io(group.close())
            raise
        if awaits_cleanup:
            await group.cleaned_up()


def _is_deletion(error: Exception) -> bool:
    return isinstance(error, Refused) and error.reason == SUBSCRIPTION_DELETED


async def _wait_while(condition: Callable[[], bool], limit_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            while condition():
                await asyncio.sleep(_POLL_S)
