"""Describes how a decoded value differs from the one that was encoded, for a warning."""

import dataclasses
from collections import abc, deque
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from itertools import islice
from pathlib import PurePath
from typing import Any
from uuid import UUID

from .._transport.io import log
from .records import is_pydantic
from .unions import is_record_class

# The subject of a warning about a value other than that of a step.
SENDER = "the application sends"
_NUMBERS = (int, float, Decimal)
_COMPARED = (*_NUMBERS, str, bytes, date, time, timedelta, UUID, Enum, PurePath)
_SEQUENCES = (list, tuple, deque)
# The most parts of one value that are compared. It also ends a cycle through an attribute that is not encoded.
_PARTS_MAX = 10_000


def first_change(sent: Any, arrived: Any) -> str | None:
    """Returns a lost subclass or a changed field as the end of a sentence, or None. It quotes no data."""
    # Each item has the class and the name of the innermost field that contains the two values.
    pending = [(sent, arrived, "")]
    for old, new, field in islice(pending, _PARTS_MAX):
        if is_record_class(type(old)) and is_record_class(type(new)):
            if _class_of(old) is not _class_of(new):
                return f"a {type(old).__name__}, which arrives as a {type(new).__name__}; declare its own class, or a union"
            pending += [(getattr(old, name), getattr(new, name), f"{type(old).__name__}.{name}") for name in _names(old, new)]
        elif field and _differs(old, new):
            return f"a value whose `{field}` changes when it is decoded; make its validator or constructor idempotent"
        elif isinstance(old, abc.Mapping) and isinstance(new, abc.Mapping):
            pending += [(old[key], new[key], field) for key in old if key in new]
        elif isinstance(old, _SEQUENCES) and isinstance(new, _SEQUENCES):
            pending += [(item, new_item, field) for item, new_item in zip(old, new, strict=False)]
        elif isinstance(old, abc.Set) and isinstance(new, abc.Set) and any(is_record_class(type(item)) for item in old):
            if old != new:
                return "a set whose members change when it is decoded; declare their own class, with idempotent validators"
    return None


def parts_of(value: Any) -> abc.Iterator[Any]:
    """Yields a value and what it contains, breadth first."""
    parts = [value]
    for part in islice(parts, _PARTS_MAX):
        yield part
        if isinstance(part, abc.Mapping):
            parts += part.values()
        elif isinstance(part, (*_SEQUENCES, abc.Set)):
            parts += part
        elif is_record_class(type(part)):
            parts += [getattr(part, name) for name in _names(part, part)]


@lru_cache(maxsize=256)
def warn_of_change(subject: str, change: str) -> None:
    log.warning("%s %s", subject, change)


def _class_of(record: Any) -> Any:
    return getattr(record, "__pydantic_generic_metadata__", {}).get("origin") or type(record)


def _names(sent: Any, arrived: Any) -> list[str]:
    """Returns the attributes to compare: the encoded fields, and for a dataclass also those that it derives from them."""
    kind = type(sent)
    if is_pydantic(kind):
        fields = getattr(kind, "__pydantic_fields__", None) or kind.model_fields
        names = [name for name, field in fields.items() if not field.exclude]
    else:
        derived = [name for name in getattr(sent, "__dict__", ()) if name in getattr(arrived, "__dict__", ())]
        names = list(dict.fromkeys([*(field.name for field in dataclasses.fields(sent)), *derived]))
    return [name for name in names if hasattr(sent, name) and hasattr(arrived, name)]


def _differs(sent: Any, arrived: Any) -> bool:
    """Ignores a conversion to the declared type, such as text to a date."""
    if isinstance(sent, _NUMBERS) and isinstance(arrived, _NUMBERS):
        # A NaN differs from itself, and a float from the `Decimal` that its text gives.
        return bool(sent == sent and sent != arrived and str(sent) != str(arrived))
    if type(sent) is type(arrived) and isinstance(sent, _COMPARED):
        return bool(sent != arrived and str(sent) != str(arrived))
    if isinstance(sent, abc.Set) and isinstance(arrived, abc.Set):
        return set(map(type, sent)) == set(map(type, arrived)) and sent != arrived
    if type(sent) is type(arrived) and isinstance(sent, (*_SEQUENCES, dict)):
        return len(sent) != len(arrived)
    return (sent is None) != (arrived is None)
