"""Tracks which task's handler the running code belongs to, in a context variable."""

from contextvars import Context as Variables
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ._context import Context


class CurrentTask:
    """Sets the current task for a `with` block. On exit it is also cleared for background work started in the block."""

    __slots__ = ("_token", "ctx")

    def __init__(self, ctx: "Context[Any]") -> None:
        self.ctx: Context[Any] | None = ctx

    def __enter__(self) -> None:
        self._token = _current.set(self)

    def __exit__(self, *_: object) -> None:
        self.ctx = None
        _current.reset(self._token)


_current: ContextVar[CurrentTask | None] = ContextVar("danube_task", default=None)


def current_task() -> "Context[Any] | None":
    """Returns the context of the task whose handler is running here, or None."""
    current = _current.get()
    return current.ctx if current else None


def task_in(variables: Variables) -> "Context[Any] | None":
    """Returns what `current_task` would in another asyncio task."""
    current = variables.get(_current)
    return current.ctx if current else None
