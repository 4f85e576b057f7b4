"""Computes the *exact* fingerprint of a strict step, which covers all data in its arguments. It does no I/O.

An instance of an unknown class is data if all its attributes are. Otherwise it is *opaque*, like a client with a socket, a lock
or a function, and is left out whole. JSON values have the same text as in the TypeScript package.
"""

import json
import math
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from types import BuiltinFunctionType, MappingProxyType, SimpleNamespace
from typing import Any, NamedTuple

from .fingerprint import attributes_of, fingerprint_of_texts, is_context, simplified, text_of

_DEPTH_MAX = 100
# JavaScript writes a smaller number with an exponent.
_DECIMAL_MIN = 1e-6


class Exact(NamedTuple):
    fingerprint: str
    opaque: list[Any]
    """The objects that the fingerprint leaves out."""


def exact_fingerprint_of(arguments: Sequence[Any], named: Mapping[str, Any], target: str) -> Exact:
    writer = _Writer()
    texts = [text for argument in arguments if (text := writer.argument(argument))]
    by_name = {name: text for name in sorted(named) if (text := writer.argument(named[name]))}
    return Exact(fingerprint_of_texts(texts, by_name, target), writer.opaque)


def exact_text_of(value: Any) -> str | None:
    """Returns the text of a value that is data throughout, and else None."""
    writer = _Writer()
    text = writer.argument(value)
    return None if writer.opaque else text


class _NotData(Exception):
    """A value is nested too deeply, contains itself, or is an opaque attribute of an instance."""


class _Writer:
    def __init__(self) -> None:
        self.opaque: list[Any] = []

    def argument(self, value: Any) -> str | None:
        try:
            text = self._text(value, 0, is_attribute=False)
        except Exception:
            # The argument contains itself, or another thread is changing it. Its outline is the best that remains.
            self.opaque.append(value)
            return text_of(value)
        return text if text != "null" or value is None else None

    def _text(self, value: Any, depth: int, is_attribute: bool) -> str:
        """`is_attribute` says whether the value lies within an instance of an unknown class."""
        # `isinstance` would make a lazy proxy load its object.
        kind = type(value)
        if issubclass(kind, float):
            return _number(value)
        if issubclass(kind, (str, int, type(None))):
            return _write(value)
        if depth > _DEPTH_MAX:
            raise _NotData

        def nested(item: Any) -> str:
            return self._text(item, depth + 1, is_attribute)

        if issubclass(kind, (dict, MappingProxyType)):
            return _object((key if issubclass(type(key), str) else nested(key), nested(item)) for key, item in value.items())
        if issubclass(kind, (list, tuple, deque)):
            return f"[{','.join(map(nested, value))}]"
        if issubclass(kind, (set, frozenset)):
            return f"[{','.join(sorted(map(nested, value), key=_as_utf16))}]"
        if is_context(value):
            return "null"
        if (known := simplified(value)) is not None:
            return nested(known)
        try:
            return self._text(_state_of(value), depth, is_attribute=True)
        except _NotData:
            if is_attribute:
                raise
            self.opaque.append(value)
            return "null"


def _state_of(instance: Any) -> dict[str, Any]:
    """Returns the attributes of an instance, or raises `_NotData` if they cannot be all there is to it."""
    kind = type(instance)
    # A class that is written in C, such as that of a socket or a file, keeps state outside the attributes.
    bases = (base for base in kind.__mro__ if base not in (object, SimpleNamespace))
    is_native = any(type(vars(base).get("__new__")) is BuiltinFunctionType for base in bases)
    if is_native or callable(instance) or hasattr(kind, "get_secret_value") or not (attributes := attributes_of(instance)):
        raise _NotData
    return attributes


def _number(value: float) -> str:
    if not math.isfinite(value):
        return _write(value)
    if value.is_integer():
        return str(int(value))
    return format(Decimal(_write(value)), "f" if abs(value) >= _DECIMAL_MIN else "e")


def _object(members: Iterable[tuple[str, str]]) -> str:
    ordered = sorted(members, key=lambda member: _as_utf16(member[0]))
    return "{" + ",".join(f"{_write(key)}:{text}" for key, text in ordered) + "}"


def _as_utf16(text: str) -> bytes:
    """Returns the key by which JavaScript sorts text."""
    return text.encode("utf-16-be", "surrogatepass")


_write = json.JSONEncoder(ensure_ascii=False).encode
