"""Gives each attempt a Sentry scope of its own, and sends the failures that end a task."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from ._context import Context
from ._message import PARTITION
from ._workers.outcome import Failure


class Sentry:
    """The use of Sentry's SDK."""

    def __init__(self) -> None:
        import sentry_sdk

        self._sdk = sentry_sdk
        self._scopes: WeakKeyDictionary[Context[Any], Any] = WeakKeyDictionary()
        # A handler can fail at the moment at which it times out.
        self._reported: WeakSet[Context[Any]] = WeakSet()

    @contextmanager
    def scope(self, ctx: Context[Any]) -> Iterator[None]:
        """Enters the scope of an attempt. A report thus has the tags and breadcrumbs that its handler has left."""
        if (scope := self._scopes.get(ctx)) is None:
            scope = self._scopes[ctx] = self._sdk.get_isolation_scope().fork()
            scope.clear_breadcrumbs()
            scope.set_new_propagation_context()
            scope.set_tag("task.id", ctx.id)
            scope.set_tag("task.queue", PARTITION.sub("", ctx.id.rpartition("@")[0]))
            scope.set_tag("task.attempt", str(ctx.attempt))
        with self._sdk.scope.use_isolation_scope(scope):
            yield

    def around_handler(self, ctx: Context[Any]) -> Iterator[None]:
        # The error goes on regardless. Passing it through a `contextmanager` would fail for a frozen dataclass.
        with self.scope(ctx), suppress(BaseException):
            yield

    @contextmanager
    def muted(self) -> Iterator[None]:
        """Drops the events that the logging integration makes of the block's records."""
        with self._sdk.new_scope() as scope:
            scope.add_event_processor(lambda event, hint: None)
            yield

    def capture(self, ctx: Context[Any], failure: Failure, error: BaseException | None) -> None:
        if ctx in self._reported:
            return
        self._reported.add(ctx)
        if error is None:
            values = [{"type": failure.type, "value": failure.message}]
            self._sdk.capture_event({"level": "error", "exception": {"values": values}})
        else:
            self._sdk.capture_exception(error)

    def flush(self) -> None:
        self._sdk.flush()


_sentry: Sentry | None = None


def report_to_sentry() -> None:
    """Has the workers of this process report each task's final failure through `sentry_sdk`, version 2 or later."""
    global _sentry
    _sentry = _sentry or Sentry()


def sentry() -> Sentry | None:
    return _sentry
