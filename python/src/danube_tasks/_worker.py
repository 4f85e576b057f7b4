"""The definition of a worker: a handler, its queue and its options."""

import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, field, replace
from datetime import date
from functools import cache, cached_property, partial
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    Protocol,
    TypeAlias,
    TypedDict,
    TypeVar,
    Unpack,
    get_args,
    get_origin,
    overload,
)

from ._consuming.options import SubscriptionType, checked_filters, consumer_fields
from ._context import Context, SyncContext
from ._errors import InvalidPayload
from ._message import topic_name, whole
from ._queue import DEFAULT_SUBSCRIPTION, Declaration, DefaultName, Queue
from ._step_types import Returned
from ._steps.policy import StepPolicy, policy_of
from ._steps.source_names import step_names_of
from ._task_id import Expected, R_co
from ._task_name import T_co
from ._values.annotations import signature_of
from ._values.duration import Duration
from ._values.hints import resolve
from ._values.versions import ReaderVersion, checked_reader_version
from ._workers.outcome import Review

Function = Callable[[Any], Any]
OnError = Literal["fail", "hold"]


@dataclass(frozen=True)
class Worker(Declaration[T_co, R_co]):
    """A handler with its queue and options, as `@worker` returns it.

    Calling it with a context calls the handler, and a client can submit to it.
    """

    function: Function
    topic: str
    concurrency: int
    subscription: str
    retries: int | None = None
    backoff: Duration | None = None
    timeout: Duration | None = None
    store_result: bool = True
    is_blocking: bool = False
    data_type: Callable[[], Any] = field(default=lambda: Any, repr=False, compare=False)
    _result_type: Callable[[], Any] = field(default=lambda: Any, repr=False, compare=False)
    # False if `concurrency` is only the default.
    _declares_concurrency: bool = field(default=True, repr=False, compare=False)
    _queue: Queue[Any, Any] | None = field(default=None, repr=False, compare=False)
    _review: Review | None = field(default=None, repr=False, compare=False)
    is_workflow: bool = False
    _step_names: tuple[str, ...] = field(default=(), repr=False, compare=False)
    type: SubscriptionType | None = None
    start: str | int | date | None = None
    key_filters: Sequence[str] = ()
    reader_version: ReaderVersion | None = None
    on_error: OnError = "fail"

    def __post_init__(self) -> None:
        object.__setattr__(self, "concurrency", whole(self.concurrency))
        # Treat any concurrency but the default of 1 as set by the user, who may have changed it with `dataclasses.replace`.
        object.__setattr__(self, "_declares_concurrency", self._declares_concurrency or self.concurrency != 1)
        object.__setattr__(self, "retries", whole(self.retries))
        _check_options(self.concurrency, self.retries, self.backoff, self.timeout)
        object.__setattr__(self, "key_filters", checked_filters(self.key_filters))
        object.__setattr__(self, "reader_version", checked_reader_version(self.reader_version))
        consumer_fields(self.type, self.start, self.key_filters)
        _check_on_error(self.on_error, self.is_workflow)
        if self.is_workflow and not self._step_names:
            object.__setattr__(self, "_step_names", step_names_of(self.function))

    @property
    def name(self) -> str:
        return getattr(self.function, "__name__", type(self.function).__name__)

    @cached_property
    def _policy(self) -> StepPolicy | None:
        """The defaults for the steps of a workflow."""
        if not self.is_workflow:
            return None
        policy = policy_of(self.retries, self.backoff, self.timeout)
        return replace(policy, names=self._step_names, handler=self.function, holds_on_error=self.on_error == "hold")

    def __call__(self, ctx: Context[Any] | SyncContext[Any]) -> Any:
        if isinstance(ctx, SyncContext):
            ctx = ctx._inner
        if self.is_workflow and isinstance(ctx, Context):
            ctx._follow(self._policy)
        if (kind := self.data_type()) is not Any:
            ctx._data_type = kind
            try:
                ctx.data = ctx._decode(kind)
            except InvalidPayload:
                ctx._note_unfit_data()
                raise
            if self.is_workflow:
                ctx.data = ctx._own_steps().ordered(ctx.data)
        return self.function(SyncContext(ctx) if self.is_blocking else ctx)

    def _data_type(self) -> Any:
        return self.data_type()

    def _expected(self) -> Expected:
        return Expected(self.subscription, self._result_type)


class _WorkerOptions(TypedDict, total=False):
    concurrency: int
    subscription: str
    retries: int | None
    backoff: Duration | None
    timeout: Duration | None
    store_result: bool
    type: SubscriptionType | None
    start: str | int | date | None
    key_filters: Sequence[str]
    reader_version: ReaderVersion | None


class _WorkflowOptions(_WorkerOptions, total=False):
    on_error: OnError


if TYPE_CHECKING:
    import typing_extensions

    T = typing_extensions.TypeVar("T", default=Any)
    R = typing_extensions.TypeVar("R", default=Any)
    Data = TypeVar("Data")
    Result = TypeVar("Result")

    class _AnyContext(Context[T], SyncContext[T], Any):  # type: ignore[misc]
        """A type that fits any annotation of a handler's argument, and infers `T` from `Context[T]` or `SyncContext[T]`."""

    _Handler: TypeAlias = Callable[[Context[Data]], Returned[Result]] | Callable[[SyncContext[Data]], Returned[Result]]

    # This has one signature. With overloads for `def` and `async def`, an `Any` anywhere in a handler's signature would erase the
    # types of its data and its result.
    class _Decorator(Protocol):
        def __call__(self, function: Callable[[_AnyContext[T]], Returned[R]], /) -> Worker[T, R]: ...


@overload
def worker(topic: str, **options: Unpack[_WorkerOptions]) -> "_Decorator": ...
@overload
def worker(topic: "Queue[T, R]", **options: Unpack[_WorkerOptions]) -> "Callable[[_Handler[T, R]], Worker[T, R]]": ...
def worker(
    topic: str | Queue[Any, Any],
    *,
    concurrency: int = 1,
    subscription: str = DEFAULT_SUBSCRIPTION,
    retries: int | None = None,
    backoff: Duration | None = None,
    timeout: Duration | None = None,
    store_result: bool = True,
    type: SubscriptionType | None = None,
    start: str | int | date | None = None,
    key_filters: Sequence[str] = (),
    reader_version: ReaderVersion | None = None,
) -> Callable[[Function], Worker[Any, Any]]:
    """Makes a function the worker of a `Queue`, of a topic, or of all that a pattern such as `/tenants/*/jobs` names.

    When it returns the task is done, and a request has the result as its reply. An exception is a failed attempt; for a request
    it is the reply instead, and the caller's to try again.

    `retries` is the number of redeliveries, and `backoff` the delay before the first, which then doubles. An operator's failure
    policy overrides both. An attempt fails when it has run for `timeout`.

    On any topic but a task queue, `subscription` must be given. `type` and `start` apply to a new subscription, and one of
    another type refuses the worker. With the type key_shared, `key_filters` selects the routing keys, such as "eu-*".

    With `reader_version`, a number or "latest", data that has a schema is read as that version, whichever one has written it.
    """
    joining = {"type": type, "start": start, "key_filters": checked_filters(key_filters), "reader_version": reader_version}
    return _decorator(topic, concurrency, subscription, retries, backoff, timeout, store_result, joining, is_workflow=False)


@overload
def workflow(topic: str, **options: Unpack[_WorkflowOptions]) -> "_Decorator": ...
@overload
def workflow(topic: "Queue[T, R]", **options: Unpack[_WorkflowOptions]) -> "Callable[[_Handler[T, R]], Worker[T, R]]": ...
def workflow(
    topic: str | Queue[Any, Any],
    *,
    concurrency: int = 1,
    subscription: str = DEFAULT_SUBSCRIPTION,
    retries: int | None = None,
    backoff: Duration | None = None,
    timeout: Duration | None = None,
    store_result: bool = True,
    type: SubscriptionType | None = None,
    start: str | int | date | None = None,
    key_filters: Sequence[str] = (),
    reader_version: ReaderVersion | None = None,
    on_error: OnError = "fail",
) -> Callable[[Function], Worker[Any, Any]]:
    """Makes a function a `worker` whose replay does what the first run did, or holds the task and says why.

    A step's exceptions do not reach the handler. When its retries are used up, it raises `StepFailed`, now and in each replay.

    Args:
        retries: The further tries of each step, and the redeliveries after an error outside steps.
        backoff: The delay before the first of either, which then doubles.
        timeout: The limit for each try of a step. A delivery fails when it has run this long beyond the limit of its last try.
        on_error: With "hold", an error outside steps that has used up the retries holds the task until a deploy fixes it, and
            so does a recorded value that does not fit its type. A `PermanentError`, such as `StepFailed`, still fails the task,
            as does an error before anything is recorded.
    """
    _check_on_error(on_error, is_workflow=True)
    joining = {"type": type, "start": start, "key_filters": checked_filters(key_filters), "reader_version": reader_version}
    named = {**joining, "on_error": on_error}
    return _decorator(topic, concurrency, subscription, retries, backoff, timeout, store_result, named, is_workflow=True)


def _decorator(
    topic: str | Queue[Any, Any],
    concurrency: int,
    subscription: str,
    retries: int | None,
    backoff: Duration | None,
    timeout: Duration | None,
    store_result: bool,
    named: dict[str, Any],
    is_workflow: bool,
) -> Callable[[Function], Worker[Any, Any]]:
    kind = "workflow" if is_workflow else "worker"
    if not isinstance(topic, str | Queue):
        raise TypeError(f'a {kind} needs the name of its queue: write @{kind}("queue")')
    queue = topic if isinstance(topic, Queue) else None
    name = topic.topic if isinstance(topic, Queue) else topic_name(topic)
    if queue:
        if subscription not in (DEFAULT_SUBSCRIPTION, queue.subscription):
            raise ValueError(f"{queue!r} has another subscription than {subscription!r}; give it to the Queue")
        if isinstance(subscription, DefaultName) or subscription != queue.subscription:
            subscription = queue.subscription
    slots = whole(concurrency)
    _check_options(slots, whole(retries), backoff, timeout)
    consumer_fields(named["type"], named["start"], named["key_filters"])
    checked_reader_version(named["reader_version"])

    def make(function: Function) -> Worker[Any, Any]:
        inner = inspect.unwrap(function)
        if isinstance(function, Worker) or inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
            raise TypeError("a handler is a `def` or `async def` without `yield`, and has one @worker or @workflow")
        try:
            signature_of(function, follow_wrapped=False).bind(None)
        except TypeError:
            raise TypeError("a handler takes one argument, the context; the task's data is in `ctx.data`") from None
        is_blocking = not any(map(inspect.iscoroutinefunction, (function, inner, type(inner).__call__)))
        local_names = sys._getframe(1).f_locals
        data_type = cache(partial(_data_type, function, local_names, queue))
        result_type = queue._result_type if queue else cache(partial(_result_type, function, local_names))
        options = (slots, subscription, retries, backoff, timeout, store_result)
        is_declared = not isinstance(concurrency, _Default)
        types = (data_type, result_type)
        return Worker(function, name, *options, is_blocking, *types, is_declared, queue, is_workflow=is_workflow, **named)

    return make


class _Default(int):
    """Marks a `concurrency` that was left at its default. With `--processes`, only an explicit one limits a worker."""


worker.__kwdefaults__ = {**(worker.__kwdefaults__ or {}), "concurrency": _Default(1)}
workflow.__kwdefaults__ = {**(workflow.__kwdefaults__ or {}), **worker.__kwdefaults__}


def _check_options(concurrency: int, retries: int | None, backoff: Duration | None, timeout: Duration | None) -> None:
    if not hasattr(concurrency, "__index__") or concurrency < 1:
        raise ValueError(f"concurrency is {concurrency!r}; a worker runs 1 task at a time, or a larger whole number")
    policy_of(retries, backoff, timeout)


def _check_on_error(on_error: OnError, is_workflow: bool) -> None:
    if on_error not in get_args(OnError):
        raise ValueError(f'on_error is {on_error!r}; write "fail" or "hold"')
    if on_error == "hold" and not is_workflow:
        raise ValueError('on_error="hold" needs a @workflow')


def _data_type(function: Function, local_names: dict[str, Any], queue: Queue[Any, Any] | None) -> Any:
    """Returns the `T` of a handler's `Context[T]`. It runs on first use, so the type may be defined after the handler."""
    if queue and queue._data_type() is not Any:
        return queue._data_type()
    annotation = next((parameter.annotation for parameter in signature_of(function).parameters.values()), None)
    if "[" not in str(annotation):
        return Any
    hint = _resolved(annotation, function, local_names)
    return get_args(hint)[0] if get_origin(hint) in (Context, SyncContext) else Any


def _result_type(function: Function, local_names: dict[str, Any]) -> Any:
    """Returns a handler's return type. Only a client that reads a result needs it."""
    annotation = signature_of(function).return_annotation
    if annotation is inspect.Signature.empty:
        return Any
    hint = _resolved(annotation, function, local_names)
    return (Any, *get_args(hint))[-1] if get_origin(hint) in (Awaitable, Coroutine) else hint


def _resolved(annotation: Any, function: Function, local_names: dict[str, Any]) -> Any:
    inner = inspect.unwrap(getattr(function, "func", function))
    global_names = getattr(inner, "__globals__", None) or getattr(type(inner).__call__, "__globals__", {})
    names = {"Context": Context, "SyncContext": SyncContext, **global_names}
    try:
        return resolve(annotation, names, dict(local_names))
    except NameError as error:
        raise TypeError(f"cannot resolve the annotation {annotation!r}: {error}; import the type at run time") from None
