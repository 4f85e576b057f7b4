"""Detects strict steps that have the same name and fingerprint, but are different calls. It does no I/O.

A fingerprint leaves out a method's receiver, a closure's variables and objects of unknown classes. If two calls differ only in
those, a replay in another order would give one the result of the other, and run that one again.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from types import BuiltinMethodType, CodeType, FunctionType, MethodType
from typing import Any, NamedTuple

from .fingerprint import is_context, simplified

REFUSAL = (
    "it is strict, and differs from an earlier call of this name only in an object or a captured variable, which a replay "
    "cannot compare; pass an id as an argument, or put one in the name"
)
# The values that are compared by equality. All others must be the same object.
_COMPARABLE = (str, int, float, bytes, CodeType, BuiltinMethodType)


class _First(NamedTuple):
    numbered: str
    inputs: list[Any]


class Lookalikes:
    def __init__(self) -> None:
        self._first: dict[tuple[str, str], _First] = {}
        self._ambiguous: set[tuple[str, str]] = set()

    def add(self, name: str, numbered: str, fingerprint: str, inputs: list[Any]) -> bool:
        """Notes a strict call, and returns whether a replay could confuse it with an earlier one."""
        key = (name, fingerprint)
        first = self._first.setdefault(key, _First(numbered, inputs))
        if first.numbered != numbered and not (len(first.inputs) == len(inputs) and all(map(_is_same, first.inputs, inputs))):
            self._ambiguous.add(key)
        return key in self._ambiguous


def inputs_of(function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> list[Any]:
    """Returns the scalars and the objects of unknown classes that a call is given, or that its function has bound."""
    inputs = []
    # The values are kept, so that no other object gets the same id.
    opened: dict[int, Any] = {}
    pending: list[Any] = [function, arguments, named]
    while pending:
        value = pending.pop()
        if id(value) in opened or is_context(value):
            continue
        members = None
        # Errors are ignored, because another thread may be changing the value.
        with suppress(Exception):
            members = _members_of(value)
        if members is None:
            inputs.append(value)
        else:
            opened[id(value)] = value
            pending += members
    return inputs


def _members_of(value: Any) -> list[Any] | None:
    # `isinstance` would make a lazy proxy load its object.
    kind = type(value)
    if issubclass(kind, _COMPARABLE):
        return None
    if issubclass(kind, dict):
        return [*value.keys(), *value.values()]
    if issubclass(kind, (list, tuple, deque, set, frozenset)):
        return list(value)
    if issubclass(kind, partial):
        return [value.func, value.args, value.keywords]
    if kind is MethodType:
        return [value.__func__, value.__self__]
    if kind is FunctionType:
        return [value.__code__, value.__defaults__, value.__kwdefaults__, *_captured_by(value)]
    known = simplified(value)
    return None if known is None else [known]


def _captured_by(function: FunctionType) -> Iterable[Any]:
    for cell in function.__closure__ or ():
        # A variable that is not assigned yet has no contents.
        with suppress(ValueError):
            yield cell.cell_contents


def _is_same(one: Any, other: Any) -> bool:
    return one is other or (type(one) is type(other) and issubclass(type(one), _COMPARABLE) and one == other)
