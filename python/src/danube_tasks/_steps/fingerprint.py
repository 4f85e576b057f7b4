"""Hashes the arguments of a durable call into a fingerprint, which is the same in every process.

It calls no serializer and no property, which could consume an iterator or load a row. A stored fingerprint is
`HASH@TARGET:PARTS`: the hash of all arguments, that of the function or queue that gets them, and one for each of the first few
arguments.
"""

import dataclasses
import hashlib
import json
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from itertools import islice
from pathlib import PurePath
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, NamedTuple
from uuid import UUID

from google.protobuf.message import Message as ProtobufMessage

from .._task import TaskError, TaskInfo
from .._values.conversion import simplify

_DIGITS = 16
_TARGET_DIGITS = 8
_PART_DIGITS = 6
# The broker's limit on the length of a fingerprint.
_STORED_LEN_MAX = 64
# An argument with more values or nesting levels is hashed only by its outline: the first and last items of its top levels.
_VALUES_MAX = 2_000
_DEPTH_MAX = 50
_OUTLINE_DEPTH = 2
_OUTLINE_WIDTH = 40
# The class attribute that marks a handler's context. Its attempt and its other fields differ between deliveries.
_CONTEXT_MARK = "_is_task_context"
_JSON_SCALARS = (str, int, float, type(None))
# Values of exactly these types are most of an argument, and are copied without a call.
_PLAIN = (*_JSON_SCALARS, bool)
_OTHER_SCALARS = (date, time, timedelta, UUID, Decimal, PurePath, Enum)
# The fields by which stored step logs identify these arguments. Hashing a further one would change a recorded call's fingerprint.
_HASHED_FIELDS: dict[type, tuple[str, ...]] = {
    TaskInfo: ("id", "subscription", "state", "detail", "worker", "attempts", "status", "root", "parent"),
    TaskError: ("type", "message", "traceback"),
}


def fingerprint_of(arguments: Sequence[Any], named: Mapping[str, Any] | None = None, target: str = "") -> str:
    """Returns a call's fingerprint, without the arguments that cannot be encoded, such as a connection or the context.

    If no argument remains, it has only the hash of `target`, the function or queue. Objects of unknown classes count only if no
    other argument does, because the state of a client object differs between processes.
    """
    if not (arguments or named):
        return _without_arguments(target)
    for encoded in (text_of, _encoded_attributes):
        texts = [text for argument in arguments if (text := encoded(argument))]
        by_name = {name: text for name in sorted(named) if (text := encoded(named[name]))} if named else {}
        if texts or by_name:
            return fingerprint_of_texts(texts, by_name, target)
    return _without_arguments(target)


def fingerprint_of_texts(texts: list[str], by_name: dict[str, str], target: str) -> str:
    if not (texts or by_name):
        return _without_arguments(target)
    whole = _hashed([*texts, *(f"{name}={text}" for name, text in by_name.items())])
    return _stored(whole, target, [*texts, *by_name.values()])


def fingerprint_of_items(items: Iterable[Any], topic: str) -> str:
    """Returns a fan-out's fingerprint. For several items, a dot and an order-independent hash follow the main hash."""
    texts = [text for item in items if (text := text_of(item))]
    if len(texts) > 1:
        return _stored(f"{_hashed(texts)}.{_hashed(sorted(texts))}", topic, texts)
    return _stored(_hashed(texts), topic, texts) if texts else _without_arguments(topic)


def hash_in(fingerprint: str) -> str:
    return fingerprint.partition("@")[0]


def is_context(argument: Any) -> bool:
    # `hasattr` would call the `__getattr__` of a metaclass.
    return any(_CONTEXT_MARK in vars(base) for base in type(argument).__mro__)


def has_other_target(one: str, other: str) -> bool:
    """Returns whether two fingerprints both name a function or a queue, and not the same."""
    first = _target_in(one)
    second = _target_in(other)
    return bool(first and second) and first != second


def has_target(fingerprint: str, target: str) -> bool:
    return _without_arguments(target) in fingerprint


def _target_in(fingerprint: str) -> str:
    return fingerprint.partition("@")[2].partition(":")[0]


class Signature(NamedTuple):
    """The hashes in a fingerprint of a call's function or queue, and of each argument. A field is empty if it is unknown."""

    target: str
    arguments: frozenset[str]

    def differs_from(self, other: "Signature") -> bool:
        if self.target and other.target and self.target != other.target:
            return True
        return bool(self.arguments and other.arguments) and self.arguments.isdisjoint(other.arguments)


def is_of_agent(fingerprint: str) -> bool:
    """Returns whether a fingerprint has the form `run:RUN:PROMPT`, which all steps of an agent's run have."""
    return fingerprint.startswith("run:")


def signature_of(fingerprint: str) -> Signature:
    if is_of_agent(fingerprint):
        return Signature("agent", frozenset(fingerprint.split(":")[2:3]))
    may_have_more = len(fingerprint) + _PART_DIGITS > _STORED_LEN_MAX
    return Signature(_target_in(fingerprint), frozenset(() if may_have_more else _parts_in(fingerprint)))


def is_reordered(one: str, other: str) -> bool:
    """Returns whether two fan-outs' fingerprints suggest a reordering: the items are the same, or a leading item has moved."""
    unordered = hash_in(one).partition(".")[2]
    if unordered and unordered == hash_in(other).partition(".")[2]:
        return True
    known = _parts_in(one)
    return any(new != old and new in known for old, new in zip(known, _parts_in(other), strict=False))


def is_alike(one: str, other: str) -> bool:
    """Returns whether one call has all arguments of the other, as after a deploy that adds or removes a parameter."""
    first = set(_parts_in(one))
    second = set(_parts_in(other))
    return bool(first and second) and (first <= second or second <= first)


@lru_cache(maxsize=1024)
def _parts_in(fingerprint: str) -> tuple[str, ...]:
    digits = fingerprint.partition("@")[2].partition(":")[2]
    return tuple(digits[at : at + _PART_DIGITS] for at in range(0, len(digits), _PART_DIGITS))


@lru_cache(maxsize=1024)
def _without_arguments(target: str) -> str:
    return target and f"@{hashlib.sha256(target.encode()).hexdigest()[:_TARGET_DIGITS]}:"


def _stored(whole: str, target: str, texts: list[str]) -> str:
    head = whole + (_without_arguments(target) or "@:")
    room = (_STORED_LEN_MAX - len(head)) // _PART_DIGITS
    return head + "".join(_hashed([text])[:_PART_DIGITS] for text in texts[:room])


def _hashed(texts: list[str]) -> str:
    return hashlib.sha256(f"[{','.join(texts)}]".encode(errors="surrogatepass")).hexdigest()[:_DIGITS]


def text_of(argument: Any) -> str | None:
    if type(argument) is str:
        return _write(argument)
    # Errors are ignored, because another thread may be changing the argument.
    with suppress(Exception):
        try:
            copied = _Copier(is_outline=False).copy(argument, 0)
        except _TooLarge:
            copied = _Copier(is_outline=True).copy(argument, 0)
        if copied is not None or argument is None:
            return _write(copied)
    return None


def _encoded_attributes(argument: Any) -> str | None:
    if is_context(argument):
        return None
    with suppress(Exception):
        if public := {name: value for name, value in attributes_of(argument).items() if not name.startswith("_")}:
            return text_of(public)
    return None


class _TooLarge(Exception):
    """An argument has too many values, or contains itself."""


class _Copier:
    """Copies one argument into JSON values, with a limited amount of work."""

    def __init__(self, is_outline: bool) -> None:
        self._is_outline = is_outline
        self._values = 0

    def copy(self, value: Any, depth: int) -> Any:
        # `isinstance` would make a lazy proxy load its object.
        kind = type(value)
        if issubclass(kind, _JSON_SCALARS):
            return value
        if not issubclass(kind, (dict, list, tuple, deque, set, frozenset)):
            return self.copy(simplified(value), depth)
        if self._is_outline and (depth == _OUTLINE_DEPTH or len(value) > _OUTLINE_WIDTH):
            if depth == _OUTLINE_DEPTH or issubclass(kind, (set, frozenset)):
                return len(value)
            value = _shortened(value)
        self._values += len(value)
        if self._values > _VALUES_MAX or depth > _DEPTH_MAX:
            raise _TooLarge
        depth += 1
        if issubclass(kind, dict):
            return {
                key if type(key) is str else self._key(key, depth): item if type(item) in _PLAIN else self.copy(item, depth)
                for key, item in value.items()
            }
        items = [item if type(item) in _PLAIN else self.copy(item, depth) for item in value]
        return sorted(map(_write, items)) if issubclass(kind, (set, frozenset)) else items

    def _key(self, key: Any, depth: int) -> str:
        return _write(self.copy(key, depth))


def _shortened(value: Any) -> Any:
    half = _OUTLINE_WIDTH // 2
    items = value.items() if isinstance(value, dict) else value
    ends = [*islice(items, half), *islice(reversed(items), half)]
    return dict(ends) if isinstance(value, dict) else [len(value), *ends]


def simplified(value: Any) -> Any:
    """Returns the data that identifies an object, or None if its class is unknown."""
    kind = type(value)
    if issubclass(kind, _OTHER_SCALARS):
        return simplify(value)
    if issubclass(kind, bytes | bytearray):
        return hashlib.sha256(value).hexdigest()
    if issubclass(kind, ProtobufMessage):
        return value.SerializeToString(deterministic=True)
    if hasattr(kind, "unicode_string") and kind.__module__.startswith("pydantic"):
        return value.unicode_string()
    attributes = attributes_of(value)
    # A row of SQLAlchemy or Django counts by its primary key, since a step may change the rest.
    if (state := attributes.get("_sa_instance_state")) and state.identity:
        return state.identity
    if "_state" in attributes and hasattr(kind, "pk"):
        return value.pk
    if dataclasses.is_dataclass(kind):
        names = _HASHED_FIELDS.get(kind) or [field.name for field in dataclasses.fields(kind)]
        return {name: attributes.get(name) for name in names}
    if hasattr(kind, "__pydantic_fields_set__"):
        return {**{name: attributes.get(name) for name in kind.model_fields}, **(value.model_extra or {})}
    return None


def is_row(value: Any) -> bool:
    """Returns whether a value is a row of SQLAlchemy or Django."""
    attributes = attributes_of(value)
    return "_sa_instance_state" in attributes or ("_state" in attributes and hasattr(type(value), "pk"))


def attributes_of(value: Any) -> dict[str, Any]:
    """Returns what an object stores in its dictionary and its slots."""
    found: dict[str, Any] = {}
    for base in type(value).__mro__:
        members = vars(base)
        if type(members.get("__dict__")) in (GetSetDescriptorType, MemberDescriptorType):
            # A proxy may ask an object that has no dictionary.
            with suppress(AttributeError):
                found.update(members["__dict__"].__get__(value))
        for name in members.get("__slots__", ()):
            if type(members.get(name)) is MemberDescriptorType:
                with suppress(AttributeError):
                    found[name] = members[name].__get__(value)
    return found


_write = json.JSONEncoder(ensure_ascii=False, sort_keys=True, separators=(",", ":")).encode
