"""Derives blocking methods and context managers from asynchronous ones."""

import asyncio
import functools
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any, Concatenate, ParamSpec, TypeVar

from .._transport.io import block

P = ParamSpec("P")
T = TypeVar("T")


def blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    """Returns a method with the same signature that calls its namesake on `self._inner` and waits for it."""

    def call(self: Any, /, *arguments: P.args, **named: P.kwargs) -> T:
        result: T = block(getattr(self._inner, method.__name__)(*arguments, **named))
        return result

    functools.update_wrapper(call, method)
    return call


def blocking_overloaded(method: Any) -> Any:
    """Like `blocking`, for a method with overloads. Annotate the result with its type from `signatures`."""
    return blocking(method)


@contextmanager
def in_background(manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
    """Keeps an asynchronous context manager entered, on an event loop in a thread of its own."""
    entered, leave, left = Future[T](), Future[None](), Future[None]()

    async def hold() -> None:
        async with manager as value:
            entered.set_result(value)
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    async def main() -> None:
        holding = asyncio.create_task(hold())
        asyncio.wrap_future(leave).add_done_callback(lambda _: holding.cancel())
        await holding

    def run() -> None:
        try:
            asyncio.run(main())
        except BaseException as error:
            if entered.done():
                return left.set_exception(error)
            entered.set_exception(error)
        left.set_result(None)

    process = os.getpid()
    threading.Thread(target=run, name="danube-background", daemon=True).start()
    try:
        yield entered.result()
    finally:
        # A forked child does not have the thread.
        if os.getpid() == process:
            leave.set_result(None)
            left.result()
