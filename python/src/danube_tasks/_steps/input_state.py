"""Hashes the parts of a strict call's inputs one by one, to find what a try has changed. It does no I/O."""

import asyncio
import hashlib
import itertools
import queue
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum
from logging import Logger
from types import AsyncGeneratorType, BuiltinMethodType, FunctionType, ModuleType
from typing import Any, NamedTuple

from .exact import HiddenTexts, is_long, stored_attributes_of
from .fingerprint import is_context, is_row, simplified

ITERATOR = "iterator"
"""The digest of an iterator. Its position cannot be read, so every call is assumed to take from it."""

_DIGITS = 12
_DEPTH_MAX = 3
_PARTS_MAX = 256
# A longer list counts only as a whole.
_OPENED_LEN_MAX = 8
_COLLECTIONS = (dict, list, tuple, deque, set, frozenset)
_QUEUES = (queue.Queue, asyncio.Queue)
# These supply ids or delays, and no items.
_ENDLESS = (itertools.count, itertools.cycle, itertools.repeat)


class Part(NamedTuple):
    """An input, or a value within it."""

    input_name: str
    input_value: Any
    value: Any
    digest: str
    size: int
    """The number of items in a collection that is data."""


State = dict[str, Part]
"""The parts by their paths."""


def state_of(inputs: Mapping[str, Any], texts: HiddenTexts) -> State:
    state: State = {}
    pending = deque((name, name, value, 0) for name, value in inputs.items())
    for _ in range(_PARTS_MAX):
        if not pending:
            break
        name, path, value, depth = pending.popleft()
        # Errors are ignored, because another thread may be changing the value.
        with suppress(Exception):
            value = value.__self__ if type(value) is BuiltinMethodType else value
            if _is_left_out(value):
                continue
            text = texts.of(value)
            if found := _digest_and_size(value, text):
                state[path] = Part(name, inputs[name], value, *found)
            # Deeper within a client lie its pools and caches, which other tasks change.
            if depth < _DEPTH_MAX and (text or depth == 0 or issubclass(type(value), (*_COLLECTIONS, *_QUEUES))):
                members = itertools.islice(_members_of(value), _PARTS_MAX)
                pending += [(name, f"{path}.{key}", member, depth + 1) for key, member in members]
    return state


def is_mostly_data(value: Any, texts: HiddenTexts) -> bool:
    """Returns whether a value is data, or else a collection, a dataclass or a model with opaque members."""
    with suppress(Exception):
        return issubclass(type(value), _COLLECTIONS) or bool(texts.of(value)) or simplified(value) is not None
    return False


def short_digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:_DIGITS]


def _is_left_out(value: Any) -> bool:
    kind = type(value)
    is_mock = any(base.__module__ == "unittest.mock" for base in kind.__mro__)
    return is_mock or is_context(value) or issubclass(kind, (type, ModuleType, FunctionType, Enum, Logger))


def _digest_and_size(value: Any, text: str | None) -> tuple[str, int] | None:
    kind = type(value)
    is_collection = issubclass(kind, _COLLECTIONS)
    if text:
        return short_digest(text), len(value) if is_collection else 0
    if is_collection:
        return short_digest(f"{len(value)} objects"), 0
    # A file or a database cursor is an iterator too, but is mostly used for its methods.
    is_iterator = issubclass(kind, Iterator) and kind.__module__ in (
        "builtins",
        "itertools",
        "collections",
        "_collections",
        "_csv",
    )
    return (ITERATOR, 1) if (is_iterator and kind not in _ENDLESS) or kind is AsyncGeneratorType else None


def _members_of(value: Any) -> Iterator[tuple[object, Any]]:
    kind = type(value)
    # A row loads and forgets its attributes by itself.
    if is_long(value) or is_row(value):
        return
    if issubclass(kind, dict):
        yield from ((key, item) for key, item in value.items() if type(key) in (str, int))
    elif not issubclass(kind, _COLLECTIONS):
        yield from stored_attributes_of(value).items()
    elif issubclass(kind, (list, tuple)) and len(value) <= _OPENED_LEN_MAX:
        yield from enumerate(value)
