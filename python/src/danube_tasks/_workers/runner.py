"""Runs one worker on the I/O thread: gives deliveries to the executor, enforces the time limit, and settles each outcome.

Invariant: every attempt whose lease is still held is settled exactly once.
"""

import asyncio
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from .._consumer import Consumer, unique_name
from .._consuming.options import check_start, consumer_fields, has_one_active_consumer
from .._context import Context
from .._current import CurrentTask
from .._errors import DanubeError, LeaseLost, Refused
from .._lease import Lease, Leases
from .._message import PREFIX
from .._messaging.backend import Backend
from .._messaging.publisher import new_entry
from .._messaging.reading import ReaderSchemas
from .._messaging.requests import REPLY_FROM
from .._processes.pool import Pool
from .._producer import Purpose
from .._queue import DefaultName
from .._step_errors import StepRefused
from .._transport.io import log, spawn
from .._transport.reasons import SUBSCRIPTION_DELETED
from .._values.codec import CONTENT_TYPE, TOO_LARGE
from .._values.duration import millis, seconds
from .._values.sizes import VALUE_LEN_MAX, result_len_max
from .._values.versions import NO_CHOICE
from .._wire import Settle
from .._worker import Worker
from .call import report_failure
from .dispatcher import CreditAccount, dispatcher
from .executor import Executor, Job
from .outcome import Failure, Held, Outcome, Parked, StepWait, Success, of_reply
from .scheduler import Ticket
from .slots import Member, Slots

if TYPE_CHECKING:
    from .._client import Client

_STILL_RUNS = "; the handler still runs in its thread, so it may overlap with its retry"
# Handlers that may outlive their time limit without counting against the concurrency. Python cannot stop a thread.
OVERDUE_MAX = 32
# How long a timed-out handler may take to stop before its task's status says that it still runs, in seconds.
_OVERDUE_REPORT_S = 0.5
# How long a worker waits before it releases a task because its `reader_version` does not exist, in seconds.
_READER_POLL_S = 2.0
# The time between the errors that report this, in seconds.
_READER_REPORT_S = 60.0
_REPLY_TO, _CORRELATION_ID = PREFIX + "reply-to", PREFIX + "correlation-id"
# Marks a request whose caller reads the stored result, because it cannot listen on a reply topic.
_REPLY_AS_RESULT = "x-reply-as-result"


class Runner:
    """Runs one worker. It must be created on the application's event loop, and its methods run on the I/O thread.

    The process's scheduler decides when a task starts. With a pool, the handlers run in its child processes.
    """

    def __init__(self, client: "Client", worker: Worker, pool: Pool | None = None) -> None:
        self._client, self._backend, self._worker, self._pool = client, client._backend(), worker, pool
        # An annotation that cannot be resolved stops the worker from starting, instead of failing every task.
        worker.data_type()
        self._concurrency = worker.concurrency
        self._schemas = ReaderSchemas(worker.reader_version)
        self._fields = consumer_fields(worker.type, worker.start, worker.key_filters)
        if pool:
            # A subscription with one active consumer is chosen for its order, which the pool's size must not undo.
            is_limited = worker._declares_concurrency or has_one_active_consumer(self._fields)
            self._concurrency = min(worker.concurrency, pool.size) if is_limited else pool.size
        self._member = Member(pool.slots if pool else Slots(self._concurrency), self._concurrency)
        self._executor = Executor(worker, self._start_timer, self.returned)
        self._leases = Leases(self._delivered, self._concurrency)
        self._consumer: Consumer | None = None
        self._running: set[Job] = set()
        self._overdue: set[Job] = set()
        self._report_reader_at = 0.0
        # Child processes fetch their own schemas, but only the runner can release a task whose reader's version is missing.
        self._fetches_schemas = not pool or isinstance(worker.reader_version, int)

    @property
    def is_settling(self) -> bool:
        return any(lease.is_settling for lease in self._leases.held.values())

    @property
    def has_unsettled(self) -> bool:
        return any(lease.has_started for lease in self._leases.held.values())

    @property
    def is_cleaning_up(self) -> bool:
        """Whether an interrupted handler is expected to end soon. One on a thread is not."""
        return bool(self._running or self._overdue) and (self._pool is not None or not self._worker.is_blocking)

    async def start(self) -> asyncio.Future[Exception]:
        """Joins the topic. Returns a future for the error that ends the worker permanently."""
        worker, cluster = self._worker, self._backend.cluster
        fields: dict[str, Any] = {**self._fields, "subscription": worker.subscription, "concurrency": self._concurrency}
        fields["isolates_suspects"] = True
        fields["has_default_concurrency"] = not worker._declares_concurrency
        fields["runs_workflows"] = worker.is_workflow
        fields["is_default_subscription"] = isinstance(worker.subscription, DefaultName)
        if worker.retries is not None or worker.backoff is not None:
            fields["retry"] = {
                "retries": worker.retries,
                "backoff_ms": None if worker.backoff is None else millis(worker.backoff),
            }
        self._dispatcher = dispatcher()
        self._dispatcher.runners[self._member] = self
        self._dispatcher.change().add(self._member)
        account = partial(CreditAccount, self._dispatcher, self._member)
        self._consumer = Consumer(cluster, self._leases, account, consumer_name=unique_name(), **fields)
        partitions = [worker.topic] if "*" in worker.topic else await cluster.queue(worker.topic)
        check_start(fields, worker.topic, partitions)
        await self._consumer.follow(worker.topic, partitions)
        log.info("worker %s started on %s, concurrency %d", worker.name, worker.topic, self._concurrency)
        self._consumer.ended.add_done_callback(lambda ended: self.report_end(ended.result()))
        return self._consumer.ended

    def report_end(self, error: Exception) -> None:
        """Logs why the worker has ended, and leaves its slots to the others if its subscription was deleted."""
        log.error("a worker has ended: %s", error)
        if isinstance(error, Refused) and error.reason == SUBSCRIPTION_DELETED:
            dispatcher().change().stop(self._member)

    @property
    def runs_workflow(self) -> bool:
        return self._worker.is_workflow and bool(self._running)

    def stop_starting(self, grace_s: float) -> None:
        dispatcher().change().stop(self._member)
        for job in self._running:
            job.ctx._note_shutdown()
        if self._running:
            log.info("waiting up to %g s for %s", grace_s, self._describe_running())

    def interrupt(self) -> None:
        if self._running:
            log.info("returning to the queue, without using an attempt: %s", self._describe_running())
        for lease in list(self._leases.held.values()):
            lease.abandon()
        self._executor.close()

    async def cleaned_up(self) -> None:
        """Waits until the interrupted async handlers have ended. Must run on the application's event loop."""
        await self._executor.cleaned_up()

    async def close(self) -> None:
        if self._consumer:
            await self._consumer.close()
            log.info("worker %s stopped", self._worker.name)
        self._leases.lose_all()
        dispatcher().change().remove(self._member)
        dispatcher().runners.pop(self._member, None)

    def _describe_running(self) -> str:
        ids = sorted(job.ctx.id for job in self._running)
        return f"{len(ids)} running task(s) of {self._worker.name}: {', '.join(ids[:10])}{', ...' if ids[10:] else ''}"

    def _delivered(self, lease: Lease) -> None:
        ctx: Context[Any] = Context(self._client, lease)
        if ctx.attributes.get(REPLY_FROM, self._worker.subscription) != self._worker.subscription:
            # Another subscription replies, so this worker gets a plain task.
            for name in (_REPLY_TO, _CORRELATION_ID):
                lease.message.attributes.pop(name, None)
            ctx = Context(self._client, lease)
        as_result = _REPLY_AS_RESULT in ctx.attributes
        is_request = ctx._is_request = as_result or _has_reply_topic(ctx)
        ctx.is_last_attempt = is_request or lease.is_last_attempt()
        job = Job(ctx, is_request, as_result or self._worker.store_result)
        ticket = ctx._ticket = Ticket(lease.account.place, lease.runs_alone, lease.is_stored, job)
        if self._dispatcher.scheduler.deliver(ticket):
            self.run(job)
        else:
            self._dispatcher.change()
            lease.on_lost = lambda: self._free_slot(job)

    def run(self, job: Job) -> None:
        self._running.add(job)
        job.ctx._lease.has_started, job.ctx._lease.on_lost = True, None
        if job.ctx._lease.message.HasField("schema_id") and self._fetches_schemas:
            spawn(self._start_with_schema(job))
        else:
            self._start(job)

    def put_back(self, job: Job) -> None:
        job.ctx._lease.has_started, job.ctx._lease.on_lost = False, lambda: self._free_slot(job)
        if job.timer:
            job.timer.cancel()
        self._running.discard(job)
        if job.ctx._ticket:
            self._dispatcher.change().put_back(job.ctx._ticket)

    async def _start_with_schema(self, job: Job) -> None:
        if failure := await fetch_schema(self._backend, self._schemas, job.ctx):
            report_failure(job.ctx, failure)
            return self.returned(job, failure)
        if job.ctx._schema and (problem := job.ctx._schema.missing_reader):
            if time.monotonic() >= self._report_reader_at:
                self._report_reader_at = time.monotonic() + _READER_REPORT_S
                log.error("worker %s leaves tasks in the queue until its version exists: %s", self._worker.name, problem)
            await asyncio.sleep(_READER_POLL_S)
            self._free_slot(job)
            if not job.ctx._lease.is_lost:
                job.ctx._lease.release()
            return
        self._start(job)

    def _start(self, job: Job) -> None:
        if job.ctx.cancelled:
            return self._backend.io.post(self.returned, job, None)
        job.ctx._lease.on_lost = lambda: self._lost(job)
        if self._pool:
            self._pool.run(self._worker, job, self)
            if self._worker.timeout is not None:
                self._start_timer(job)
        else:
            self._executor.start(job, len(self._running) + len(self._overdue))

    def _lost(self, job: Job) -> None:
        if not self._member.is_closing:
            with CurrentTask(job.ctx):
                log.info("task %s was cancelled or parked, or its lease ran out", job.ctx.id)
        self._interrupt(job)

    def _interrupt(self, job: Job) -> None:
        (self._pool or self._executor).interrupt(job)

    def _start_timer(self, job: Job) -> None:
        limit_s = seconds(self._worker.timeout or 0)
        job.timer = asyncio.get_running_loop().call_later(limit_s, self._time_out, job, limit_s)

    def _time_out(self, job: Job, limit_s: float) -> None:
        loop = asyncio.get_running_loop()
        # Each try of a workflow's step has its own time limit. The delivery's limit ends a handler that hangs between tries, or
        # blocks its event loop.
        if self._worker.is_workflow and (deadline := job.ctx._lease.allowed_until + limit_s) > loop.time():
            job.timer = loop.call_at(deadline, self._time_out, job, limit_s)
            return
        awaits_handler = self._pool is not None or job.ctx._lease.is_awaited
        if not job.ctx.cancelled:
            failure = Failure("TimeoutError", f"the handler exceeded its time limit of {limit_s:g} s")
            if self._worker._review:
                failure = self._worker._review(job.ctx.attempt, failure, None)
            report_failure(job.ctx, failure, note=_STILL_RUNS if self._worker.is_blocking and not awaits_handler else "")
            job.ctx._has_timed_out = True
            job.ctx._lease.on_lost = None
            self._interrupt(job)
            if awaits_handler:
                job.overdue = failure
            else:
                self._settle(job, failure)
            if awaits_handler and not self._pool:
                spawn(_report_overdue(job.ctx, limit_s))
        if awaits_handler:
            return
        if len(self._overdue) < OVERDUE_MAX:
            self._overdue.add(job)
            self._free_slot(job)
        else:
            with CurrentTask(job.ctx):
                log.error("task %s keeps its slot, because %d timed-out handlers are still running", job.ctx.id, OVERDUE_MAX)

    def returned(self, job: Job, outcome: Outcome | None) -> None:
        job.ctx._lease.on_lost = None
        if job.timer:
            job.timer.cancel()
        self._overdue.discard(job)
        self._free_slot(job)
        if job.overdue:
            self._settle(job, job.overdue)
        elif not job.ctx.cancelled:
            if outcome is None:
                job.ctx._lease.end()
            else:
                self._settle(job, outcome)

    def _free_slot(self, job: Job) -> None:
        self._running.discard(job)
        # Breaking the reference cycle between the `Job` and its `Ticket` frees the task's payload at once.
        ticket, job.ctx._ticket = job.ctx._ticket, None
        if ticket:
            job.ctx._lease.is_settling = True
            self._dispatcher.change().end(ticket)

    def _settle(self, job: Job, outcome: Outcome) -> None:
        if isinstance(outcome, Parked) and outcome._wait:
            self._wait_for_log(job, outcome, outcome._wait)
        elif isinstance(outcome, Parked):
            spawn(self._park(job, outcome))
        elif job.is_request and _has_reply_topic(job.ctx):
            spawn(self._reply(job, outcome))
        elif job.is_request:
            self._ack_request(job, outcome, job.store_result)
        elif isinstance(outcome, Failure):
            _nack(job.ctx._lease, outcome)
        else:
            self._ack(job, outcome, outcome)

    def _ack_request(self, job: Job, outcome: Success | Failure, store_result: bool) -> None:
        len_max = result_len_max(job.ctx.attributes, self._worker.is_workflow)
        self._ack(job, outcome, of_reply(outcome, store_result, len_max))

    def _ack(self, job: Job, outcome: Success | Failure, stored: Success) -> None:
        if isinstance(outcome, Success) and outcome.entries:
            settle = Settle.FromString(outcome.entries)
            _add_ack(settle, job.ctx._lease, stored)
            spawn(self._end_with(job, settle, settle.records[-1].step.name))
        else:
            _ack(job.ctx._lease, stored)

    def _wait_for_log(self, job: Job, parked: Parked, wait: StepWait) -> None:
        settle = Settle()
        park = settle.parks.add(range=job.ctx._lease.range, reason=parked.reason, timeout_ms=parked.timeout_ms)
        park.wait.seen, park.wait.outcomes = wait
        park.is_hold = isinstance(parked, Held)
        spawn(self._end_with(job, settle, parked.reason))

    async def _end_with(self, job: Job, settle: Any, step: str) -> None:
        """Sends an ack or a park request that depends on the step log. If the broker refuses it, fails the attempt instead."""
        lease = job.ctx._lease
        try:
            refusal = await lease.append(settle.SerializeToString())
        except LeaseLost:
            return lease.end()
        except DanubeError as error:
            failure = Failure(type(error).__name__, str(error))
        else:
            if not refusal.type:
                return lease.end()
            failure = Failure(StepRefused.__name__, str(StepRefused(step, *refusal)), is_permanent=True)
        report_failure(job.ctx, failure)
        self._settle(job, failure)

    async def _park(self, job: Job, parked: Parked) -> None:
        lease = job.ctx._lease
        park = {"reason": parked.reason, "timeout_ms": parked.timeout_ms, "default_answer": parked.default_answer}

        def add(settle: Any) -> None:
            settle.parks.add(range=lease.range, yes_or_no=parked.yes_or_no, **park)

        try:
            with suppress(LeaseLost):
                await lease.say(add, 1024 + len(parked.default_answer))
            lease.end()
        except (DanubeError, ValueError) as error:
            failure = Failure(type(error).__name__, str(error))
            report_failure(job.ctx, failure)
            self._settle(job, failure)

    async def _reply(self, job: Job, outcome: Success | Failure) -> None:
        ctx = job.ctx
        attributes = {_CORRELATION_ID: ctx.attributes[_CORRELATION_ID]}
        if isinstance(outcome, Success):
            entry = new_entry(Purpose.REPLY, None, outcome.payload, {**attributes, CONTENT_TYPE: outcome.content_type})
        else:
            entry = new_entry(Purpose.REPLY, None, b"", {**attributes, PREFIX + "error": outcome.reason})
        self._backend.publisher.send(ctx.attributes[_REPLY_TO], NO_CHOICE, entry)
        try:
            await entry.stored.wait(self._client._timeout_s)
        except Exception as error:
            with CurrentTask(ctx):
                log.warning("the reply of task %s is lost, and the task is not run again for that: %r", ctx.id, error)
            if isinstance(error, Refused) and isinstance(outcome, Success):
                return await self._reply(
                    job, Failure("Refused", f"cannot send a result of {len(outcome.payload)} bytes: {error}")
                )
        self._ack_request(job, outcome, self._worker.store_result)


async def fetch_schema(backend: Backend, schemas: ReaderSchemas, ctx: Context[Any]) -> Failure | None:
    """Fetches the schema of a task's message from the registry, and stores it in `ctx`."""
    try:
        ctx._schema = await schemas.of_message(backend.registry, ctx._lease.message)
    except Exception as error:
        return Failure(type(error).__name__, f"cannot fetch the schema: {error!r}")
    return None


async def _report_overdue(ctx: Context[Any], limit_s: float) -> None:
    """Tells operators why the attempt goes on after its time limit."""
    await asyncio.sleep(_OVERDUE_REPORT_S)
    if ctx._lease.is_settling:
        return
    status = f"attempt {ctx.attempt} has exceeded its time limit of {limit_s:g} s, and fails once its handler has stopped"
    with suppress(LeaseLost, DanubeError):
        await ctx._lease.say(lambda settle: settle.reports.add(range=ctx._lease.range, status=status), size=1024)


def _has_reply_topic(ctx: Context[Any]) -> bool:
    return _REPLY_TO in ctx.attributes and _CORRELATION_ID in ctx.attributes


def _add_ack(settle: Any, lease: Lease, success: Success) -> None:
    settle.acks.add(**lease.range)
    if success.is_stored:
        result = settle.results[lease.offset]
        result.payload, result.content_type = success.payload, success.content_type
        if len(success.payload) > VALUE_LEN_MAX:
            result.allow_large = True


def _ack(lease: Lease, success: Success) -> None:
    def add(settle: Any) -> None:
        _add_ack(settle, lease, success)

    def too_large(refusal: str) -> None:
        reason = f"its result cannot be stored: {refusal}"
        log.warning("task %s@%d is done, but %s", lease.topic, lease.offset, reason)
        _ack(lease, Success(reason.encode(), TOO_LARGE, is_stored=True))

    lease.finish(add, len(success.payload) if success.is_stored else 0, None if success.content_type == TOO_LARGE else too_large)


def _nack(lease: Lease, failure: Failure) -> None:
    def add(settle: Any) -> None:
        settle.nacks.add(range=lease.range, reason=failure.reason, delay_ms=failure.delay_ms)
        settle.has_exact_delays = True
        for name in ("type", "message", "traceback", "is_permanent", "step"):
            setattr(settle.errors[lease.offset], name, getattr(failure, name))

    lease.finish(add, len((failure.reason + failure.message + failure.traceback).encode()))
