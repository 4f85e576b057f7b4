"""Calls the function of a step, from either kind of handler, and finds the type of its value."""

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import lru_cache, partial
from queue import SimpleQueue
from typing import Any, NamedTuple, Self, get_args, get_origin
from weakref import WeakKeyDictionary, finalize

from .._transport.io import Promise, block, is_blocking, log, unblocked
from .._values.annotations import return_annotation_of
from .._values.hints import resolve
from .exact import HiddenTexts, exact_fingerprint_of
from .fingerprint import fingerprint_of, hash_in, is_context
from .hidden_inputs import Identity, opaque_in, variables_of
from .outer_scope import OuterScope
from .policy import StepPolicy
from .targets import target_of

# The maximum number of threads for `def` steps per event loop. asyncio's default, the core count plus four, is too low.
STEP_THREADS = 1_024
# The attribute of a function in which the `@step` decorator stores its options, as a `Declared`.
DECLARED = "_danube_step"

# The time limit for an `async def` step that runs on an event loop of its own, in seconds.
_limit_s: ContextVar[float | None] = ContextVar("danube_step_limit", default=None)
_return_types: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()
# The thread pools for `def` steps. Each event loop has its own, so that a forked process does not rely on its parent's threads.
_executors: WeakKeyDictionary[asyncio.AbstractEventLoop, ThreadPoolExecutor] = WeakKeyDictionary()


class Declared(NamedTuple):
    function: Callable[..., Any]
    policy: StepPolicy


def _declared(function: Callable[..., Any]) -> Declared | None:
    found = getattr(function, "__dict__", {}).get(DECLARED)
    return found if isinstance(found, Declared) else None


def policy_for(function: Callable[..., Any], defaults: StepPolicy | None) -> StepPolicy | None:
    """Returns the options of `@step`, completed by those of the workflow."""
    if declared := _declared(function):
        return declared.policy.over(policy_for(declared.function, defaults))
    return policy_for(function.func, defaults) if isinstance(function, partial) else defaults


def fingerprint_for(function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> str:
    """Returns the fingerprint of a step's arguments, including those that a `partial` or a `lambda item=item:` has bound.

    A closure's variables may change, so they are left out.
    """
    return fingerprint_of(*_unwrapped(function, arguments, named))


def identity_for(
    function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any], outer: OuterScope, texts: HiddenTexts
) -> Identity:
    """Returns what tells a strict call from others. Its fingerprint covers the same arguments as that of `fingerprint_for`."""
    arguments, named, target = _unwrapped(function, arguments, named)
    exact = exact_fingerprint_of(arguments, named, target)
    inner, receivers = _without_receivers(function)
    others = {f"self {number}": receiver for number, receiver in enumerate(receivers)}
    others.update((f"opaque {number}", value) for number, value in enumerate(exact.opaque))
    hidden, values, functions = variables_of(inner, others, bool(hash_in(exact.fingerprint)), outer, texts)
    values.update((f"argument {key}", value) for key, value in (*enumerate(arguments), *named.items()))
    if contexts := list(filter(is_context, values.values())):
        # The handler gets an error of its data itself, if it reads that.
        with suppress(Exception):
            values["data"] = contexts[0].data
    # What a decorator has captured is not the step's own.
    opaque = opaque_in([inspect.unwrap(inner), *others.values()], outer, texts)
    return Identity(exact.fingerprint, hidden, opaque, values, functions)


def _unwrapped(
    function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]
) -> tuple[tuple[Any, ...], dict[str, Any], str]:
    """Returns all positional arguments of a call, all named ones, and its target."""
    if isinstance(function, partial):
        return _unwrapped(function.func, (*function.args, *arguments), {**function.keywords, **named})
    if declared := _declared(function):
        return _unwrapped(declared.function, arguments, named)
    if inspect.isfunction(function) and function.__defaults__ and function.__name__ == "<lambda>":
        arguments = (*arguments, *function.__defaults__)
    return arguments, named, target_of(function)


def _without_receivers(function: Callable[..., Any]) -> tuple[Callable[..., Any], list[Any]]:
    """Returns the function that a call runs, and the objects to which it is bound as a method."""
    if isinstance(function, partial):
        return _without_receivers(function.func)
    if inspect.ismethod(function):
        inner, receivers = _without_receivers(function.__func__)
        return inner, [function.__self__, *receivers]
    if declared := _declared(function):
        return _without_receivers(declared.function)
    return function, []


async def call_within(call: Callable[[], Awaitable[Any]], limit_s: float) -> Any:
    """Runs `call`, and raises `TimeoutError` after `limit_s`. A coroutine is then cancelled, but a thread keeps running."""
    if is_blocking():
        return await _on_own_thread(call, limit_s)
    try:
        async with asyncio.timeout(limit_s) as limit:
            return await call()
    except TimeoutError as error:
        if not limit.expired():
            raise
        # The cancellation's traceback shows where the step was.
        raise _timed_out(limit_s) from error.__context__


class _StepThread:
    """A helper thread that runs the steps with a time limit for one handler thread. It ends when this object is dropped."""

    idle = threading.local()

    def __init__(self) -> None:
        self.calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self.thread = threading.Thread(target=self._serve, args=(self.calls,), name="step", daemon=True)
        self.thread.start()
        finalize(self, self.calls.put, None)

    @classmethod
    def take(cls) -> "_StepThread":
        found: _StepThread | None = vars(cls.idle).pop("thread", None)
        # A forked process does not have its parent's threads.
        return found if found and found.thread.is_alive() else cls()

    def put_back(self) -> None:
        self.idle.thread = self

    @staticmethod
    def _serve(calls: SimpleQueue[Callable[[], None] | None]) -> None:
        while call := calls.get():
            call()
            # Frees the step's arguments and value.
            del call


async def _on_own_thread(call: Callable[[], Awaitable[Any]], limit_s: float) -> Any:
    ended = Promise()

    def run() -> None:
        _limit_s.set(limit_s)
        try:
            ended.set_result((block(_awaited(call())), None))
        except BaseException as error:
            ended.set_result((None, error))

    thread = _StepThread.take()
    thread.calls.put(partial(copy_context().run, run))
    try:
        value, failure = await ended.wait(limit_s)
    except TimeoutError:
        raise _timed_out(limit_s) from None
    thread.put_back()
    if failure is not None:
        raise failure
    return value


def _timed_out(limit_s: float) -> TimeoutError:
    return TimeoutError(f"the step exceeded its time limit of {limit_s:g} s")


@lru_cache(maxsize=256)
def warn_of_opaque_arguments(name: str) -> None:
    log.warning(
        'step "%s" is repeated with arguments that cannot be compared, so a changed order goes unnoticed; pass an id', name
    )


async def call_step_function(function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
    """Calls a step's function.

    In an async handler, a plain `def` runs on a thread. In a sync handler, an `async def` gets its own event loop.
    """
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
        # A future does not accept `StopIteration`, and would never complete.
        raise RuntimeError("the function of a step raised StopIteration") from error


def _call_to_end(call: Callable[[], Any]) -> Any:
    value = call()
    if not inspect.isawaitable(value):
        return value
    limit_s = _limit_s.get()
    return asyncio.run(call_within(partial(_awaited, value), limit_s) if limit_s else _awaited(value))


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
    if declared := _declared(function):
        return return_type(declared.function)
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
    annotation = return_annotation_of(inner)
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
