"""Retries tasks and pauses queues, and describes retries and schedules."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from .._cluster import Cluster
from .._errors import Away, DanubeError
from .._transport.io import log
from .backend import TASKS

_TASK_ADMIN = "/danube.task.v1.TaskAdmin/"


@dataclass(frozen=True)
class Retried:
    """What a retry does with a failed task. Each list of steps has the first 50 names."""

    new_task: str
    """The id under which the task runs again. A task that was blocking its subscription keeps its id."""
    subscription: str
    repeated: tuple[str, ...]
    """The names of the already recorded steps that the retry runs again."""
    repeated_count: int
    kept_failures: tuple[str, ...]
    """The names of the failed steps whose recorded failure the retry keeps, instead of running them again."""
    deferred_again: tuple[str, ...]
    """The deferred tasks that have already run for the failed task, and may run a second time when its retry ends."""
    has_expired_steps: bool
    warnings: tuple[str, ...]


@dataclass(frozen=True)
class ScheduleInfo:
    name: str
    when: str
    """When the schedule fires, as human-readable text."""
    next: datetime | None
    """The time of the next firing, or None if the schedule is suspended or never fires again."""


def schedule_of(listed: Any) -> ScheduleInfo:
    return ScheduleInfo(listed.name, listed.when, datetime.fromtimestamp(listed.next / 1000, UTC) if listed.next else None)


async def retry_task(cluster: Cluster, timeout_s: float, request: dict[str, Any]) -> Retried:
    """Sends `RetryTask` only once, because a repeat could run the task twice. A read-only call waits out any outage first."""
    task = request["task"]
    await cluster.call(TASKS + "ListTasks", task=task)
    try:
        response = await cluster.call_once(_TASK_ADMIN + "RetryTask", timeout_s, request)
    except Away as why:
        raise DanubeError(f"the retry of task {task} is not confirmed, and may still take effect; {why}") from None
    plan = response.plan
    for warning in plan.warnings:
        log.warning("the retry of task %s: %s", task, warning)
    return Retried(
        new_task=response.new_task,
        subscription=response.subscription,
        repeated=tuple(plan.repeated),
        repeated_count=plan.repeated_count,
        kept_failures=tuple(plan.kept_failures),
        deferred_again=tuple(plan.deferred_again),
        has_expired_steps=response.has_expired_steps,
        warnings=tuple(plan.warnings),
    )


async def set_paused(cluster: Cluster, topic: str, subscription: str, is_paused: bool) -> None:
    await cluster.call(_TASK_ADMIN + "SetQueuePaused", topic=topic, subscription=subscription or None, is_paused=is_paused)
