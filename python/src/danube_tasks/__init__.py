"""Durable tasks for Python, on the Danube message broker.

A `Client` submits tasks and runs `worker` functions. Broken connections, restarts and failovers are waited out; every
decision about a task is the broker's. `danube_tasks.testing` has a broker for tests.
"""

from ._client import Client
from ._context import Context, SyncContext
from ._current import current_task
from ._errors import (
    DanubeError,
    InvalidPayload,
    LeaseLost,
    NoResponder,
    PermanentError,
    Refused,
    RequestFailed,
    ResponderLost,
    ResultExpired,
    TaskFailed,
)
from ._message import Options
from ._messaging.admin import Retried, ScheduleInfo
from ._middleware import Middleware, Submission, around_handler, around_submit
from ._queue import Queue, named
from ._retry import Retry
from ._run import run
from ._sentry import report_to_sentry
from ._step import step
from ._step_errors import ChildFailed, OutputTooLarge, StepFailed, StepRefused, WaitTimeout
from ._step_types import Child, OutputEvent, ParentEnd, Signal, StepEntry, Winner
from ._subscription import Message, SubscribeOptions, Subscription
from ._sync import SyncClient, SyncMessage, SyncSubscription
from ._task import Attempt, Question, TaskError, TaskEvent, TaskInfo, TaskPage
from ._task_id import TaskId
from ._task_name import SubmitOptions, TaskName
from ._worker import Worker, worker, workflow

__all__ = [
    "Attempt",
    "Child",
    "ChildFailed",
    "Client",
    "Context",
    "DanubeError",
    "InvalidPayload",
    "LeaseLost",
    "Message",
    "Middleware",
    "NoResponder",
    "Options",
    "OutputEvent",
    "OutputTooLarge",
    "ParentEnd",
    "PermanentError",
    "Question",
    "Queue",
    "Refused",
    "RequestFailed",
    "ResponderLost",
    "ResultExpired",
    "Retried",
    "Retry",
    "ScheduleInfo",
    "Signal",
    "StepEntry",
    "StepFailed",
    "StepRefused",
    "Submission",
    "SubmitOptions",
    "SubscribeOptions",
    "Subscription",
    "SyncClient",
    "SyncContext",
    "SyncMessage",
    "SyncSubscription",
    "TaskError",
    "TaskEvent",
    "TaskFailed",
    "TaskId",
    "TaskInfo",
    "TaskName",
    "TaskPage",
    "WaitTimeout",
    "Winner",
    "Worker",
    "around_handler",
    "around_submit",
    "current_task",
    "named",
    "report_to_sentry",
    "run",
    "step",
    "worker",
    "workflow",
]
