"""Creates the spans of OpenTelemetry's messaging conventions, and passes their context on in attributes."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from .._current import current_task
from .._message import PARTITION
from .._transport.identity import VERSION
from .._transport.io import log
from .._workers.outcome import Failure, of_exception
from .telemetry import tolerating

if TYPE_CHECKING:
    from opentelemetry.trace import Span

    from .._context import Context
    from .._worker import Worker

_SDK = "OpenTelemetry"
_W3C_FIELDS = ("traceparent", "tracestate")


class Tracing:
    """Creates spans and propagates their context through the application's OpenTelemetry SDK."""

    def __init__(self, provider: Any) -> None:
        from opentelemetry import context, propagate, trace

        self._context, self._propagate, self._trace = context, propagate, trace
        self._provider = provider
        self._tracer = trace.get_tracer("danube-tasks", VERSION, provider)

    def fields(self) -> set[str]:
        with tolerating(_SDK):
            return self._propagate.get_global_textmap().fields
        return set()

    def flush(self) -> None:
        if force_flush := getattr(self._provider, "force_flush", None):
            with tolerating(_SDK):
                force_flush()

    @contextmanager
    def send(self, topic: str, attributes: dict[str, str]) -> Iterator[tuple["Span", dict[str, str]]]:
        """Yields the span of a send, and the attributes with its context. A context that the caller has set stays."""
        trace = self._trace
        fresh = without_inherited(attributes)
        span: Span = trace.INVALID_SPAN
        injected: dict[str, str] = {}
        with tolerating(_SDK):
            links = self._links(self._extract(fresh))
            kind = trace.SpanKind.CLIENT if links else trace.SpanKind.PRODUCER
            # A thread that a handler has started has no current span, so use the task's span as the parent.
            ctx = current_task()
            parent = ctx._trace_context if ctx and not trace.get_current_span().get_span_context().is_valid else None
            span = self._tracer.start_span(f"send {topic}", parent, kind, _described("send", topic), links)
            if not links:
                self._propagate.inject(injected, trace.set_span_in_context(span, parent))
        try:
            yield span, {**injected, **fresh} if injected else attributes
        except Exception as error:
            self._fail(span, error)
            raise
        finally:
            with tolerating(_SDK):
                span.end()

    def process(self, worker: "Worker", ctx: "Context[Any]") -> Iterator[None]:
        """Makes the span of an attempt the current one, as a middleware. Its parent is the span of the send."""
        trace = self._trace
        span: Span = trace.INVALID_SPAN
        token = None
        with tolerating(_SDK):
            parent = self._extract(ctx.attributes)
            kind = trace.SpanKind.CONSUMER
            span = self._tracer.start_span(f"process {worker.topic}", parent, kind, _of_attempt(worker, ctx), self._links(parent))
            ctx._trace_context = trace.set_span_in_context(span, parent)
            token = self._context.attach(ctx._trace_context)
        try:
            yield
        except BaseException as error:
            if not ctx.cancelled:
                self._fail(span, error)
            raise
        finally:
            if ctx._has_timed_out:
                self._fail(span, TimeoutError("the handler exceeded its time limit"))
            with tolerating(_SDK):
                if token is not None:
                    self._context.detach(token)
                span.end()

    def _extract(self, attributes: Mapping[str, str]) -> Any:
        texts = {name: value for name, value in attributes.items() if isinstance(name, str) and isinstance(value, str)}
        return self._propagate.extract(texts, self._context.Context())

    def _links(self, context: Any) -> list[Any]:
        remote = self._trace.get_current_span(context).get_span_context()
        return [self._trace.Link(remote)] if remote.is_valid else []

    @tolerating(_SDK)
    def _fail(self, span: "Span", error: BaseException) -> None:
        if span.is_recording() and isinstance(failure := of_exception(error), Failure):
            span.set_attribute("error.type", failure.type)
            span.set_status(self._trace.Status(self._trace.StatusCode.ERROR, failure.message))
            details = {"type": failure.type, "message": failure.message, "stacktrace": failure.traceback}
            span.add_event("exception", {f"exception.{name}": value for name, value in details.items()})


_provider: object = None
_tracing: Tracing | None = None


def tracing() -> Tracing | None:
    """Returns the process's `Tracing`, or None unless the application has imported OpenTelemetry and set a tracer provider."""
    global _provider, _tracing
    trace: Any = sys.modules.get("opentelemetry.trace")
    if not hasattr(trace, "get_tracer_provider"):
        return None
    try:
        provider = trace.get_tracer_provider()
    except Exception:
        # OTEL_PYTHON_TRACER_PROVIDER names a provider that cannot be loaded. OpenTelemetry logs that itself.
        return None
    if provider is not _provider:
        try:
            _tracing = None if isinstance(provider, trace.ProxyTracerProvider | trace.NoOpTracerProvider) else Tracing(provider)
        except Exception as error:
            _tracing = None
            log.warning("tasks are not traced, because OpenTelemetry cannot be loaded: %r", error)
        _provider = provider
    return _tracing


def inherited() -> dict[str, str]:
    """Returns the current task's W3C trace context. A process without OpenTelemetry's SDK passes it on unchanged."""
    ctx = current_task()
    if ctx is None or "traceparent" not in ctx.attributes:
        return {}
    return {name: ctx.attributes[name] for name in _W3C_FIELDS if name in ctx.attributes}


def without_inherited(attributes: dict[str, str]) -> dict[str, str]:
    """Leaves out the trace context that a handler has copied from its own task's attributes."""
    if (ctx := current_task()) is None:
        return attributes
    fields = {*_W3C_FIELDS, *(active.fields() if (active := tracing()) else ())}
    return {name: value for name, value in attributes.items() if name not in fields or value != ctx.attributes.get(name)}


def _described(operation: str, topic: str) -> dict[str, Any]:
    return {
        # OpenTelemetry has renamed `messaging.system` to `messaging.system.name`. Most backends, and the broker's spans, use the
        # old name.
        "messaging.system": "danube",
        "messaging.system.name": "danube",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": topic,
    }


def _of_attempt(worker: "Worker", ctx: "Context[Any]") -> dict[str, Any]:
    partition = ctx.id.rpartition("@")[0]
    topic = PARTITION.sub("", partition)
    described = _described("process", topic)
    described["messaging.destination.subscription.name"] = worker.subscription
    described["messaging.message.id"] = ctx.id
    described["messaging.danube.delivery.attempt"] = ctx.attempt
    if "*" in worker.topic:
        described["messaging.destination.template"] = worker.topic
    if topic != partition:
        described["messaging.destination.partition.id"] = partition.rpartition("-")[2]
    return described
