"""The definition of a worker: a handler, its queue and its options."""

import inspect
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache, partial
from types import SimpleNamespace
from typing import Any, get_args, get_origin, get_type_hints

from ._context import Context, SyncContext
from ._duration import Duration, millis
from ._message import topic_name

Function = Callable[[Any], Any]


@dataclass(frozen=True)
class Worker:
    """What `worker` makes of a function. Calling it with a context calls the function."""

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

    def __post_init__(self) -> None:
        _check_options(self.concurrency, self.retries, self.backoff, self.timeout)

    @property
    def name(self) -> str:
        return getattr(self.function, "__name__", type(self.function).__name__)

    def __call__(self, ctx: Context[Any] | SyncContext[Any]) -> Any:
        if isinstance(ctx, SyncContext):
            ctx = ctx._inner
        if (kind := self.data_type()) is not Any:
            ctx.data = ctx._decode(kind)
        return self.function(SyncContext(ctx) if self.is_blocking else ctx)


def worker(
    topic: str,
    *,
    concurrency: int = 1,
    subscription: str = "workers",
    retries: int | None = None,
    backoff: Duration | None = None,
    timeout: Duration | None = None,
    store_result: bool = True,
) -> Callable[[Function], Worker]:
    """Makes a function the worker of a topic, or of all that a pattern such as `/tenants/*/jobs` names.

    When it returns the task is done, and a request has the result as its reply. An exception is a failed attempt; for a request
    it is the reply instead, and the caller's to try again.

    `retries` is the number of redeliveries, and `backoff` the delay before the first, which then doubles. An operator's failure
    policy overrides both. An attempt fails when it has run for `timeout`.
    """
    if not isinstance(topic, str):
        raise TypeError('a worker needs the name of its queue: write @worker("queue")')
    _check_options(concurrency, retries, backoff, timeout)

    def make(function: Function) -> Worker:
        inner = inspect.unwrap(function)
        if isinstance(function, Worker) or inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
            raise TypeError("a handler is a `def` or `async def` without `yield`, and has one @worker")
        try:
            inspect.signature(function, follow_wrapped=False).bind(None)
        except TypeError:
            raise TypeError("a handler takes one argument, the context; the task's data is in `ctx.data`") from None
        is_blocking = not any(map(inspect.iscoroutinefunction, (function, inner, type(inner).__call__)))
        data_type = cache(partial(_data_type, function, sys._getframe(1).f_locals))
        options = (concurrency, subscription, retries, backoff, timeout, store_result)
        return Worker(function, topic_name(topic), *options, is_blocking, data_type)

    return make


def _check_options(concurrency: int, retries: int | None, backoff: Duration | None, timeout: Duration | None) -> None:
    if not hasattr(concurrency, "__index__") or concurrency < 1:
        raise ValueError(f"concurrency is {concurrency!r}; a worker runs 1 task at a time, or a larger whole number")
    if retries is not None and (type(retries) is not int or not 0 <= retries < 1 << 32):
        raise ValueError(f"retries is {retries!r}; it counts redeliveries, so it is a whole number from 0")
    for name, duration in (("backoff", backoff), ("timeout", timeout)):
        if duration is not None and millis(duration) == 0 and (name == "timeout" or str(duration).startswith("-")):
            raise ValueError(f"{name} is {duration!r}; give a positive duration, or None")


def _data_type(function: Function, local_names: dict[str, Any]) -> Any:
    """Returns the `T` of a handler's `Context[T]`. It runs on first use, so the type may be defined after the handler."""
    annotation = next((parameter.annotation for parameter in inspect.signature(function).parameters.values()), None)
    if "[" not in str(annotation):
        return Any
    inner = inspect.unwrap(getattr(function, "func", function))
    names = {"Context": Context, "SyncContext": SyncContext, **getattr(inner, "__globals__", {})}
    try:
        hint = get_type_hints(SimpleNamespace(__annotations__={"ctx": annotation}), names, dict(local_names))["ctx"]
    except NameError as error:
        raise TypeError(f"cannot resolve the annotation {annotation!r}: {error}; import the type at run time") from None
    return get_args(hint)[0] if get_origin(hint) in (Context, SyncContext) else Any
