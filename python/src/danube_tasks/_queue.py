"""Defines the typed `Queue`, and checks submitted data against the types that a `Queue` or `Worker` declares."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, TypeAlias, TypeVar, get_args, get_type_hints, overload

from ._errors import InvalidPayload, Refused
from ._message import Options, schema_choice, topic_name
from ._task_id import UNTYPED, Expected, R_co
from ._task_name import T_co, TaskName
from ._values.changes import SENDER, first_change, warn_of_change
from ._values.class_labels import WrittenClasses
from ._values.codec import content_type_of, decode, encode_labelled
from ._values.floats import non_finite
from ._values.intact import check_intact
from ._values.records import may_arrive_changed

T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)
Result_co = TypeVar("Result_co", covariant=True)


class DefaultName(str):
    """Marks the name of a subscription that the application has not given. Only a task queue accepts it."""

    __slots__ = ()


DEFAULT_SUBSCRIPTION: str = DefaultName("workers")

Data: TypeAlias = T | Callable[[T], NoReturn]
"""A task's data of type `T`.

The callable makes mypy infer `T` from the queue first, so that a literal fits a `TypedDict` or a `list[float]`.
"""


class Target(Protocol[T_contra, Result_co]):
    """A `Worker` or a `Queue` whose tasks have the given data type and result type."""

    def _accept(self, data: T_contra) -> None: ...

    def _result(self) -> Result_co: ...


class NamedTarget(Target[T_contra, Result_co], Protocol):
    """A `TaskName` in a queue whose tasks have the given data type and result type."""

    @property
    def text(self) -> str: ...


class Declaration(Generic[T_co, R_co]):
    """What a `Queue` and a `Worker` have in common.

    The data's type is covariant only so that mypy infers a list of different workers as a list of workers. Calls are checked
    through `Target`.
    """

    if TYPE_CHECKING:

        @property
        def topic(self) -> str: ...

        def _accept(self, data: T_co) -> None: ...  # type: ignore[misc]

        def _result(self) -> R_co: ...

    def named(self, text: str) -> TaskName[T_co, R_co]:
        """Returns the address of this queue's task with that name, which need not exist yet."""
        return named(self, text)

    def _data_type(self) -> Any:
        raise NotImplementedError

    def _expected(self) -> Expected:
        raise NotImplementedError


class Queue(Declaration[T_co, R_co]):
    """A queue without its handler: `Queue[Email, Receipt]("emails")`. `@worker(queue)` implements it."""

    topic: str = ""

    def __init__(self, topic: str, *, subscription: str = DEFAULT_SUBSCRIPTION) -> None:
        self.topic = topic_name(topic)
        self.subscription = subscription

    def __repr__(self) -> str:
        return f"Queue({self.topic!r}, subscription={self.subscription!r})"

    @cached_property
    def _types(self) -> dict[str, Any]:
        # Python sets `__orig_class__` only after `__init__`, so the types are read on first use.
        arguments = get_args(getattr(self, "__orig_class__", None))
        if len(arguments) != 2:
            raise TypeError(f'a queue needs its types at run time: write Queue[Data, Result]("{self.topic}"), with Any for any')
        hints = SimpleNamespace(__annotations__=dict(zip(("data", "result"), arguments, strict=True)))
        try:
            return get_type_hints(hints, {})
        except NameError as error:
            raise TypeError(f"cannot resolve the types of queue {self.topic}: {error}; write them without quotes") from None

    def _data_type(self) -> Any:
        return self._types["data"]

    def _result_type(self) -> Any:
        return self._types["result"]

    def _expected(self) -> Expected:
        # Omit the default subscription's name, so that the broker takes the only subscription if there is no `workers`.
        return Expected("" if self.subscription == DEFAULT_SUBSCRIPTION else self.subscription, self._result_type)


def name_of(target: object) -> str:
    """Returns the topic of a `Worker` or a `Queue`, or the given name."""
    if isinstance(target, str):
        return target
    if not isinstance(target, Declaration):
        raise TypeError(f"a queue is named by text, a Worker or a Queue, not by a {type(target).__name__}")
    if "*" in target.topic:
        raise Refused(f"{target.topic} is a pattern; name one of its queues, by text or as Queue[Data, Result](name)")
    return target.topic


@overload
def named(topic: str, text: str) -> TaskName[Any, Any]: ...
@overload
def named(topic: Declaration[T_co, R_co], text: str) -> TaskName[T_co, R_co]: ...
def named(topic: object, text: str) -> TaskName[Any, Any]:
    """Returns the address of a queue's task with that name, which need not exist yet."""
    name: TaskName[Any, Any] = TaskName(name_of(topic), text)
    vars(name)["_queue"] = topic
    return name


def expected_from(target: object) -> Expected:
    return target._expected() if isinstance(target, Declaration) else UNTYPED


def resolve(target: object, data: Any, options: Options) -> tuple[str, Expected]:
    """Returns a target's topic, and the subscription and type of its result.

    Raises `InvalidPayload` unless the handler would receive `data` unchanged.
    """
    topic = name_of(target)
    if not isinstance(target, Declaration):
        return topic, UNTYPED
    # Skip the type check for bytes that are sent with a schema: they are already encoded, and decoding needs the schema.
    if not (isinstance(data, bytes) and schema_choice(options).is_explicit):
        try:
            check_arrival(data, target._data_type(), options.get("attributes") or {})
        except InvalidPayload as error:
            raise InvalidPayload(f"{topic} does not take this {type(data).__name__}: {error}") from None
    return topic, target._expected()


def check_arrival(data: Any, kind: Any, attributes: Mapping[str, str], path: str = "data") -> None:
    """Raises `InvalidPayload` unless a reader of the type `kind` would get the same value."""
    if kind is Any or (type(data) is kind and (kind in (str, int, float, bytes, dict, list) or hasattr(kind, "FromString"))):
        return
    # Decoding would miss these mismatches: any payload decodes as bytes, and many as the wrong Protobuf type.
    is_binary = isinstance(data, bytes | bytearray | memoryview)
    if (kind is bytes and not is_binary) or (hasattr(kind, "FromString") and hasattr(data, "SerializeToString")):
        raise InvalidPayload(f"expected {kind.__name__}")
    # A dict becomes a Protobuf message by the topic's schema, which checks it.
    if not hasattr(kind, "FromString"):
        labelled = dict(attributes)
        with non_finite("refuse"), WrittenClasses() as classes:
            payload = encode_labelled(data, labelled)
        arrived = decode(payload, content_type_of(labelled), kind)
        # Bytes are not compared, because with a content type from the application they stand for the value that they encode.
        if not is_binary:
            check_intact(data, arrived, kind, path)
        # A value that cannot be compared is still sent.
        with suppress(Exception):
            if any(map(may_arrive_changed, classes)) and (change := first_change(data, arrived)):
                warn_of_change(SENDER, change)
