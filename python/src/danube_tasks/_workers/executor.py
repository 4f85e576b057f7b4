"""Runs handlers: an `async def` on the application's event loop, and a plain `def` on threads."""

import asyncio
import contextvars
import os
import queue
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from .._context import Context
from .._current import CurrentTask
from .._transport.fork import exit_fork
from .._transport.io import io_thread, log, own_mailbox, wake_thread
from .._values.codec import REFUSALS, content_type_of, received
from .._values.sizes import VALUE_LEN_MAX, result_len_max
from .._worker import Worker
from .call import call_blocking_handler, call_handler, report_failure, report_hold
from .outcome import Failure, HeldOnError, Outcome, Review, Success, of_exception, of_return

CONTENT_TYPE_LEN_MAX = 256
# How long an interrupted handler is waited for at a shutdown, or before its child process is killed, in seconds.
CLEANUP_S = 2.0


@dataclass(slots=True, eq=False)
class Job:
    """One call of a handler."""

    ctx: Context[Any]
    is_request: bool
    store_result: bool
    # The type that the result is checked against.
    result_type: Any = Any
    result_len_max: int = VALUE_LEN_MAX
    review: Review | None = None
    task: asyncio.Task[Any] | None = None
    timer: asyncio.TimerHandle | None = None
    # For a handler that has timed out, the failure to report to the broker once its process is gone.
    overdue: Failure | None = None
    process: int = field(default_factory=os.getpid)


class Executor:
    """Must be created on the application's event loop. The callbacks run on the I/O thread.

    `on_end` gets no outcome if the handler was interrupted.
    """

    def __init__(self, worker: Worker, on_start: Callable[[Job], None], on_end: Callable[[Job, Outcome | None], None]) -> None:
        self._worker, self._on_start, self._on_end = worker, on_start, on_end
        self._io, self._application = io_thread(), own_mailbox()
        self._owner, self._variables = asyncio.current_task(), contextvars.copy_context()
        self._tasks: dict[Job, asyncio.Task[None]] = {}
        self._jobs: queue.SimpleQueue[Job | None] = queue.SimpleQueue()
        self._threads = 0

    def start(self, job: Job, running: int) -> None:
        """Starts a job. `running` is the number of handlers that have not returned, including this one."""
        if not self._worker.is_blocking:
            return self._application.post(self._create_task, job)
        if self._threads < running:
            try:
                # A daemon thread, so that a handler that hangs does not keep the process from exiting.
                threading.Thread(target=self._serve, name=f"danube-handler-{self._threads}", daemon=True).start()
            except RuntimeError as error:
                return self._io.post(self._on_end, job, raised(job, error))
            self._threads += 1
        wake_thread(lambda: self._jobs.put(job))

    def interrupt(self, job: Job) -> None:
        self._application.post(lambda: job.task and job.task.cancel())

    def close(self) -> None:
        """Tells the worker threads to exit once their handlers have returned."""
        for _ in range(self._threads):
            self._jobs.put(None)

    async def cleaned_up(self) -> None:
        """Waits for the interrupted coroutines. Must run on the application's event loop."""
        if self._tasks:
            await asyncio.wait(self._tasks.values())

    def _create_task(self, job: Job) -> None:
        task = self._application.loop.create_task(self._run_coroutine(job), context=self._variables.copy())
        if not task.done():
            self._tasks[job] = task

    async def _run_coroutine(self, job: Job) -> None:
        job.task, outcome = asyncio.current_task(), None
        try:
            self._announce(job)
            if begin(self._worker, job):
                outcome = returned(job, await call_handler(self._worker, job.ctx))
        except BaseException as error:
            # The event loop is shutting down, which is not the task's fault.
            if isinstance(error, asyncio.CancelledError | KeyboardInterrupt) and self._owner and self._owner.cancelling():
                raise
            outcome = raised(job, error)
        finally:
            job.task = None
            self._tasks.pop(job, None)
            self._io.post(self._on_end, job, outcome)

    def _serve(self) -> None:
        while job := self._jobs.get():
            self._variables.copy().run(self._run_blocking, job)

    def _run_blocking(self, job: Job) -> None:
        outcome = None
        try:
            self._announce(job)
            outcome = run_blocking(self._worker, job)
        finally:
            self._io.post(self._on_end, job, outcome)

    def _announce(self, job: Job) -> None:
        if self._worker.timeout is not None:
            self._io.post(self._on_start, job)


def run_blocking(worker: Worker, job: Job) -> Outcome | None:
    try:
        return returned(job, call_blocking_handler(worker, job.ctx)) if begin(worker, job) else None
    except BaseException as error:
        return raised(job, error)


def begin(worker: Worker, job: Job) -> bool:
    """Prepares a delivery and the context variables for its handler. Returns False if the task has been cancelled meanwhile."""
    ctx = job.ctx
    ctx._subscription, ctx._main_branch = worker.subscription, id(job.task) if job.task else threading.get_ident()
    content_type = content_type_of(ctx.attributes) or (ctx._schema.format.content_type if ctx._schema else "")
    # A handler that asks for bytes sends bytes. The broker would refuse a result with a longer content type.
    is_kept = worker.data_type() is not bytes and len(content_type.encode()) <= CONTENT_TYPE_LEN_MAX
    job.result_type = worker._queue._result_type() if worker._queue else Any
    job.result_len_max = result_len_max(ctx.attributes, worker.is_workflow)
    job.review = worker._review
    received.set((ctx.payload if is_kept else None, content_type))
    return not ctx.cancelled


def returned(job: Job, value: Any) -> Outcome:
    if os.getpid() != job.process:
        exit_fork(None)
    outcome = of_return(value, job.is_request, job.store_result, job.result_type, job.result_len_max)
    if job.ctx._steps and isinstance(outcome, Success):
        outcome.entries = job.ctx._steps.entries_for_ack()
    if isinstance(outcome, Failure):
        report_failure(job.ctx, outcome)
    elif isinstance(outcome, Success) and outcome.content_type in REFUSALS:
        with CurrentTask(job.ctx):
            log.warning("task %s is done, but %s", job.ctx.id, outcome.payload.decode())
    return outcome


def raised(job: Job, error: BaseException) -> Outcome:
    if os.getpid() != job.process:
        exit_fork(error)
    outcome = of_exception(error)
    if job.ctx._steps and isinstance(outcome, Failure):
        outcome = job.ctx._steps.explain(outcome)
    if job.review and isinstance(outcome, Failure):
        outcome = job.review(job.ctx.attempt, outcome, error)
    if isinstance(outcome, Failure) and not job.ctx.cancelled:
        report_failure(job.ctx, outcome, error)
    elif isinstance(outcome, HeldOnError):
        report_hold(job.ctx, outcome)
    return outcome
