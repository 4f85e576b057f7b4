"""Adds features that Django's tasks API lacks: fairness keys, task names and durable steps."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from .._context import SyncContext
from .._current import current_task
from .._task_name import Naming, SubmitOptions, split_options

_INHERITED: Any = object()


@dataclass
class _Name:
    naming: Naming
    is_used: bool = False


_key: ContextVar[str | None] = ContextVar("danube_enqueue_key", default=None)
_name: ContextVar[_Name | None] = ContextVar("danube_enqueue_name", default=None)


@contextmanager
def enqueue_options(*, key: str | None = _INHERITED, task_name: str | None = None, restart: bool = False) -> Iterator[None]:
    """Gives a fairness key to the tasks that the block enqueues, or a name to its single task.

    Options that are left out come from an enclosing block. Other backends ignore them all.
    """
    key = _key.get() if key is _INHERITED else key
    if not isinstance(key, str | None):
        raise TypeError(f"`key` must be text or None, not {type(key).__name__}")
    naming, _ = split_options(SubmitOptions(task_name=task_name, restart=restart))
    key_token = _key.set(key)
    name_token = _name.set(_Name(naming) if naming else _name.get())
    try:
        yield
    finally:
        _name.reset(name_token)
        _key.reset(key_token)


@contextmanager
def block_options() -> Iterator[SubmitOptions]:
    """Yields the options that `enqueue_options` has set for the outbox insert in this block, and marks their name as used."""
    options: SubmitOptions = {}
    if (key := _key.get()) is not None:
        options["key"] = key
    if name := _name.get():
        if name.is_used:
            raise ValueError(f"a second task with the name {name.naming.name!r} would not run; enqueue it outside the block")
        options["task_name"], options["restart"] = name.naming
    yield options
    if name:
        name.is_used = True


def current_context() -> SyncContext[Any]:
    """Returns the context of the running `def` task, which has `step`, `sleep` and `wait`."""
    ctx = current_task()
    if ctx is None:
        raise RuntimeError("no task is running here; run it with `manage.py danube_worker`, or in a test with a `TestContext`")
    return SyncContext(ctx)
