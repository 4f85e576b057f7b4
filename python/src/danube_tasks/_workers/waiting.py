"""Reports to the scheduler when a handler waits for another task.

This prevents a deadlock: if the awaited task must run alone in the process, it would wait for that handler to end.
"""

import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from .._current import current_task
from .._errors import DanubeError
from .._lease import Lease
from .._message import PARTITION
from .._transport.io import Promise, io_thread, spawn
from .dispatcher import dispatcher

T = TypeVar("T")


async def waiting_for_task(topic: str, wait: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Calls `wait`, which waits for a task of `topic`.

    Within a handler, it does not return while another task runs alone in the process, unless it is cancelled.
    """
    lease: Lease | None = getattr(current_task(), "_lease", None)
    if lease is None or PARTITION.sub("", lease.topic) != PARTITION.sub("", topic):
        return await _with_scheduler(wait)
    io_thread().post(lambda: spawn(_count_own_wait(lease, 1)))
    try:
        return await _with_scheduler(wait)
    finally:
        io_thread().post(lambda: spawn(_count_own_wait(lease, -1)))


async def _count_own_wait(lease: Lease, change: int) -> None:
    # Ignore the error in a process that the handler has forked, which has no access to the task's lease.
    with suppress(DanubeError):
        await lease.count_own_wait(change)


async def _with_scheduler(wait: Callable[[], Coroutine[Any, Any, T]]) -> T:
    ctx = current_task()
    ticket = ctx._ticket if ctx else None
    if ticket is None or ticket.driver.process != os.getpid():
        return await wait()
    io = io_thread()
    io.post(lambda: dispatcher().change().begin_wait(ticket))
    resumed: Promise | None = None
    has_result = False
    try:
        result = await wait()
        resumed, has_result = Promise(), True
        return result
    except Exception as error:
        resumed, has_result = Promise(), not isinstance(error, TimeoutError)
        raise
    finally:
        io.post(lambda: dispatcher().end_wait(ticket, has_result, resumed))
        if resumed:
            await resumed.wait()
