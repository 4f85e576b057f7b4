"""Finds out how the asyncio tasks of a handler depend on each other.

asyncio has no public API for that before Python 3.14, so this module reads the callbacks of futures. If it does not recognize a
callback, parking still works: the waiting branch and all later durable calls raise `Parked`.
"""

import asyncio
import copy
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from .._current import current_task, task_in
from .._workers.outcome import Parked, of_exception


@dataclass
class Observers:
    """The futures that await an asyncio task, directly or through other futures."""

    tasks: list[asyncio.Task[Any]] = field(default_factory=list)
    collectors: list[asyncio.Future[Any]] = field(default_factory=list)
    """The futures of `asyncio.wait` and `gather`, which may treat an exception as a normal completion."""
    groups: list[asyncio.TaskGroup] = field(default_factory=list)
    has_main: bool = False
    has_unknown: bool = False

    def interrupt(self, parked: Parked) -> None:
        """Raises the exception `parked` in each `asyncio.wait` and `gather` that awaits the observed asyncio task."""
        for future in (*self.collectors, *self.tasks):
            future.remove_done_callback(retrieve)
            future.add_done_callback(retrieve)
        for collector in self.collectors:
            if not collector.done():
                collector.set_exception(copy.copy(parked))


def observers_of(task: asyncio.Task[Any], main: int) -> Observers:
    """Returns the futures that await a task, up to the asyncio task with the id `main`, which runs the handler."""
    found = Observers()
    pending: list[asyncio.Future[Any]] = [task]
    seen = set(pending)
    while pending:
        future = pending.pop()
        if isinstance(future, asyncio.Task):
            found.tasks.append(future)
        for callback, _ in _callbacks(future):
            if isinstance(group := getattr(callback, "__self__", None), asyncio.TaskGroup):
                found.groups.append(group)
            observer = _completed_by(callback)
            if observer is None:
                found.has_unknown |= callback is not retrieve
            elif id(observer) == main:
                found.has_main = True
            elif observer not in seen and not observer.done():
                seen.add(observer)
                pending.append(observer)
                if getattr(callback, "__qualname__", "").startswith(("_wait.", "gather.")):
                    found.collectors.append(observer)
    return found


def has_late_sibling(task: asyncio.Task[Any], in_calls: Iterable[asyncio.Task[Any]], main: int) -> bool:
    """Returns whether a failure of `task` would cancel a `TaskGroup` member that is not waiting for a durable call.

    `in_calls` are the asyncio tasks that are in such calls.
    """
    members = {member for group in observers_of(task, main).groups for member in getattr(group, "_tasks", ())}
    for caller in in_calls if members else ():
        members.difference_update(observers_of(caller, main).tasks)
    return any(not member.done() for member in members)


def pass_on_parks(main: int) -> None:
    """Propagates `Parked` from each of the handler's asyncio tasks to any `asyncio.wait` or `gather` that awaits the task.

    That covers a `Parked` that propagates through `as_completed`, or through the task groups of another library.
    """
    for task in set(_other_tasks()):
        if id(task) != main and (observers := observers_of(task, main)).collectors:
            later = _callbacks(task)
            for callback, _ in later:
                task.remove_done_callback(callback)
            task.add_done_callback(partial(_interrupt_if_parked, observers))
            for callback, variables in later:
                task.add_done_callback(callback, context=variables)


def _interrupt_if_parked(observers: Observers, task: asyncio.Future[Any]) -> None:
    error = None if task.cancelled() else task.exception()
    if error and isinstance(parked := of_exception(error), Parked):
        observers.interrupt(parked)


def has_other_tasks() -> bool:
    """Returns whether the running handler has started an asyncio task that has not ended, or may have."""
    return any(_other_tasks()) or _has_task_of_unknown_origin()


def _has_task_of_unknown_origin() -> bool:
    """Returns whether an asyncio task is ready to run on an event loop that does not show its context, such as uvloop."""
    if sys.version_info >= (3, 12) or _ready_handles() is not None:
        return False
    awaited = (getattr(task, "_fut_waiter", None) for task in asyncio.all_tasks() - {asyncio.current_task()})
    return any(future is None or future.done() for future in awaited)


def _ready_handles() -> Iterable[Any] | None:
    return getattr(asyncio.get_running_loop(), "_ready", None)


def _other_tasks() -> Iterator[asyncio.Task[Any]]:
    own = current_task()
    return (task for task, variables in _contexts_of_others() if task_in(variables) is own)


def _contexts_of_others() -> Iterator[tuple[asyncio.Task[Any], Context]]:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    if sys.version_info >= (3, 12):
        yield from ((task, task.get_context()) for task in others)
    else:
        # Before Python 3.12, an asyncio task's context can be read only from the callback that will resume the task.
        callbacks = [(handle._callback, handle._context) for handle in list(_ready_handles() or ())]
        for task in others:
            callbacks += _callbacks(getattr(task, "_fut_waiter", None))
        for callback, variables in callbacks:
            if isinstance(owner := getattr(callback, "__self__", None), asyncio.Task) and owner in others:
                yield owner, variables


def _callbacks(future: object) -> list[tuple[Any, Context]]:
    return list(getattr(future, "_callbacks", None) or ())


def _completed_by(callback: Any) -> asyncio.Future[Any] | None:
    """Returns the future that an asyncio done-callback completes, or the task that it wakes."""
    owner = getattr(callback, "__self__", None)
    if isinstance(owner, asyncio.TaskGroup):
        owner = getattr(owner, "_parent_task", None)
    elif isinstance(callback, partial) and getattr(callback.func, "__module__", "") == "asyncio.tasks":
        owner = next(iter(callback.args), None)
    elif getattr(callback, "__module__", "") == "asyncio.tasks" and getattr(callback, "__closure__", None):
        cells = dict(zip(callback.__code__.co_freevars, callback.__closure__, strict=True))
        with suppress(KeyError, ValueError):
            owner = cells["outer" if "outer" in cells else "waiter"].cell_contents
    return owner if isinstance(owner, asyncio.Future) else None


def retrieve(future: asyncio.Future[Any]) -> None:
    """Keeps asyncio from logging a park as an exception that was never retrieved."""
    if not future.cancelled():
        future.exception()
