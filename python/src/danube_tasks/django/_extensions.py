"""What Django's tasks API has no argument for: the key of a task, and its steps."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from .._context import SyncContext
from .._current import current_task

enqueue_key: ContextVar[str | None] = ContextVar("danube_enqueue_key", default=None)


@contextmanager
def enqueue_options(*, key: str | None) -> Iterator[None]:
    """Gives a fairness key, such as a tenant's name, to the tasks that the block enqueues. Other backends ignore it."""
    if not isinstance(key, str | None):
        raise TypeError(f"`key` must be text or None, not {type(key).__name__}")
    token = enqueue_key.set(key)
    try:
        yield
    finally:
        enqueue_key.reset(token)


def current_context() -> SyncContext[Any]:
    """Returns the context of the running `def` task, which has `step`, `sleep` and `wait`."""
    ctx = current_task()
    if ctx is None:
        raise RuntimeError("no task is running here; run it with `manage.py danube_worker`, or in a test with a `TestContext`")
    return SyncContext(ctx)
