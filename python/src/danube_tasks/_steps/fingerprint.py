"""Hashes the arguments of a call, equally in every process. It calls no serializer, which could consume an iterator."""

import dataclasses
import hashlib
import json
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

from google.protobuf.message import Message as ProtobufMessage

from .._values.conversion import simplify

_DIGITS = 16


def fingerprint_of(arguments: Iterable[Any], named: Mapping[str, Any] | None = None) -> str:
    """Leaves out what cannot be encoded, such as a connection. Returns empty text if no argument remains."""
    texts = [text for argument in arguments if (text := _encoded(argument))]
    if named:
        texts += [f"{name}={text}" for name in sorted(named) if (text := _encoded(named[name]))]
    return _hashed(texts) if texts else ""


def fingerprint_of_items(items: Iterable[Any]) -> str:
    """For several items of a fan-out, a dot and a hash that ignores their order follow."""
    texts = [text for item in items if (text := _encoded(item))]
    if len(texts) > 1:
        return f"{_hashed(texts)}.{_hashed(sorted(texts))}"
    return _hashed(texts) if texts else ""


def has_same_items(one: str, other: str) -> bool:
    unordered = one.partition(".")[2]
    return bool(unordered) and unordered == other.partition(".")[2]


def _hashed(texts: list[str]) -> str:
    return hashlib.sha256(f"[{','.join(texts)}]".encode(errors="surrogatepass")).hexdigest()[:_DIGITS]


def _encoded(argument: Any) -> str | None:
    # It may contain itself, or another thread may be changing it.
    with suppress(Exception):
        text = _text(argument)
        if text != "null" or argument is None:
            return text
    return None


def _text(value: Any) -> str:
    try:
        return _write(value)
    except TypeError:
        return _write(_with_text_keys(value))


def _with_text_keys(value: Any) -> Any:
    """Returns a copy whose keys `json` can sort and write."""
    kind = type(value)
    if value is None or issubclass(kind, str | int | float):
        return value
    if issubclass(kind, dict):
        return {_text(key): _with_text_keys(item) for key, item in value.items()}
    if issubclass(kind, list | tuple):
        return [_with_text_keys(item) for item in value]
    return _with_text_keys(_simplified(value))


def _simplified(value: Any) -> Any:
    # `isinstance` would make a lazy proxy load its object.
    kind = type(value)
    if dataclasses.is_dataclass(kind):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(kind)}
    if hasattr(kind, "__pydantic_fields_set__"):
        return {**{name: vars(value).get(name) for name in kind.model_fields}, **(value.model_extra or {})}
    if issubclass(kind, set | frozenset):
        return sorted(map(_text, value))
    if issubclass(kind, bytes | bytearray):
        return hashlib.sha256(value).hexdigest()
    if issubclass(kind, ProtobufMessage):
        return value.SerializeToString(deterministic=True)
    if issubclass(kind, date | time | timedelta | UUID | Decimal | PurePath | Enum | deque):
        return simplify(value)
    return None


_write = json.JSONEncoder(ensure_ascii=False, sort_keys=True, separators=(",", ":"), default=_simplified).encode
