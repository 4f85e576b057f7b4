"""Detects *lookalikes*: strict steps that have the same name and fingerprint, but are different calls. It does no I/O.

A fingerprint leaves out a method's receiver, a closure's variables and opaque objects. If two calls differ only in those, a
replay in another order would give one the result of the other, and run that one again.
"""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from types import BuiltinMethodType, CodeType, FunctionType, MethodType
from typing import Any, NamedTuple

from .exact import exact_text_of
from .fingerprint import has_other_target, is_context, simplified

# The values that are compared by equality. All others must be the same object, or have the same data.
_COMPARABLE = (str, int, float, bytes, CodeType, BuiltinMethodType)


class Input(NamedTuple):
    value: Any
    text: str | None
    """The data that an instance had at the time of the call, unless it is opaque."""


class Identity(NamedTuple):
    """The exact fingerprint of a call, and what that leaves out."""

    fingerprint: str
    hidden: list[Input]


class Likeness(NamedTuple):
    """How a strict call compares with the earlier ones of its name."""

    previous: str
    """The numbered name of the latest of them, or an empty string."""
    has_other_inputs: bool
    """Whether that call has the same function but other hidden inputs, so that equal arguments would make a lookalike."""
    is_lookalike: bool


class _Seen(NamedTuple):
    numbered: str
    identity: Identity

    def differs_from(self, other: "_Seen") -> bool:
        return self.numbered != other.numbered and not are_same(self.identity.hidden, other.identity.hidden)


class Lookalikes:
    def __init__(self) -> None:
        self._first: dict[tuple[str, str], _Seen] = {}
        self._latest: dict[str, _Seen] = {}
        self._ambiguous: set[tuple[str, str]] = set()

    def add(self, name: str, numbered: str, identity: Identity) -> Likeness:
        """Notes a strict call."""
        key = (name, identity.fingerprint)
        call = _Seen(numbered, identity)
        if self._first.setdefault(key, call).differs_from(call):
            self._ambiguous.add(key)
        latest = self._latest.get(name)
        self._latest[name] = call
        if latest is None:
            return Likeness("", has_other_inputs=False, is_lookalike=False)
        has_same_function = not has_other_target(latest.identity.fingerprint, identity.fingerprint)
        return Likeness(latest.numbered, has_same_function and latest.differs_from(call), key in self._ambiguous)


def are_same(one: list[Input], other: list[Input]) -> bool:
    return len(one) == len(other) and all(map(_is_same, one, other))


def inputs_of(values: Iterable[Any]) -> list[Input]:
    """Returns the scalars and the objects of unknown classes in these values, including those that functions have bound."""
    inputs = []
    # The values are kept, so that no other object gets the same id.
    opened: dict[int, Any] = {}
    pending = list(values)
    while pending:
        value = pending.pop()
        if id(value) in opened or is_context(value):
            continue
        members = None
        # Errors are ignored, because another thread may be changing the value.
        with suppress(Exception):
            members = _members_of(value)
        if members is None:
            inputs.append(Input(value, None if issubclass(type(value), _COMPARABLE) else exact_text_of(value)))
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
        return [value.__code__, value.__defaults__, value.__kwdefaults__, *captured_by(value)]
    known = simplified(value)
    return None if known is None else [known]


def captured_by(function: FunctionType) -> Iterable[Any]:
    for cell in function.__closure__ or ():
        # A variable that is not assigned yet has no contents.
        with suppress(ValueError):
            yield cell.cell_contents


def _is_same(one: Input, other: Input) -> bool:
    if one.value is other.value:
        return True
    kind = type(one.value)
    if kind is not type(other.value):
        return False
    if issubclass(kind, _COMPARABLE):
        return bool(one.value == other.value)
    return one.text is not None and one.text == other.text
