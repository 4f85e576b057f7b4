"""The state, history and result of a task, as the broker reports them."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property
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

    # `step` is a property and not a dataclass field, so that programs can rely on the number of fields.
    @cached_property
    def step(self) -> str:
        """The name of the step that has raised the error, if any."""
        return ""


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

    # The following are properties and not dataclass fields, so that `dataclasses.asdict` returns only JSON values, and so that
    # programs can rely on the number of fields.
    @cached_property
    def error(self) -> TaskError | None:
        return None

    @cached_property
    def result(self) -> Any:
        return None

    @cached_property
    def retried_as(self) -> str:
        """The id of the task that continues this one after a retry."""
        return ""

    @cached_property
    def retry_of(self) -> str:
        """The id of the failed task that this one continues."""
        return ""

    @cached_property
    def duplicate_of(self) -> str | None:
        """The id of the task that runs instead of this duplicate."""
        return None

    @cached_property
    def history(self) -> tuple[Attempt, ...]:
        return ()

    @cached_property
    def events(self) -> tuple[TaskEvent, ...]:
        return ()

    @cached_property
    def held_since(self) -> datetime | None:
        """When the task was put on hold because its replay diverged from its step log. `detail` has the reason."""
        return None

    @cached_property
    def wait_id(self) -> str:
        """Identifies the present wait of a parked task, for `client.resume`."""
        return ""

    @cached_property
    def yes_or_no(self) -> bool:
        """Whether the task is parked with a yes-or-no question."""
        return False

    @cached_property
    def key(self) -> str:
        """The task's fairness key, or else its routing key."""
        return ""

    @cached_property
    def signals(self) -> tuple[str, ...]:
        """The names of the signals that the task waits for."""
        return ()

    @cached_property
    def questions(self) -> tuple[Question, ...]:
        """The open questions of a parked task."""
        return ()

    @cached_property
    def has_unnamed_signals(self) -> bool:
        """Whether the task waits for more signals than `signals` names."""
        return False

    @cached_property
    def task_name(self) -> str:
        """The name under which the task was started."""
        return ""

    @cached_property
    def continued_as(self) -> str:
        """The id of the task's successor, after `ctx.continue_with`."""
        return ""

    @cached_property
    def first_task(self) -> str:
        """For a successor, the id of the first task of its chain."""
        return ""

    @cached_property
    def untaken_signals(self) -> dict[str, int]:
        """For a finished task, how many signals of each name it has neither taken nor passed on."""
        return {}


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
    copied = ("id", "subscription", "state", "detail", "worker", "attempts", "status", "root", "parent")
    info = TaskInfo(**{name: getattr(task, name) for name in copied})
    vars(info).update(error=stored_error or error_of(task), result=result, history=tuple(history))
    vars(info).update(events=tuple(map(_event, task.events)), yes_or_no=task.yes_or_no, held_since=_time(task.held_since))
    vars(info).update(retried_as=task.retried_as, retry_of=task.retry_of, duplicate_of=task.duplicate_of or None)
    has_unnamed_signals = task.has_unnamed_signals or (task.awaits == "signal" and not task.signals)
    vars(info).update(key=task.key, signals=tuple(task.signals), has_unnamed_signals=has_unnamed_signals)
    vars(info).update(task_name=task.task_name, continued_as=task.continued_as, first_task=task.first_task)
    vars(info).update(questions=tuple(Question(question.signal, question.text) for question in task.questions))
    vars(info).update(untaken_signals=dict(task.untaken_signals), wait_id=task.wait_id)
    return info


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
    error = TaskError(holder.error.type, holder.error.message, holder.error.traceback)
    if holder.error.step:
        vars(error)["step"] = holder.error.step
    return error


def _event(event: Any) -> TaskEvent:
    at = datetime.fromtimestamp(event.at / 1000, UTC)
    return TaskEvent(event.kind, at, event.principal, event.detail, event.worker, _time(event.started))


def _time(unix_ms: int) -> datetime | None:
    return datetime.fromtimestamp(unix_ms / 1000, UTC) if unix_ms else None
