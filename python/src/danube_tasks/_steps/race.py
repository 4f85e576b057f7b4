"""Races the calls of a handler. They return in the order of the log, so the winner is the same in every replay."""

import asyncio
import inspect
from collections.abc import Awaitable, Sequence
from typing import Any

from .._step_types import Winner


async def race(calls: Sequence[Awaitable[Any]]) -> Winner[Any]:
    if not calls or not all(map(inspect.isawaitable, calls)):
        for call in filter(inspect.iscoroutine, calls):
            call.close()
        raise TypeError('`race` takes calls that were not awaited yet: ctx.race(ctx.wait("a"), ctx.sleep("b", 60))')
    branches = [asyncio.ensure_future(call) for call in calls]
    try:
        done, _ = await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
    except asyncio.CancelledError:
        await _cancel(branches)
        raise
    await _cancel(branches)
    index = min(map(branches.index, done))
    return Winner(index, branches[index].result())


async def _cancel(branches: Sequence[asyncio.Future[Any]]) -> None:
    """Returns when the branches have ended, so that their names and signals are free again."""
    for branch in branches:
        branch.cancel()
    await asyncio.gather(*branches, return_exceptions=True)
