"""Computes the *exact* fingerprint of a strict step, which covers all data in its arguments. It does no I/O.

An instance of an unknown class is data if all its attributes are. Otherwise it is *opaque*, like a client with a socket, a lock
or a function, and is left out whole. JSON values have the same text as in the TypeScript package.
"""

import hashlib
import json
import math
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from decimal import Decimal
from logging import Logger, LoggerAdapter
from operator import is_
from types import BuiltinFunctionType, MappingProxyType, SimpleNamespace
from typing import Any, NamedTuple

from .fingerprint import attributes_of, fingerprint_of_texts, is_context, simplified, text_of

_DEPTH_MAX = 100
# The references from within a value to what contains it, such as those of its lines to an order.
_CYCLES_MAX = 10_000
_SHORT_LEN_MAX = 64
# A longer hidden collection counts only by its length.
_HASHED_LEN_MAX = 10_000
_COLLECTIONS_MAX = 64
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


def is_long(value: Any) -> bool:
    return issubclass(type(value), (dict, list, tuple, deque, set, frozenset)) and len(value) > _SHORT_LEN_MAX


class _Hashed(NamedTuple):
    collection: Any
    items: list[Any]
    digest: str | None


class HiddenTexts:
    """Writes the hidden inputs of one delivery.

    A long collection is hashed again only if it has other items. A change within one of those can go unnoticed.
    """

    def __init__(self) -> None:
        # By the id of the collection, which is kept, so that no other gets that id.
        self._hashed: dict[int, _Hashed] = {}

    def of(self, value: Any) -> str | None:
        """Returns the text of a value that is data throughout, apart from loggers, and else None."""
        return _text_if_data(value, _Writer(is_for_hidden=True, digest_of_long=self._digest_of))

    def _digest_of(self, collection: Any) -> str | None:
        if len(collection) > _HASHED_LEN_MAX:
            return f"{len(collection)} items"
        items = [*collection, *(collection.values() if isinstance(collection, dict) else ())]
        known = self._hashed.get(id(collection))
        if known and len(known.items) == len(items) and all(map(is_, known.items, items)):
            return known.digest
        text = _text_if_data(collection, _Writer(is_for_hidden=True))
        digest = text and hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()
        if known or len(self._hashed) < _COLLECTIONS_MAX:
            self._hashed[id(collection)] = _Hashed(collection, items, digest)
        return digest


def _text_if_data(value: Any, writer: "_Writer") -> str | None:
    text = writer.argument(value)
    return None if writer.opaque else text


class _NotData(Exception):
    """A value is nested too deeply, has too many cycles, or is an opaque attribute of an instance."""


class _Writer:
    def __init__(self, is_for_hidden: bool = False, digest_of_long: Callable[[Any], str | None] | None = None) -> None:
        self.opaque: list[Any] = []
        self._is_for_hidden = is_for_hidden
        self._digest_of_long = digest_of_long
        # The depth of each value that is being written, by its id.
        self._ancestors: dict[int, int] = {}
        self._cycles = 0

    def argument(self, value: Any) -> str | None:
        try:
            text = self._text(value, 0, is_attribute=False)
        except Exception:
            # The argument is too tangled, or another thread is changing it. Its outline is the best that remains.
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
        if depth > _DEPTH_MAX or self._cycles > _CYCLES_MAX:
            raise _NotData
        if id(value) in self._ancestors:
            self._cycles += 1
            return f"^{self._ancestors[id(value)]}"
        if self._digest_of_long and is_long(value):
            return self._digest_of_long(value) or self._leave_out(value, is_attribute)
        self._ancestors[id(value)] = depth
        try:
            return self._composite(value, depth, is_attribute)
        finally:
            del self._ancestors[id(value)]

    def _composite(self, value: Any, depth: int, is_attribute: bool) -> str:
        def nested(item: Any) -> str:
            return self._text(item, depth + 1, is_attribute)

        kind = type(value)
        if issubclass(kind, (dict, MappingProxyType)):
            return _object((key if issubclass(type(key), str) else nested(key), nested(item)) for key, item in value.items())
        if issubclass(kind, (list, tuple, deque)):
            return f"[{','.join(map(nested, value))}]"
        if issubclass(kind, (set, frozenset)):
            return f"[{','.join(sorted(map(nested, value), key=_as_utf16))}]"
        if is_context(value) or (self._is_for_hidden and depth and issubclass(kind, (Logger, LoggerAdapter))):
            return "null"
        if (known := simplified(value)) is not None:
            return nested(known)
        try:
            return self._text(_state_of(value), depth, is_attribute=True)
        except _NotData:
            return self._leave_out(value, is_attribute)

    def _leave_out(self, value: Any, is_attribute: bool) -> str:
        if is_attribute:
            raise _NotData
        self.opaque.append(value)
        return "null"


def stored_attributes_of(instance: Any) -> dict[str, Any]:
    """Returns the attributes of an instance, without the values of cached properties, which depend on who has read them."""
    members = (each for base in type(instance).__mro__ for each in vars(base).items())
    cached = {name for name, member in members if type(member).__name__ == "cached_property"}
    return {name: value for name, value in attributes_of(instance).items() if name not in cached}


def _state_of(instance: Any) -> dict[str, Any]:
    """Returns the attributes of an instance, or raises `_NotData` if they cannot be all there is to it."""
    kind = type(instance)
    # A class that is written in C, such as that of a socket or a file, keeps state outside the attributes.
    bases = (base for base in kind.__mro__ if base not in (object, SimpleNamespace))
    is_native = any(type(vars(base).get("__new__")) is BuiltinFunctionType for base in bases)
    if is_native or callable(instance) or hasattr(kind, "get_secret_value") or not (attributes := stored_attributes_of(instance)):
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
