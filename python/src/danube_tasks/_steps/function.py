"""Calls the function of a step, from either kind of handler, and finds the type of its value."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Self, get_args, get_origin
from weakref import WeakKeyDictionary

from .._transport.io import is_blocking, unblocked
from .._values.hints import resolve

# The threads for the `def` steps of an event loop. Its default executor has only four more than there are cores.
STEP_THREADS = 1_024

_return_types: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()
# By loop, so that a forked process does not count on its parent's threads.
_executors: WeakKeyDictionary[asyncio.AbstractEventLoop, ThreadPoolExecutor] = WeakKeyDictionary()


async def call_step_function(function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
    """Keeps a `def` off the event loop, and gives an `async def` a loop of its own in a `def` handler."""
    if is_blocking():
        return unblocked(partial(_call_to_end, partial(function, *arguments, **named)))
    if inspect.iscoroutinefunction(function):
        value = function(*arguments, **named)
    else:
        value = await _on_thread(partial(function, *arguments, **named))
    return await _awaited(value)


async def _on_thread(call: Callable[[], Any]) -> Any:
    loop = asyncio.get_running_loop()
    if loop not in _executors:
        _executors[loop] = ThreadPoolExecutor(STEP_THREADS, "step")
    return await loop.run_in_executor(_executors[loop], copy_context().run, _call_on_thread, call)


def _call_on_thread(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except StopIteration as error:
        # A future does not accept this exception, and would never end.
        raise RuntimeError("the function of a step raised StopIteration") from error


def _call_to_end(call: Callable[[], Any]) -> Any:
    value = call()
    return asyncio.run(_awaited(value)) if inspect.isawaitable(value) else value


async def _awaited(value: Any) -> Any:
    while inspect.isawaitable(value):
        value = await value
    return value


def return_type(function: Callable[..., Any]) -> Any:
    """Returns `Any` for a function without an annotation. Raises `TypeError` if the annotation cannot be resolved."""
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        raise TypeError("`step` takes a function and then its arguments, not the result of a call: ctx.step(name, f, x)")
    while isinstance(function, partial):
        function = function.func
    function = getattr(function, "__func__", function)
    if not inspect.isfunction(function):
        return function if isinstance(function, type) else _annotated_type(function)
    with suppress(KeyError):
        return _return_types[function]
    kind = _return_types[function] = _annotated_type(function)
    return kind


def _annotated_type(function: Callable[..., Any]) -> Any:
    inner = inspect.unwrap(function)
    inner = inner if inspect.isroutine(inner) else type(inner).__call__
    annotation = getattr(inner, "__annotations__", {}).get("return", Any)
    if isinstance(annotation, type):
        return annotation
    parameters = {parameter.__name__: parameter for parameter in getattr(inner, "__type_params__", ())}
    try:
        hint = resolve(annotation, getattr(inner, "__globals__", {}), parameters)
    except NameError as error:
        raise TypeError(f"cannot resolve the annotation {annotation!r}: {error}; import the type at run time") from None
    if get_origin(hint) in (Awaitable, Coroutine):
        hint = (Any, *get_args(hint))[-1]
    return Any if hint is Self else hint
