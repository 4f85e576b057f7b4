"""The types of the blocking methods that have overloads, which `blocking` cannot derive from the async methods."""

from collections.abc import Iterable
from typing import Any, Literal, Protocol, TypeAlias, TypeVar, Unpack, overload

from .._message import Options
from .._queue import Data, NamedTarget, Target
from .._step_errors import ChildFailed
from .._step_types import Child, Signal
from .._task_id import TaskId
from .._task_name import SubmitOptions, TaskName
from .._values.duration import Duration

D = TypeVar("D")
R = TypeVar("R")
V = TypeVar("V")

TaskRef: TypeAlias = str | TaskName[Any, Any]
"""A task's id, a `TaskName`, or a `TaskName` as a string."""


class RequestOptions(Options, total=False):
    timeout: Duration
    reply_topic: str | None
    subscription: str


Ending = Literal["done", "failed", "cancelled", "expired", "purged"]


class DeferOptions(Options, total=False):
    on: Ending | Iterable[Ending]


class ScheduleOptions(Options, total=False):
    cron: str | None
    timezone: str | None
    every: Duration | None


class StartOptions(Options, total=False):
    id: str | None
    allow_large: bool


class SendSignal(Protocol):
    @overload
    def __call__(
        self,
        task: TaskRef,
        name: str,
        value: Any = None,
        *,
        id: str | None = None,
        subscription: str = "",
        allow_large: bool = False,
    ) -> None: ...
    @overload
    def __call__(
        self, task: NamedTarget[D, R], name: str, value: Any = None, *, start: Data[D], **options: Unpack[StartOptions]
    ) -> TaskId[R]: ...


class Submit(Protocol):
    @overload
    def __call__(self, topic: str, data: Any = None, **options: Unpack[SubmitOptions]) -> str: ...
    @overload
    def __call__(self, topic: Target[D, R], data: Data[D], **options: Unpack[SubmitOptions]) -> TaskId[R]: ...
    @overload
    def __call__(self, topic: Target[None, R], **options: Unpack[SubmitOptions]) -> TaskId[R]: ...


class Request(Protocol):
    @overload
    def __call__(self, topic: str, data: Any = None, *, result_type: Any = Any, **options: Unpack[RequestOptions]) -> Any: ...
    @overload
    def __call__(self, topic: Target[D, R], data: Data[D], **options: Unpack[RequestOptions]) -> R: ...
    @overload
    def __call__(self, topic: Target[None, R], **options: Unpack[RequestOptions]) -> R: ...


class Result(Protocol):
    @overload
    def __call__(self, task: TaskId[R] | TaskName[Any, R], *, timeout: Duration | None = None, subscription: str = "") -> R: ...
    @overload
    def __call__(
        self, task: TaskRef, *, timeout: Duration | None = None, result_type: Any = Any, subscription: str = ""
    ) -> Any: ...


class Schedule(Protocol):
    @overload
    def __call__(self, topic: str, name: str, data: Any = None, **options: Unpack[ScheduleOptions]) -> None: ...
    @overload
    def __call__(self, topic: Target[D, object], name: str, data: Data[D], **options: Unpack[ScheduleOptions]) -> None: ...
    @overload
    def __call__(self, topic: Target[None, object], name: str, **options: Unpack[ScheduleOptions]) -> None: ...


class Wait(Protocol):
    @overload
    def __call__(self, name: str, *, timeout: Duration | None = None, value_type: type[V]) -> V: ...
    @overload
    def __call__(self, name: str, *, timeout: Duration | None = None, default: D, value_type: type[V]) -> V | D: ...
    @overload
    def __call__(self, name: str, *, timeout: Duration | None = None, default: Any = ..., value_type: Any = Any) -> Any: ...


class WaitAny(Protocol):
    @overload
    def __call__(self, names: Iterable[str], *, timeout: Duration | None = None, value_type: Any = Any) -> Signal: ...
    @overload
    def __call__(
        self, names: Iterable[str], *, timeout: Duration | None = None, default: D, value_type: Any = Any
    ) -> Signal | D: ...


class Spawn(Protocol):
    @overload
    def __call__(self, name: str, topic: str, data: Any = None, **options: Unpack[Options]) -> Child[Any]: ...
    @overload
    def __call__(self, name: str, topic: Target[D, R], data: Data[D], **options: Unpack[Options]) -> Child[R]: ...
    @overload
    def __call__(self, name: str, topic: Target[None, R], **options: Unpack[Options]) -> Child[R]: ...


class SpawnMany(Protocol):
    @overload
    def __call__(self, name: str, topic: str, items: Iterable[Any], **options: Unpack[Options]) -> list[Child[Any]]: ...
    @overload
    def __call__(
        self, name: str, topic: Target[D, R], items: Iterable[Data[D]], **options: Unpack[Options]
    ) -> list[Child[R]]: ...


class Join(Protocol):
    @overload
    def __call__(self, children: Child[R], *, return_errors: Literal[False] = False) -> R: ...
    @overload
    def __call__(self, children: Child[R], *, return_errors: bool) -> R | ChildFailed: ...
    @overload
    def __call__(self, children: Iterable[Child[R]], *, return_errors: Literal[False] = False) -> list[R]: ...
    @overload
    def __call__(self, children: Iterable[Child[R]], *, return_errors: bool) -> list[R | ChildFailed]: ...
    @overload
    def __call__(self, children: Child[Any] | Iterable[Child[Any]], *, return_errors: bool = False, result_type: Any) -> Any: ...


class SubmitWithAck(Protocol):
    @overload
    def __call__(self, topic: str, data: Any = None, **options: Unpack[Options]) -> None: ...
    @overload
    def __call__(self, topic: Target[D, object], data: Data[D], **options: Unpack[Options]) -> None: ...
    @overload
    def __call__(self, topic: Target[None, object], **options: Unpack[Options]) -> None: ...


class Defer(Protocol):
    @overload
    def __call__(self, name: str, topic: str, data: Any = None, **options: Unpack[DeferOptions]) -> None: ...
    @overload
    def __call__(self, name: str, topic: Target[D, object], data: Data[D], **options: Unpack[DeferOptions]) -> None: ...
    @overload
    def __call__(self, name: str, topic: Target[None, object], **options: Unpack[DeferOptions]) -> None: ...
