"""Labels a payload with the names of classes whose JSON looks alike, so that a union decodes to the class that was sent.

A label is a JSON object in a message attribute. Each item of its `classes` is a class name, followed by the path to the value. A
handler that is unaware of labels may copy the attribute to a task with other data or classes. To detect that, a label also has
the `crc32` of its payload and the `parent` of its task.
"""

import dataclasses
import json
import sys
import zlib
from collections import abc, deque
from contextlib import suppress
from contextvars import ContextVar
from functools import lru_cache
from itertools import islice
from types import NoneType
from typing import Any

from .attributes import PREFIX
from .hints import is_typed_dict, required_keys
from .unions import field_names, is_record_class

CLASS_LABEL = "x-payload-classes"
_LABEL_START = '{"crc32":'
_PARENT = PREFIX + "parent-msg-id"
_SCALARS = frozenset((str, int, float, bool, NoneType))
_LABEL_LEN_MAX = 1_024
# Stop searching a payload after this many class instances. Their names would exceed `_LABEL_LEN_MAX` anyway.
_ENTRIES_MAX = 256

Path = tuple[Any, ...]

# Collects the types that are not JSON's own, while a payload is encoded.
written_classes: ContextVar[set[type] | None] = ContextVar("written_classes", default=None)
# The names of classes by the `id` of their JSON objects, while a payload is decoded.
sent_classes: ContextVar[dict[int, str] | None] = ContextVar("sent_classes", default=None)


class WrittenClasses:
    """Collects the types that are not JSON's own, while a `with` block encodes a value."""

    __slots__ = ("_token",)

    def __enter__(self) -> set[type]:
        classes: set[type] = set()
        self._token = written_classes.set(classes)
        return classes

    def __exit__(self, *_: object) -> None:
        written_classes.reset(self._token)


@lru_cache(maxsize=1_024)
def has_lookalike(kind: type) -> bool:
    """Returns whether `kind` is a dataclass or model with the same field names as another one in its module.

    Only such classes are ambiguous in JSON and need a label. One without fields also looks like a `TypedDict` that requires
    no key.
    """
    if not is_record_class(kind):
        return False
    names = field_names(kind)
    for other in list(getattr(sys.modules.get(kind.__module__), "__dict__", {}).values()):
        # The metaclass of an unrelated class may raise anything for an unknown attribute.
        with suppress(Exception):
            if other is not kind and is_record_class(other) and field_names(other) == names:
                return True
            if not names and is_typed_dict(other) and not required_keys(other):
                return True
    return False


def records_in(value: Any, path: Path = ()) -> abc.Iterator[tuple[Path, type]]:
    """Yields the path and class of each dataclass or model in a value.

    It does not descend into Pydantic objects, because Pydantic serializes their fields by its own rules.
    """
    parts: abc.Iterable[tuple[Any, Any]] = ()
    if isinstance(value, abc.Mapping):
        parts = value.items()
    elif isinstance(value, list | tuple | deque):
        parts = enumerate(value)
    elif is_record_class(type(value)):
        yield path, type(value)
        if dataclasses.is_dataclass(value) and not hasattr(value, "__pydantic_serializer__"):
            parts = ((field.name, getattr(value, field.name)) for field in dataclasses.fields(value))
    for key, part in parts:
        if type(part) not in _SCALARS:
            yield from records_in(part, (*path, key))


def drop_copied_label(attributes: dict[str, str]) -> None:
    """Removes a class label that was copied from another task. An application's own attribute of the same name stays."""
    if str(attributes.get(CLASS_LABEL)).startswith(_LABEL_START):
        del attributes[CLASS_LABEL]


def label_of(value: Any, payload: bytes, attributes: abc.Mapping[str, str]) -> str | None:
    """Returns the label that names the ambiguous classes in a value, or None if it needs none or the label would be too long."""
    entries = ([kind.__name__, *path] for path, kind in records_in(value) if has_lookalike(kind))
    try:
        classes = list(islice(entries, _ENTRIES_MAX))
    except RecursionError:
        return None
    members = {"crc32": zlib.crc32(payload), "parent": attributes.get(_PARENT), "classes": classes}
    label = json.dumps(members, separators=(",", ":"), default=str)
    return label if classes and len(label) <= _LABEL_LEN_MAX else None


def read_label(attributes: abc.Mapping[str, str], payload: bytes, value: Any) -> dict[int, str]:
    """Reads the message attribute that says from which class each JSON object in `value` was encoded.

    Maps the `id()` of each such object to its class's name. An attribute that was written for another payload is ignored.
    """
    names = {}
    with suppress(ValueError, LookupError, TypeError, RecursionError):
        parsed = json.loads(attributes[CLASS_LABEL])
        if parsed["crc32"] == zlib.crc32(payload) and attributes.get(_PARENT) in (None, parsed["parent"]):
            for name, *path in parsed["classes"]:
                part = value
                for key in path:
                    part = part[str(key) if isinstance(part, dict) else key]
                names[id(part)] = name
    return names
