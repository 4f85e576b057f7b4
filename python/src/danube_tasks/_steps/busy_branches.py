"""Finds the branches of a handler that are busy outside durable calls when its task parks.

A park abandons them, and a task group or the end of the event loop may cancel them before they make the call that would show it.
"""

import asyncio
import inspect
from collections.abc import Collection, Iterator
from typing import Any

from .loop_tasks import observers_of

# A branch that is suspended in one of these modules waits for another branch, and is not busy.
_SYNCHRONIZING = ("asyncio.locks", "asyncio.queues")


def busy_branches(in_calls: Collection[asyncio.Task[Any]], main: int) -> set[asyncio.Task[Any]]:
    """Returns the asyncio tasks that share a `TaskGroup` or a `gather` with a waiting call, but do not wait for one.

    `in_calls` are the asyncio tasks in durable calls, including the running one.
    """
    members = {member for group in _entered_groups() for member in getattr(group, "_tasks", ())}
    waiting = set(in_calls)
    for task in in_calls:
        if id(task) != main:
            observers = observers_of(task, main)
            waiting.update(observers.tasks)
            members.update(member for group in observers.groups for member in getattr(group, "_tasks", ()))
            members.update(member for gather in observers.collectors for member in getattr(gather, "_children", ()))
    return {member for member in members - waiting if isinstance(member, asyncio.Task) and _is_busy(member)}


def _entered_groups() -> Iterator[asyncio.TaskGroup]:
    """Yields the task groups that the running asyncio task has entered. Only its local variables refer to them."""
    frame = inspect.currentframe()
    while frame:
        if "TaskGroup" in frame.f_code.co_names:
            yield from (value for value in frame.f_locals.values() if type(value) is asyncio.TaskGroup)
        frame = frame.f_back


def _is_busy(task: asyncio.Task[Any]) -> bool:
    awaited: Any = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        if frame.f_globals.get("__name__") in _SYNCHRONIZING:
            return False
        awaited = awaited.cr_await
    return not (task.done() or task.cancelling())
