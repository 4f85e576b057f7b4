"""Turns what the outbox and the broker know about a task into Django's `TaskResult`."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from .._client import Client
from .._message import split_task_id
from .._task import UNFINISHED, Attempt, _time, info_of
from .._task import TaskError as BrokerError
from ._api import Task, TaskError, TaskResult, TaskResultStatus
from ._call import Call, django_time
from ._errors import WorkerLost, class_path

_TASK_FAILED = "danube_tasks.TaskFailed"
# The exception classes for the error types that the broker and the worker report. An error of the task's function already has its
# class path as its type.
_CLASSES = {
    "": class_path(WorkerLost),
    "WorkerCrashed": class_path(WorkerLost),
    "MemoryLimitExceeded": class_path(MemoryError),
    "TimeoutError": class_path(TimeoutError),
}


@dataclass
class Progress:
    """The fields of a `TaskResult` that change while the task runs."""

    status: TaskResultStatus = TaskResultStatus.READY
    started_at: datetime | None = None
    last_attempted_at: datetime | None = None
    finished_at: datetime | None = None
    errors: list[TaskError] = field(default_factory=list)
    worker_ids: list[str] = field(default_factory=list)
    return_value: Any = None

    def add_attempt(self, worker_id: str, started: datetime | None) -> None:
        self.worker_ids.append(worker_id)
        self.started_at = self.started_at or started
        self.last_attempted_at = started or self.last_attempted_at

    def count_attempts(self, attempts: int) -> None:
        """Pads `worker_ids`, whose length is Django's attempt count, because the broker keeps only the latest attempts."""
        self.worker_ids[:0] = [""] * (attempts - len(self.worker_ids))


def task_result(result_id: str, task: Task, call: Call, progress: Progress) -> TaskResult:
    result: TaskResult = TaskResult(
        task=task,
        id=result_id,
        status=progress.status,
        enqueued_at=django_time(call.enqueued_at),
        started_at=django_time(progress.started_at),
        last_attempted_at=django_time(progress.last_attempted_at),
        finished_at=django_time(progress.finished_at),
        args=call.args,
        kwargs=call.kwargs,
        backend=call.backend,
        errors=list(progress.errors),
        worker_ids=list(progress.worker_ids),
    )
    object.__setattr__(result, "_return_value", progress.return_value)
    return result


async def fetch_task(client: Client, task_id: str) -> Any:
    """Returns the broker's `Task` in whatever state, or that of its last manual retry. Returns None if it is not kept."""
    partition, offset = split_task_id(task_id)
    found = await client._call("GetResults", topic=partition, offsets=[offset])
    return next((task for task in found.tasks if not task.is_expired), None)


def progress_of(task: Any) -> Progress:
    """Converts the broker's `Task` message, as `fetch_task` returns it, into the fields of a result."""
    info = info_of(task)
    progress = progress_of_attempts(info.history)
    if info.state == "running":
        progress.status = TaskResultStatus.RUNNING
        progress.add_attempt(worker_id(info.worker), _time(task.since))
    elif info.state not in UNFINISHED:
        progress.finished_at = _time(task.since) or next((attempt.ended for attempt in reversed(info.history)), None)
        if info.state == "done" and info.error is None:
            progress.status = TaskResultStatus.SUCCESSFUL
            progress.return_value = info.result
        else:
            progress.status = TaskResultStatus.FAILED
            if info.state not in ("dead_lettered", "dropped", "blocked"):
                reason = info.error.message if info.error and info.state == "done" else info.detail
                progress.errors.append(TaskError(exception_class_path=_TASK_FAILED, traceback=f"{info.state}: {reason}"))
            elif not progress.errors:
                progress.errors.append(_error(info.error or BrokerError(info.state, info.detail, "")))
    progress.count_attempts(info.attempts)
    return progress


def progress_of_attempts(history: Sequence[Attempt]) -> Progress:
    progress = Progress()
    for attempt in history:
        progress.add_attempt(worker_id(attempt.worker), attempt.started)
        if attempt.error:
            progress.errors.append(_error(attempt.error))
    return progress


def refused(reason: str) -> Progress:
    """Describes a task whose row the broker has refused. It has not failed, because the relay tries it again."""
    error = TaskError(exception_class_path="danube_tasks.Refused", traceback=f"the task is not stored yet: {reason}")
    return Progress(errors=[error])


def worker_id(consumer_name: str) -> str:
    """Returns the host and the process of a consumer, without the random suffix of its name."""
    return consumer_name.rpartition("-")[0] or consumer_name


def _error(error: BrokerError) -> TaskError:
    path = error.type if "." in error.type else _CLASSES.get(error.type, _TASK_FAILED)
    return TaskError(exception_class_path=path, traceback=error.traceback or ": ".join(filter(None, (error.type, error.message))))
