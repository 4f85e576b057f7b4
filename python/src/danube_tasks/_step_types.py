"""The public types that describe a task's step log and its output."""

from collections.abc import Awaitable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from ._errors import InvalidPayload
from ._task import TaskError, error_of
from ._task_id import UNTYPED, Expected, R_co
from ._values.codec import decode_logged
from ._values.conversion import convert
from ._values.json import loads

R = TypeVar("R")

# This alias is recursive so that mypy infers `R` as an async function's result, and not as its coroutine type.
Returned: TypeAlias = "Awaitable[Returned[R]] | R"


class Signal(NamedTuple):
    """The signal that `wait_any` has received: its name and its value."""

    name: str
    value: Any


class Winner(NamedTuple, Generic[R_co]):
    """The call that has won a `race`: its place among the arguments, from 0, and its value."""

    index: int  # type: ignore[assignment]
    value: R_co


class ParentEnd(NamedTuple):
    """The id and the final state of the task that has deferred this one."""

    task: str
    state: str


@dataclass(frozen=True)
class Child(Generic[R_co]):
    """A spawned task, for `ctx.join`."""

    name: str
    """The name of the step log entry that has spawned the child."""
    number: int
    """The child's index among those that its step log entry has spawned, from 0."""
    _expected: Expected = field(default=UNTYPED, repr=False, compare=False)


@dataclass(frozen=True)
class StepEntry:
    """An entry of a task's step log. Fields that its kind does not have are empty."""

    position: int
    kind: str
    """The kind of entry: `step`, `spawn`, `signal`, `spawned` or `outcome`."""
    tag: str
    """What the entry records, such as `step`, `try`, `sleep`, `wait`, `spawn`, `defer` or `patch`."""
    name: str
    at: datetime
    payload: bytes
    content_type: str
    is_failure: bool
    ran: float
    """How long the step has run, in seconds."""
    attempt: int
    id: str
    principal: str
    topic: str
    count: int
    children: tuple[str, ...]
    child: int
    task: str
    state: str
    error: TaskError | None

    @cached_property
    def value(self) -> Any:
        """The decoded payload, or its bytes if they do not fit their content type."""
        with suppress(InvalidPayload):
            return decode_value(self.payload, self.content_type, Any)
        return self.payload


@dataclass(frozen=True)
class OutputEvent:
    """An event of a task's output."""

    id: str
    """The event's id. Pass it to `output` as `after` to continue reading after this event."""
    kind: str
    """`begin`: discard what you have of `part`. `chunks`: more of it. `gap`: earlier output is lost. `end`: the last event."""
    part: str
    data: list[Any]
    """The emitted values that a `chunks` event carries."""
    state: str
    error_type: str


def decode_value(payload: bytes, content_type: str, kind: Any) -> Any:
    """Decodes the value of an entry. A signal without a value and a child without a result give None."""
    return decode_logged(payload, content_type, kind) if payload or content_type else convert(None, kind)


def entry_of(entry: Any) -> StepEntry:
    copied = "position kind tag name content_type is_failure attempt id principal topic count child task state".split()
    return StepEntry(
        at=datetime.fromtimestamp(entry.at / 1000, UTC),
        payload=entry.value,
        ran=entry.ran_ms / 1000,
        children=tuple(entry.children),
        error=error_of(entry),
        **{name: getattr(entry, name) for name in copied},
    )


def event_of(event: Any) -> OutputEvent:
    return OutputEvent(event.id, event.kind, event.part, [loads(chunk) for chunk in event.chunks], event.state, event.error_type)
