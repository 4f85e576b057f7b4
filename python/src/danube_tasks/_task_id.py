"""Task ids, and the result type that is expected of each.

An id is a plain `str`, because YAML writers, some database drivers and some JSON encoders refuse a subclass. Its result type is
therefore kept in a side table, keyed by the string's object identity, until nothing else refers to the string.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Generic, Protocol, get_args

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    R_co = TypeVar("R_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    R_co = TypeVar("R_co", covariant=True)

# The table of typed ids is swept for unreferenced ids only from this size on.
_SWEEP_FROM = 1_024
# An interpreter that counts no references, such as PyPy, keeps this many of the latest ids.
_KEPT_UNCOUNTED = 100_000


@dataclass(frozen=True, slots=True)
class Expected:
    """Where the result of a task is, and which type it has."""

    subscription: str = ""
    result_type: Callable[[], Any] = lambda: Any


UNTYPED = Expected()


class Returns(Protocol[R_co]):
    """An object that declares the result type of its tasks: a `Worker` or a `Queue`."""

    def _result(self) -> R_co: ...

    def _expected(self) -> Expected: ...


class TaskId(str, Generic[R_co]):
    """The annotation of an id whose task returns an `R`. `TaskId(text, queue)` gives that type to an id that was stored."""

    def __new__(cls, task: str, queue: Returns[R_co]) -> "TaskId[R_co]":
        typed: TaskId[R_co] = expecting(task, queue._expected())
        return typed

    if not TYPE_CHECKING:

        def __class_getitem__(cls, result: Any) -> Any:
            return Annotated[TypedId[result], _ReadsId()]

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        return handler(str)


class TypedId(str, Generic[R_co]):
    """What `TaskId[R]` evaluates to at run time.

    It is a separate class, because FastAPI would take a generic class with its own Pydantic schema for a request's body.
    """

    def __new__(cls, task: str, queue: Returns[R_co]) -> Any:
        return TaskId(task, queue)


@dataclass(frozen=True)
class _ReadsId:
    def __get_pydantic_core_schema__(self, source: Any, handler: Any) -> dict[str, Any]:
        validator = {"type": "no-info", "function": lambda task: annotated(task, get_args(source))}
        return {"type": "function-after", "function": validator, "schema": handler(str)}


@dataclass(frozen=True, slots=True)
class _Entry:
    # Keeps the string alive, so that no other object gets its identity.
    task: str
    expected: Expected

    def references(self) -> int:
        return sys.getrefcount(self.task)


class _Table:
    """The expected result of each typed task id.

    It has no lock, which a fork could leave held, and uses atomic dict operations.
    """

    def __init__(self) -> None:
        self.entries: dict[int, _Entry] = {}
        self._sweep_at = _SWEEP_FROM

    def add(self, entry: _Entry) -> None:
        self.entries[id(entry.task)] = entry
        if len(self.entries) >= self._sweep_at:
            self._sweep()

    def _sweep(self) -> None:
        entries = self.entries.copy()
        if hasattr(sys, "getrefcount"):
            probe = _Entry(_copy("unused"), UNTYPED)
            unused = probe.references()
            forgotten = [identity for identity, entry in entries.items() if entry.references() <= unused]
        else:
            forgotten = list(entries)[:-_KEPT_UNCOUNTED]
        for identity in forgotten:
            self.entries.pop(identity, None)
        self._sweep_at = max(_SWEEP_FROM, 2 * len(self.entries))


_table = _Table()


def _copy(text: str) -> str:
    return "".join((text[:1], text[1:]))


def expecting(task: str, expected: Expected) -> Any:
    """Returns an equal id, for which `expected_of` returns `expected`."""
    # Python interns strings of under two characters, so they cannot get an identity of their own. No task id is that short.
    if expected is UNTYPED or len(task) < 2:
        return task
    entry = _Entry(typed := _copy(task), expected)
    _table.add(entry)
    return typed


def annotated(task: str, arguments: tuple[Any, ...]) -> Any:
    """Returns a received id as the `TaskId` with these type arguments."""
    return expecting(task, Expected("", lambda: arguments[0])) if arguments else task


def expected_of(task: str) -> Expected:
    entry = _table.entries.get(id(task))
    return entry.expected if entry else UNTYPED
