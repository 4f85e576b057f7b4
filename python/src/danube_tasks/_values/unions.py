"""Decides which member of a union reads a JSON object."""

import dataclasses
from collections.abc import Set
from contextlib import suppress
from contextvars import ContextVar
from enum import IntEnum
from functools import lru_cache
from itertools import islice
from typing import Any, get_args, get_origin

from .._transport.io import log
from .hints import choices_of, field_types, is_record, is_typed_dict, unwrap

# The limit on the nested types that are searched for unions. A generic class can refer to an endless series of types.
_SEARCHED_TYPES_MAX = 256

# Whether a value of a step log is being decoded. A replay must get the same union member as the first run, which may have been in
# version 0.2. That version's rules therefore apply: a class that needs fewer defaults comes first, and an integer is an exact
# `float` or `timedelta`.
reads_step_log: ContextVar[bool] = ContextVar("reads_step_log", default=False)


class _Fit(IntEnum):
    SAME_FIELDS = 0
    LACKS_OPTIONAL_KEYS = 1
    NEEDS_DEFAULTS = 2


def class_of(kind: Any) -> Any:
    kind = unwrap(kind)
    return get_origin(kind) or kind


def is_record_class(kind: Any) -> bool:
    """Returns whether a type is a dataclass or a Pydantic model."""
    return issubclass(type(kind), type) and (dataclasses.is_dataclass(kind) or hasattr(kind, "model_fields"))


def field_names(kind: Any) -> Set[str] | None:
    """Returns a type's field names, or None for a type that accepts any keys, or no JSON object at all."""
    origin = class_of(kind)
    if dataclasses.is_dataclass(origin):
        return {field.name for field in dataclasses.fields(origin)}
    if is_typed_dict(origin):
        return {*origin.__required_keys__, *origin.__optional_keys__}
    fields = getattr(origin, "model_fields", None)
    if not isinstance(fields, dict) or (not fields and getattr(origin, "model_config", {}).get("extra") == "allow"):
        return None
    return set(fields)


def by_fit(value: dict[str, Any], members: list[Any], sent_class: str | None) -> list[Any]:
    """Sorts a union's members: first those that would have written `value`, last those that would drop most of its fields."""
    ranks = [_rank(value, member) for member in members]
    # A mapping type fits every JSON object, but must not outrank a class that also keeps all of the object's fields.
    mapping_rank = min((rank for rank in ranks if rank and rank[0] == 0), default=(0, _Fit.SAME_FIELDS))
    ordered = [members[index] for index in sorted(range(len(members)), key=lambda index: ranks[index] or mapping_rank)]
    first = class_of(ordered[0])
    if sent_class and (is_record_class(first) or (not value and is_typed_dict(first))):
        ordered.sort(key=lambda member: getattr(class_of(member), "__name__", None) != sent_class)
    return ordered


def _rank(value: dict[str, Any], member: Any) -> tuple[int, int] | None:
    """Returns how many fields of `value` a union member would drop and how well it fits, or None if it has no fixed fields."""
    names = field_names(member)
    if names is None:
        return None
    dropped = len(value.keys() - names)
    if reads_step_log.get():
        return dropped, len(names - value.keys())
    if dropped:
        return dropped, _Fit.NEEDS_DEFAULTS
    # A `TypedDict` writes the empty object just as a class without fields does.
    if len(names) == len(value) or (not value and is_typed_dict(class_of(member))):
        return 0, _Fit.SAME_FIELDS
    origin = class_of(member)
    unwritten = {name for name, field in getattr(origin, "model_fields", {}).items() if field.exclude}
    if names - unwritten <= value.keys():
        return 0, _Fit.SAME_FIELDS
    return 0, _Fit.LACKS_OPTIONAL_KEYS if is_typed_dict(origin) else _Fit.NEEDS_DEFAULTS


@lru_cache(maxsize=1_024)
def warn_if_ambiguous(chosen: type, other: type) -> None:
    """Warns once that a value which was read as the record class `chosen` could as well be an `other`."""
    with suppress(NameError):
        if field_names(chosen) == field_names(other) and _declared_types(chosen) == _declared_types(other):
            text = "a value is read as a %s, but could be a %s, which has the same fields; tell them apart by a Literal field"
            log.warning(text, chosen.__name__, other.__name__)


def _declared_types(kind: Any) -> dict[str, Any]:
    if dataclasses.is_dataclass(kind):
        return field_types(kind)
    return {name: field.annotation for name, field in kind.model_fields.items()}


@lru_cache(maxsize=1_024)
def rival_classes(kind: Any) -> frozenset[type]:
    """Returns the dataclasses and models that share a union with another such class, anywhere within a type."""
    rivals: set[type] = set()
    found = [kind]
    for part in map(unwrap, islice(found, _SEARCHED_TYPES_MAX)):
        records = list(filter(is_record_class, map(class_of, choices_of(part))))
        if len(records) > 1:
            rivals.update(records)
        inner = list(get_args(part))
        if is_record(class_of(part)):
            # A name may be unresolvable here, because Pydantic resolves the annotations of its own dataclasses differently.
            with suppress(NameError):
                inner += field_types(part).values()
        found += [each for each in inner if each not in found]
    return frozenset(rivals)
