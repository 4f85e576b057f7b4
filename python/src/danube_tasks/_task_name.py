"""The name that an application gives a task, and the options of a submit that set it."""

import re
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, NamedTuple

from ._errors import Refused
from ._message import PREFIX, Options, attributes_of, task_id, topic_name
from ._task_id import R_co

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    T_co = TypeVar("T_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    T_co = TypeVar("T_co", covariant=True)

NAME_ATTRIBUTE = "x-original-task-name"
# The attribute that identifies the first task of a chain. Only a successor, started by `continue_with`, has it.
FIRST_TASK_ATTRIBUTE = "x-original-first-task"
_NAME_LEN_MAX = 256
_MARKER = "name:"
_FORBIDDEN = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


class SubmitOptions(Options, total=False):
    """The options of `submit`."""

    task_name: str | None
    """While a task of the queue has this name, the submit starts nothing, and returns that task's id."""
    restart: bool
    """Replaces a finished task that still has the name."""


@dataclass(frozen=True)
class TaskName(Generic[T_co, R_co]):
    """Stands for whichever task of a queue has this name, wherever an id is taken. Its `str` is `/default/chat@name:ann`."""

    topic: str
    text: str

    def __post_init__(self) -> None:
        object.__setattr__(self, "topic", topic_name(self.topic))
        if "@" in self.topic:
            raise Refused(f"{self.topic!r} is not the name of a queue")
        check_task_name(self.text)

    def __str__(self) -> str:
        return f"{self.topic}@{_MARKER}{self.text}"

    def __reduce__(self) -> tuple[Any, ...]:
        # The queue is left out of the pickle, because a worker's handler cannot be pickled.
        return TaskName, (self.topic, self.text)

    # `_queue` is a property and not a dataclass field, so that a `TaskName` can be serialized in a task's data.
    @cached_property
    def _queue(self) -> object:
        """The `Worker` or `Queue` that knows the task's types, or else the topic."""
        return self.topic

    if TYPE_CHECKING:

        def _accept(self, data: T_co) -> None: ...  # type: ignore[misc]

        def _result(self) -> R_co: ...


class Naming(NamedTuple):
    name: str
    restart: bool


def check_task_name(text: object) -> str:
    if not isinstance(text, str):
        advice = "pass its `text`" if isinstance(text, TaskName) else "convert it with str()"
        raise TypeError(f"a task's name is text, not a {type(text).__name__}; {advice}")
    if _FORBIDDEN.search(text) or not 0 < len(text.encode()) <= _NAME_LEN_MAX:
        raise Refused(f"{text[:80]!r} is not a task name, which has 1 to {_NAME_LEN_MAX} bytes and no control characters")
    return text


def spells_name(text: str) -> bool:
    return text.partition("@")[2].startswith(_MARKER)


def as_name(task: str | TaskName[Any, Any]) -> TaskName[Any, Any] | None:
    """Parses a task's address as a `TaskName`, or returns None if it is an id. Trailing spaces are part of the name."""
    if isinstance(task, TaskName):
        return task
    if not spells_name(str(task)):
        return None
    topic, _, rest = str(task).partition("@")
    return TaskName(topic.strip(), rest.removeprefix(_MARKER))


def address_of(task: str | TaskName[Any, Any]) -> str:
    """Returns an id or a name as the broker takes it."""
    return str(task if isinstance(task, TaskName) else as_name(task) or task_id(task))


def split_options(options: Options) -> tuple[Naming | None, dict[str, str]]:
    """Splits the options of a submit into the task's name, if any, and the message attributes for the other options."""
    if "task_name" not in options and "restart" not in options:
        return None, attributes_of(options)
    others: Any = dict(options)
    name = others.pop("task_name", None)
    restart = bool(others.pop("restart", False))
    attributes = attributes_of(others)
    if name is None:
        if restart:
            raise TypeError("`restart` replaces the finished task of a name, and so needs `task_name`")
        return None, attributes
    if PREFIX + "dedup-key" in attributes:
        raise Refused("a task with a name takes no `dedup`; the name already prevents a second task")
    return Naming(check_task_name(name), restart), attributes
