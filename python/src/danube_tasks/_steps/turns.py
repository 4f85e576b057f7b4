"""Lets the durable calls on one event loop return one at a time, in the order in which they have ended according to the log.

A call's *turn* is the point in that order at which it may return. The first run follows the same order as a replay, so both see
the same winner of a race. Only calls that have been made are ordered, so an entry that the code no longer uses holds back
nothing.
"""

import asyncio
import heapq
import itertools
from collections.abc import Awaitable, Callable

from .replay import Moment

# Maximum number of event loop iterations to wait for a workflow's branch to reach its next durable call. Each nested `gather` or
# `wait` takes two.
_ITERATIONS = 24


class Turns:
    """Lets finished durable calls return in the order of the step log.

    `catch_up` looks for other calls that ended before a given point in the log, and returns whether it had to wait.
    """

    def __init__(self, catch_up: Callable[[Moment], Awaitable[bool]]) -> None:
        self._catch_up = catch_up
        self._ready: list[tuple[Moment, int, asyncio.Future[None]]] = []
        self._arrivals = itertools.count()
        self._releasing: asyncio.Task[None] | None = None

    async def take(self, end: Moment) -> None:
        released = asyncio.get_running_loop().create_future()
        heapq.heappush(self._ready, (end, next(self._arrivals), released))
        if not self._releasing or self._releasing.done():
            self._releasing = asyncio.create_task(self._release())
        await released

    async def _release(self) -> None:
        while self._ready:
            await let_branches_run()
            failure = None
            try:
                if await self._catch_up(self._ready[0][0]):
                    continue
            except Exception as error:
                failure = error
            *_, released = heapq.heappop(self._ready)
            if released.cancelled():
                continue
            if failure:
                released.set_exception(failure)
            else:
                released.set_result(None)


async def let_branches_run() -> None:
    # Stop early when no callback is ready to run. Only asyncio's own event loop exposes that, in `_ready`.
    callbacks = getattr(asyncio.get_running_loop(), "_ready", True)
    for _ in range(_ITERATIONS):
        if not callbacks:
            return
        await asyncio.sleep(0)
