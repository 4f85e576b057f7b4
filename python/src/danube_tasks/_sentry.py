"""Gives each attempt a Sentry scope and a trace, and sends the failures that end a task."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, WeakSet

from ._current import current_task
from ._message import PARTITION
from ._messaging.telemetry import Tolerated, tolerating
from ._workers.outcome import Failure

if TYPE_CHECKING:
    from ._context import Context

SENTRY_TRACE = "sentry-trace"
_SDK = "Sentry"


class Sentry:
    """Reports failures and propagates traces through Sentry's SDK."""

    def __init__(self) -> None:
        import sentry_sdk

        self._sdk = sentry_sdk
        self._scopes: WeakKeyDictionary[Context[Any], Any] = WeakKeyDictionary()
        # The attempts that have been reported. A handler that fails just as it times out must be reported only once.
        self._reported: WeakSet[Context[Any]] = WeakSet()

    def scope(self, ctx: "Context[Any]") -> Tolerated:
        """Enters the scope of an attempt. A report thus has the tags and breadcrumbs that its handler has left."""
        return Tolerated(_SDK, self._scope(ctx))

    @contextmanager
    def _scope(self, ctx: "Context[Any]") -> Iterator[None]:
        if (scope := self._scopes.get(ctx)) is None:
            # `sentry_sdk` has `get_isolation_scope` at its top level only from version 2.12, so it is called through `Scope`.
            scope = self._scopes[ctx] = self._sdk.Scope.get_isolation_scope().fork()
            scope.clear_breadcrumbs()
            scope.set_new_propagation_context()
            scope.set_tag("task.id", ctx.id)
            scope.set_tag("task.queue", PARTITION.sub("", ctx.id.rpartition("@")[0]))
            scope.set_tag("task.attempt", str(ctx.attempt))
            if headers := _trace_headers(ctx.attributes):
                scope.generate_propagation_context(headers)
        with self._sdk.scope.use_isolation_scope(scope):
            yield

    def trace_attributes(self) -> dict[str, str]:
        """Returns the attributes with which a task continues the caller's trace."""
        with tolerating(_SDK):
            # Propagate a trace only from within a task or span. Elsewhere, Sentry uses one trace for the thread's whole life.
            if current_task() or self._sdk.get_current_span():
                headers = {SENTRY_TRACE: self._sdk.get_traceparent(), "baggage": self._sdk.get_baggage()}
                return {name: value for name, value in headers.items() if value}
        return {}

    def around_handler(self, ctx: "Context[Any]") -> Iterator[None]:
        with self.scope(ctx):
            yield

    def muted(self) -> Tolerated:
        """Returns a context manager within which log records do not become Sentry events."""
        return Tolerated(_SDK, self._muted())

    @contextmanager
    def _muted(self) -> Iterator[None]:
        with self._sdk.new_scope() as scope:
            scope.add_event_processor(lambda event, hint: None)
            yield

    def capture(self, ctx: "Context[Any]", failure: Failure, error: BaseException | None) -> None:
        if ctx in self._reported:
            return
        self._reported.add(ctx)
        with tolerating(_SDK):
            if error is None:
                values = [{"type": failure.type, "value": failure.message}]
                self._sdk.capture_event({"level": "error", "exception": {"values": values}})
            else:
                self._sdk.capture_exception(error)

    def flush(self) -> None:
        with tolerating(_SDK):
            self._sdk.flush()


def _trace_headers(attributes: Mapping[str, str]) -> dict[str, str]:
    """Returns Sentry's trace headers from a task's attributes.

    It falls back to the W3C context, without its sampling decision, which was made for another backend.
    """
    if SENTRY_TRACE in attributes:
        return {name: attributes[name] for name in (SENTRY_TRACE, "baggage") if name in attributes}
    w3c = re.match(r"00-([0-9a-f]{32}-[0-9a-f]{16})-", attributes.get("traceparent", ""))
    return {SENTRY_TRACE: w3c[1]} if w3c else {}


_sentry: Sentry | None = None


def report_to_sentry() -> None:
    """Has the workers of this process report each task's final failure through `sentry_sdk`, version 2 or later."""
    global _sentry
    _sentry = _sentry or Sentry()


def sentry() -> Sentry | None:
    return _sentry
