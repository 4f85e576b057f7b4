"""The one place that calls a handler, and the one that reports a failed attempt. Child processes use them too."""

import inspect
import logging
import threading
from contextlib import nullcontext, suppress
from typing import Any

from .._context import Context
from .._current import CurrentTask
from .._messaging.tracing import tracing
from .._middleware import Chain, handler_middleware
from .._sentry import sentry
from .._transport.io import block, log
from .._worker import Worker
from .logs import add_task_to_records
from .outcome import Failure, HeldOnError, application_frames, of_exception

FLUSH_S = 2.0
# `FLUSH_S` is counted in this many short waits, so that a pause of the whole process uses up only one.
_FLUSH_STEPS = 20


async def call_handler(worker: Worker, ctx: Context[Any]) -> Any:
    """Calls an `async def` handler within its log context, span, Sentry scope and middleware."""
    add_task_to_records()
    with CurrentTask(ctx):
        if not _has_middleware():
            return await run_to_end(worker, ctx)
        with Chain() as chain:
            _enter(chain, worker, ctx)
            chain.result = await run_to_end(worker, ctx)
    return chain.result


def call_blocking_handler(worker: Worker, ctx: Context[Any]) -> Any:
    """Calls a plain `def` handler on the calling thread, within its log context, span, Sentry scope and middleware."""
    add_task_to_records()
    with CurrentTask(ctx):
        if not _has_middleware():
            return run_blocking_to_end(worker, ctx)
        with Chain() as chain:
            _enter(chain, worker, ctx)
            chain.result = run_blocking_to_end(worker, ctx)
    return chain.result


async def run_to_end(worker: Worker, ctx: Context[Any]) -> Any:
    """Calls an `async def` handler, and then ends its steps and output, if it has any."""
    ctx._follow(worker._policy)
    if worker.is_workflow:
        await ctx._own_steps().begin()
    try:
        result = await worker(ctx)
        # The handler has returned `ctx.continue_with(...)` without awaiting it. It is awaited here, or the task would end without
        # starting its successor.
        if inspect.iscoroutine(result) and result.__name__ == "continue_with":
            result = await result
        if ctx._steps:
            await ctx._steps.check_return(result)
    except BaseException as error:
        if ctx._steps:
            await ctx._steps.end(error, ctx._is_final)
        raise
    if ctx._steps:
        await ctx._steps.end(None, ctx._is_final)
    return result


def run_blocking_to_end(worker: Worker, ctx: Context[Any]) -> Any:
    """Calls a plain `def` handler, and then ends its steps and output, if it has any."""
    ctx._follow(worker._policy)
    if worker.is_workflow:
        block(ctx._own_steps().begin())
    try:
        result = worker(ctx)
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("the handler returned a coroutine; declare it with `async def`, and await that")
        if ctx._steps:
            block(ctx._steps.check_return(result))
    except BaseException as error:
        if ctx._steps:
            block(ctx._steps.end(error, ctx._is_final))
        raise
    if ctx._steps:
        block(ctx._steps.end(None, ctx._is_final))
    return result


def _has_middleware() -> bool:
    return bool(handler_middleware or tracing() or sentry())


def _enter(chain: Chain, worker: Worker, ctx: Context[Any]) -> None:
    if active := tracing():
        chain.enter(active.process(worker, ctx))
    if reporter := sentry():
        chain.enter(reporter.around_handler(ctx))
    chain.enter_all(handler_middleware, ctx)


def report_failure(ctx: Context[Any], failure: Failure, error: BaseException | None = None, note: str = "") -> None:
    """Logs a failed attempt, and reports a final one to Sentry. Call it once per attempt, from any thread."""
    add_task_to_records()
    reporter = sentry()
    # An exception that cannot be formatted must not keep its attempt from ending.
    with suppress(Exception), CurrentTask(ctx), reporter.scope(ctx) if reporter else nullcontext():
        # The failure is captured before it is logged, because Sentry drops an exception that it has already seen.
        if reporter and (failure.is_permanent or ctx.is_last_attempt):
            with suppress(Exception):
                reporter.capture(ctx, failure, error)
        with reporter.muted() if reporter else nullcontext():
            _log_failure(ctx, failure, error, note)


def report_hold(ctx: Context[Any], held: HeldOnError) -> None:
    """Logs the error for which a task is held.

    Held tasks are delivered again and again, so each type of error gets a traceback and a Sentry event only once a minute.
    """
    error = held.__cause__
    if error is None or not isinstance(failure := of_exception(error), Failure):
        return
    reporter = sentry()
    with suppress(Exception), CurrentTask(ctx), reporter.scope(ctx) if reporter else nullcontext():
        is_new = ctx._own_steps().error_holds.is_new(failure.type)
        if reporter and is_new:
            reporter.capture(ctx, failure, error)
        shown = (type(error), error, application_frames(error)) if is_new else None
        with reporter.muted() if reporter else nullcontext():
            log.error("task %s is held: it %s", ctx.id, held.reason, exc_info=shown)


def _log_failure(ctx: Context[Any], failure: Failure, error: BaseException | None, note: str) -> None:
    suffix = ", and will not be retried" if failure.is_permanent else ""
    level = logging.WARNING if failure.is_retry and not ctx.is_last_attempt else logging.ERROR
    shown = None if failure.is_retry or error is None else (type(error), error, application_frames(error))
    log.log(level, "task %s failed at attempt %d%s: %r%s", ctx.id, ctx.attempt, suffix, failure.reason, note, exc_info=shown)


def flush_reports() -> None:
    """Blocks for a few seconds at most, until reports and spans are sent. Call it before the process exits."""
    # The flushes run on threads, because an exporter may ignore a time limit.
    threads = [threading.Thread(target=sdk.flush, name="danube-flush", daemon=True) for sdk in (sentry(), tracing()) if sdk]
    # No thread can start while the interpreter shuts down.
    with suppress(RuntimeError):
        for thread in threads:
            thread.start()
        for _ in range(_FLUSH_STEPS):
            if busy := next((thread for thread in threads if thread.is_alive()), None):
                busy.join(FLUSH_S / _FLUSH_STEPS)
