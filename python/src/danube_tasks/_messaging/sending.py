"""Runs the middleware around each message that a client sends, and adds the trace context."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

from .._current import current_task
from .._errors import Refused
from .._message import Options
from .._middleware import Chain, Method, Submission, submit_middleware
from .._sentry import SENTRY_TRACE, sentry
from .._transport.reasons import MESSAGE_TOO_LARGE, TOO_MANY_ATTRIBUTES
from .._values.codec import encode_with_classes
from .telemetry import tolerating
from .tracing import inherited, tracing, without_inherited

T = TypeVar("T")


def sending(
    method: Method, topic: str, data: Any, options: Options, send: Callable[[Options], Awaitable[T]], may_grow: bool = True
) -> Awaitable[T]:
    """Calls `send` with the final options.

    Sentry's attributes are added only if the message `may_grow`. Pass False if its size is checked after `send` has returned.
    """
    if not (submit_middleware or tracing() or sentry() or inherited()):
        return send(options)
    others = options.copy()
    attributes = dict(others.pop("attributes", {}) or {})
    return _through_middleware(Submission(method, topic, data, others, attributes), send, may_grow)


def send_encoded(data: Any, attributes: dict[str, str], send: Callable[[bytes, dict[str, str]], Awaitable[T]]) -> Awaitable[T]:
    """Encodes `data`, and calls `send` with the payload and its attributes.

    The attribute that names the payload's Python classes is left out if the message would exceed a limit with it.
    """
    payload, with_classes = encode_with_classes(data, attributes)
    if with_classes is attributes:
        return send(payload, attributes)
    return _if_it_fits(with_classes, attributes, partial(send, payload))


async def _through_middleware(submission: Submission, send: Callable[[Options], Awaitable[T]], may_grow: bool) -> T:
    with Chain() as chain:
        chain.enter_all(submit_middleware, submission)
        attributes = {**submission.attributes, **submission.options.get("attributes", {})}
        result = await _traced(submission, attributes, lambda final: send({**submission.options, "attributes": final}), may_grow)
        chain.result = result
    return result


async def _traced(
    submission: Submission, attributes: dict[str, str], send: Callable[[dict[str, str]], Awaitable[T]], may_grow: bool
) -> T:
    if submission.method == "schedule":
        # Each firing of a schedule begins a trace of its own, so the current task's trace context is removed.
        if (ctx := current_task()) and attributes.get(SENTRY_TRACE) == ctx.attributes.get(SENTRY_TRACE) and sentry():
            attributes.pop(SENTRY_TRACE, None)
        return await send(without_inherited(attributes))
    if (active := tracing()) is None:
        return await _if_it_fits(_with_context(attributes, may_grow), attributes, send)
    with active.send(submission.topic, attributes) as (span, traced):
        result = await _if_it_fits(traced, attributes, send)
        # The result is None for a spawned child, whose id the broker assigns later.
        if submission.method != "request" and result is not None:
            with tolerating("OpenTelemetry"):
                span.set_attribute("messaging.message.id", str(result))
        return result


def _with_context(attributes: dict[str, str], may_grow: bool) -> dict[str, str]:
    """Adds the trace context in a process without OpenTelemetry's SDK, unless the caller has already set one."""
    if "traceparent" in attributes:
        return attributes
    reporter = sentry()
    own = reporter.trace_attributes() if reporter and may_grow and SENTRY_TRACE not in attributes else {}
    return {**inherited(), **own, **attributes}


async def _if_it_fits(extended: dict[str, str], given: dict[str, str], send: Callable[[dict[str, str]], Awaitable[T]]) -> T:
    """Leaves out the added attributes if the message is too large with them."""
    try:
        return await send(extended)
    except Refused as refusal:
        if extended == given or refusal.reason not in (MESSAGE_TOO_LARGE, TOO_MANY_ATTRIBUTES):
            raise
    return await send(given)
