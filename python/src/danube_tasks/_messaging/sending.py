"""Takes whatever a client sends through the middleware, and adds the trace context."""

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from .._errors import Refused
from .._message import Options
from .._middleware import Chain, Method, Submission, submit_middleware
from .._sentry import SENTRY_TRACE, sentry
from .tracing import inherited, tracing, without_inherited

T = TypeVar("T")


def sending(method: Method, topic: str, data: Any, options: Options, send: Callable[[Options], Awaitable[T]]) -> Awaitable[T]:
    """Calls `send` with the final options."""
    if not (submit_middleware or tracing() or sentry() or inherited()):
        return send(options)
    others = options.copy()
    attributes = dict(others.pop("attributes", {}) or {})
    return _through_middleware(Submission(method, topic, data, others, attributes), send)


async def _through_middleware(submission: Submission, send: Callable[[Options], Awaitable[T]]) -> T:
    with Chain() as chain:
        chain.enter_all(submit_middleware, submission)
        attributes = {**submission.attributes, **submission.options.get("attributes", {})}
        result = await _traced(submission, attributes, lambda final: send({**submission.options, "attributes": final}))
        chain.result = result
    return result


async def _traced(submission: Submission, attributes: dict[str, str], send: Callable[[dict[str, str]], Awaitable[T]]) -> T:
    if submission.method == "schedule":
        # Each firing begins a trace of its own.
        return await send(without_inherited(attributes))
    if (active := tracing()) is None:
        return await _if_it_fits(_with_context(attributes), attributes, send)
    with active.send(submission.topic, attributes) as (span, traced):
        result = await _if_it_fits(traced, attributes, send)
        # A child has no id yet.
        if submission.method != "request" and result is not None:
            span.set_attribute("messaging.message.id", str(result))
        return result


def _with_context(attributes: dict[str, str]) -> dict[str, str]:
    """Adds the trace context in a process without OpenTelemetry's SDK. One that the caller has set stays."""
    if "traceparent" in attributes:
        return attributes
    reporter = sentry()
    own = reporter.trace_attributes() if reporter and SENTRY_TRACE not in attributes else {}
    return {**inherited(), **own, **attributes}


async def _if_it_fits(traced: dict[str, str], given: dict[str, str], send: Callable[[dict[str, str]], Awaitable[T]]) -> T:
    """Leaves out the trace context if the message is too large with it."""
    try:
        return await send(traced)
    except Refused as refusal:
        if traced == given or not any(limit in str(refusal) for limit in ("max_message_size", " attributes; at most ")):
            raise
    return await send(given)
