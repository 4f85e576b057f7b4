"""The state, history and result of a task, as the broker reports them."""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from ._errors import InvalidPayload, ResultExpired, TaskFailed
from ._values.codec import REFUSALS, REQUEST_FAILED, decode
from ._values.conversion import convert

UNFINISHED = {"running", "parked", "retrying", "waiting", "delayed"}


@dataclass(frozen=True)
class TaskError:
    """The error with which an attempt failed. `type` is empty if no worker reported one."""

    type: str
    message: str
    traceback: str
    step: str = ""
    """The name of the step that has raised the error, if any."""


@dataclass(frozen=True)
class Attempt:
    """A delivery that has ended."""

    number: int
    worker: str
    started: datetime | None
    ended: datetime | None
    error: TaskError | None


@dataclass(frozen=True)
class TaskEvent:
    """Something that has happened to a task and is not an attempt."""

    kind: str
    """The kind of event: `parked`, `answered`, `timed_out`, `cancelled`, `unblocked` or `retried`."""
    at: datetime
    principal: str
    """The principal that caused the event. It is empty for a timeout, and if it was not recorded."""
    detail: str
    """Depending on `kind`: the `reason` passed to `ctx.park`, its answer, the reason for a cancellation, or the retry's id."""
    worker: str
    """For a park, the worker that was running the task. Its run began at `started`."""
    started: datetime | None


@dataclass(frozen=True)
class Question:
    """An open question of `ctx.ask`. Answer it with `client.signal(task, question.signal, True)`."""

    signal: str
    text: str
    """A long text is shortened. It is empty if the texts of other questions have left no room."""


@dataclass(frozen=True)
class TaskInfo:
    """How a task stands with one subscription, as `danube ctl tasks get` shows it."""

    id: str
    subscription: str
    state: str
    detail: str
    worker: str
    attempts: int
    status: str
    root: str
    parent: str
    error: TaskError | None = None
    result: Any = field(default=None, hash=False)
    retried_as: str = ""
    """The id of the task that continues this one after a retry."""
    retry_of: str = ""
    """The id of the failed task that this one continues."""
    duplicate_of: str | None = None
    """The id of the task that runs instead of this duplicate."""
    history: tuple[Attempt, ...] = ()
    events: tuple[TaskEvent, ...] = ()
    held_since: datetime | None = None
    """When the task was put on hold because its replay diverged from its step log. `detail` has the reason."""
    wait_id: str = ""
    """Identifies the present wait of a parked task, for `client.resume`."""
    yes_or_no: bool = False
    """Whether the task is parked with a yes-or-no question."""
    key: str = ""
    """The task's fairness key, or else its routing key."""
    signals: tuple[str, ...] = ()
    """The names of the signals that the task waits for."""
    questions: tuple[Question, ...] = ()
    """The open questions of a parked task."""
    has_unnamed_signals: bool = False
    """Whether the task waits for more signals than `signals` names."""
    task_name: str = ""
    """The name under which the task was started."""
    continued_as: str = ""
    """The id of the task's successor, after `ctx.continue_with`."""
    first_task: str = ""
    """For a successor, the id of the first task of its chain."""
    untaken_signals: dict[str, int] = field(default_factory=dict, hash=False)
    """For a finished task, how many signals of each name it has neither taken nor passed on."""

    def __setstate__(self, state: dict[str, Any]) -> None:
        # A stored pickle may lack the later fields. This is the only one whose default is not an attribute of the class.
        vars(self).update({"untaken_signals": {}, **state})


@dataclass(frozen=True)
class TaskPage:
    tasks: list[TaskInfo]
    next_cursor: str | None
    """The `cursor` of the next page, or None after the last."""


def info_of(task: Any) -> TaskInfo:
    result, stored_error = None, _stored_error(task.result)
    if task.HasField("result") and not stored_error:
        result = task.result.payload
        with suppress(InvalidPayload):
            result = decode(result, task.result.content_type)
    history = [Attempt(past.number, past.worker, _time(past.started), _time(past.ended), error_of(past)) for past in task.history]
    return TaskInfo(
        id=task.id,
        subscription=task.subscription,
        state=task.state,
        detail=task.detail,
        worker=task.worker,
        attempts=task.attempts,
        status=task.status,
        root=task.root,
        parent=task.parent,
        error=stored_error or error_of(task),
        result=result,
        retried_as=task.retried_as,
        retry_of=task.retry_of,
        duplicate_of=task.duplicate_of or None,
        history=tuple(history),
        events=tuple(map(_event, task.events)),
        held_since=_time(task.held_since),
        wait_id=task.wait_id,
        yes_or_no=task.yes_or_no,
        key=task.key,
        signals=tuple(task.signals),
        questions=tuple(Question(question.signal, question.text) for question in task.questions),
        has_unnamed_signals=task.has_unnamed_signals or (task.awaits == "signal" and not task.signals),
        task_name=task.task_name,
        continued_as=task.continued_as,
        first_task=task.first_task,
        untaken_signals=dict(task.untaken_signals),
    )


def result_of(task: Any, kind: Any, is_required: bool = False) -> Any:
    """Returns a finished task's result, or raises an error if it has failed or its result has expired.

    With `is_required`, a result of None is also checked against the type `kind`.
    """
    # A discarded task is expired only if its outcome is unknown, so it may have succeeded.
    if task.is_expired and task.state in ("done", "discarded"):
        why = task.detail or "raise the queue's `keep_finished`"
        raise ResultExpired(f"the result of task {task.id} is no longer kept; {why}")
    if task.state != "done":
        error = task.error
        reason = ": ".join(filter(None, (error.type, error.message)))
        if not reason or task.state in ("cancelled", "duplicate"):
            reason = task.detail
        text = f"task {task.id} ended as {task.state}" + (reason and f": {reason}")
        failed = TaskFailed(text, task.id, task.state, error.type, error.message or task.detail, error.traceback)
        failed.duplicate_of = task.duplicate_of or None
        raise failed
    if not task.HasField("result"):
        try:
            return convert(None, kind) if is_required else None
        except InvalidPayload:
            why = "its handler returned None, or has store_result=False"
            raise InvalidPayload(f"task {task.id} is done, but has no {getattr(kind, '__name__', kind)}: {why}") from None
    result = task.result
    if error := _stored_error(result):
        reason = error.message if result.content_type in REFUSALS else f"the request failed: {error.type}: {error.message}"
        raise TaskFailed(f"task {task.id} is done, but {reason}", task.id, task.state, error.type, error.message, error.traceback)
    return decode(result.payload, result.content_type, kind)


def _stored_error(result: Any) -> TaskError | None:
    """Returns the error that a worker stored in place of a result."""
    if result.content_type in REFUSALS:
        return TaskError(REFUSALS[result.content_type], result.payload.decode(errors="replace"), "")
    if result.content_type == REQUEST_FAILED:
        with suppress(InvalidPayload, KeyError):
            error: TaskError = decode(result.payload, result.content_type, dict[str, TaskError])["error"]
            return error
    return None


def error_of(holder: Any) -> TaskError | None:
    if not holder.HasField("error"):
        return None
    return TaskError(holder.error.type, holder.error.message, holder.error.traceback, holder.error.step)


def _event(event: Any) -> TaskEvent:
    at = datetime.fromtimestamp(event.at / 1000, UTC)
    return TaskEvent(event.kind, at, event.principal, event.detail, event.worker, _time(event.started))


def _time(unix_ms: int) -> datetime | None:
    return datetime.fromtimestamp(unix_ms / 1000, UTC) if unix_ms else None
