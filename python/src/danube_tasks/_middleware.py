"""The application's code around submits and handlers: generators, so that one function serves blocking and async callers."""

import inspect
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from ._message import Options

if TYPE_CHECKING:
    from ._context import Context

Method = Literal["submit", "request", "publish", "schedule"]


@dataclass(frozen=True)
class Submission:
    """A message that a client is about to send. A middleware may change the items of `options` and `attributes`."""

    method: Method
    topic: str
    data: Any
    options: Options
    attributes: dict[str, str]


class Middleware:
    """A registered middleware."""

    def __init__(self, function: Callable[[Any], Iterator[Any]], registry: list["Middleware"]) -> None:
        if not inspect.isgeneratorfunction(inspect.unwrap(function)):
            raise TypeError("a middleware is a plain `def` with one `yield`, also for `async def` handlers")
        self._function, self._registry = function, registry
        registry.append(self)

    def remove(self) -> None:
        if self in self._registry:
            self._registry.remove(self)


submit_middleware: list[Middleware] = []
handler_middleware: list[Middleware] = []


def around_submit(middleware: Callable[[Submission], Iterator[Any]]) -> Middleware:
    """Runs a generator around each `submit`, `request`, `publish` and `schedule` of this process.

    Its `yield` returns what the call returns, or raises its error. It may raise another error, but cannot drop one.
    """
    return Middleware(middleware, submit_middleware)


def around_handler(middleware: Callable[["Context[Any]"], Iterator[Any]]) -> Middleware:
    """Runs a generator around each handler of this process, in the handler's thread and context. See `around_submit`."""
    return Middleware(middleware, handler_middleware)


class Chain(ExitStack):
    """Runs middleware around a block, the first outermost. The block sets `result`."""

    result: Any = None

    def enter_all(self, registry: list[Middleware], subject: object) -> None:
        for middleware in tuple(registry):
            self.enter(middleware._function(subject))

    def enter(self, generator: Iterator[Any]) -> None:
        if not isinstance(generator, Generator):
            raise TypeError(f"a middleware returned {generator!r} instead of a generator; remove its other decorators")
        try:
            next(generator)
        except StopIteration:
            raise RuntimeError(f"middleware {_name(generator)} ended without `yield`; to refuse, raise an error") from None
        self.push(partial(self._leave, generator))

    def _leave(self, generator: Generator[Any, Any, Any], _kind: object, error: BaseException | None, _trace: object) -> bool:
        try:
            if error is None:
                generator.send(self.result)
            else:
                generator.throw(error)
        except StopIteration:
            return False
        except BaseException as raised:
            # A generator wraps a `StopIteration` that passes through it in a `RuntimeError`, which is no new error.
            if raised is error or (isinstance(error, StopIteration) and raised.__cause__ is error):
                return False
            raise
        generator.close()
        raise RuntimeError(f"middleware {_name(generator)} has more than one `yield`")


def _name(generator: Generator[Any, Any, Any]) -> str:
    return getattr(generator, "__name__", repr(generator))
