"""Finds and hashes the inputs of a call that no fingerprint covers: a receiver, captured variables and opaque objects."""

import dis
import hashlib
import inspect
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date
from decimal import Decimal
from enum import Enum, auto
from functools import lru_cache, partial
from types import BuiltinMethodType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple
from uuid import UUID

from .exact import HiddenTexts, is_long, stored_attributes_of
from .fingerprint import attributes_of, fingerprint_of, is_context, simplified
from .outer_scope import OuterScope

_DIGITS = 16
# Further variables of a call count as one.
_VARIABLES_MAX = 32
_IMMUTABLE = (str, int, float, bytes, tuple, Decimal, UUID, date, Enum)
# A private value of these types may be an id. A float or a date more often depends on the process.
_IDS = (int, bytes, UUID)
_CONSTRUCTORS = ("__init__", "__post_init__", "__setattr__", "__setstate__")
# The values that are compared by equality. All others must be the same object, or have the same data.
_COMPARABLE = (str, int, float, bytes, CodeType, BuiltinMethodType)
_NO_SCOPE = OuterScope()


class Input(NamedTuple):
    value: Any
    text: str | None
    """The data that an instance had at the time of the call, unless it is opaque."""


class Fixed(Enum):
    """When every replay must have the same value of a hidden input, as for an argument."""

    ALWAYS = auto()
    IF_UNCHANGED = auto()
    """Once a try has left it unchanged. A list may also be one that the step adds to."""
    IF_LOCAL = auto()
    """Unless it outlasts the delivery, as a client may."""
    IF_UNCHANGED_AND_LOCAL = auto()
    NEVER = auto()


class Variable(NamedTuple):
    """One hidden input of a strict call, as it was at the time of the call."""

    digest: str
    """The same in every process. It covers only the public data and the private ids of an opaque object."""
    inputs: list[Input]
    is_data: bool
    fixed: Fixed

    def is_same(self, other: "Variable") -> bool:
        return (self.is_data and other.is_data and self.digest == other.digest) or are_same(self.inputs, other.inputs)


class Identity(NamedTuple):
    """The exact fingerprint of a call, and what that leaves out, by name."""

    fingerprint: str
    hidden: dict[str, Variable]
    opaque: list[Any]
    """The objects that the call may change without changing a digest."""
    values: dict[str, Any]
    """All inputs by name: the hidden ones, the arguments, and the task's data if the call has the context."""
    functions: dict[str, Any]
    """The step's function and those that it has captured. The name of each of their variables begins with theirs."""


class Found(NamedTuple):
    variables: dict[str, Variable]
    values: dict[str, Any]
    """Their values, and any context among them."""
    functions: dict[str, Any]


class _Role(Enum):
    SUBJECT = auto()
    """It is the receiver or an opaque argument of a call without other arguments."""
    OWN = auto()
    """It is another input of the step's own function."""
    OF_DECORATOR = auto()
    """It is state, such as a counter, from which no item comes."""
    OTHER = auto()


def is_immutable(value: Any) -> bool:
    return value is None or issubclass(type(value), _IMMUTABLE)


def variables_of(function: Any, others: dict[str, Any], has_arguments: bool, outer: OuterScope, texts: HiddenTexts) -> Found:
    """Returns the code and the variables of a function and of those that it has captured, and the values in `others`.

    Those are its receivers and opaque arguments. Without arguments, only a receiver can say what the call is about.
    """
    variables: dict[str, Variable] = {}
    values: dict[str, Any] = {}
    functions: dict[str, Any] = {}
    pending = deque((name, value, _Role.OWN if has_arguments else _Role.SUBJECT) for name, value in others.items())
    pending.append(("fn", function, _Role.OTHER))
    # The step's own function, and then each one that a decorator has wrapped.
    own = function
    while pending and len(variables) + len(functions) < _VARIABLES_MAX:
        name, value, role = pending.popleft()
        if any(value is opened for opened in functions.values()):
            continue
        if parts := _parts_of(value, outer):
            functions[name] = value
            is_own = value is own
            pending += [
                (f"{name}.{key}", each, _role_of(value, key, each) if is_own else _Role.OTHER) for key, each in parts.items()
            ]
            if is_own:
                own = getattr(value, "__wrapped__", None)
        else:
            if role is not _Role.OF_DECORATOR:
                values[name] = value
            if not is_context(value):
                variables[name] = _variable(value, role, texts)
    if pending:
        values["..."] = [value for _, value, _ in pending]
        variables["..."] = _variable(values["..."], _Role.OTHER, texts)
    return Found(variables, values, functions)


def _parts_of(value: Any, outer: OuterScope) -> dict[str, Any]:
    kind = type(value)
    if issubclass(kind, partial):
        return {"func": value.func, "args": value.args, **value.keywords}
    if kind is MethodType:
        return {"__func__": value.__func__, "__self__": value.__self__}
    if kind is not FunctionType:
        return {}
    parts = {"__code__": value.__code__, **(value.__kwdefaults__ or {}), **dict(_captured_by(value, outer))}
    parts.update((str(number), default) for number, default in enumerate(value.__defaults__ or ()))
    return parts


def _role_of(function: Any, name: str, value: Any) -> _Role:
    """Returns the role of a variable of a step's own function. That may keep state, such as a counter, and so may a decorator."""
    if type(function) is FunctionType:
        is_assigned = name in _assigned_by(function.__code__, "STORE_DEREF")
        if hasattr(function, "__wrapped__"):
            return _Role.OWN if issubclass(type(value), _IMMUTABLE) and not is_assigned else _Role.OF_DECORATOR
        if is_assigned:
            return _Role.OTHER
    return _Role.OWN


def _variable(value: Any, role: _Role, texts: HiddenTexts) -> Variable:
    inputs = inputs_of([value], _NO_SCOPE, texts)
    text = texts.of(value)
    parts: list[str] = []
    fixed = Fixed.NEVER
    # An object that resists being read must not keep the step from running.
    with suppress(Exception):
        parts = [text] if text else [each.text or _outline_of(each.value) for each in inputs]
        fixed = _fixed_of(value, role, is_data=bool(text))
    digest = hashlib.sha256(ascii([type(value).__qualname__, parts]).encode()).hexdigest()
    return Variable(digest[:_DIGITS], inputs, bool(text), fixed)


def _fixed_of(value: Any, role: _Role, is_data: bool) -> Fixed:
    kind = type(value)
    if role not in (_Role.SUBJECT, _Role.OWN):
        return Fixed.NEVER
    if is_data and _is_record(value):
        return Fixed.ALWAYS
    if role is _Role.SUBJECT:
        return Fixed.IF_LOCAL if _assigned_by_methods(kind) or not is_data else Fixed.ALWAYS
    if not is_data:
        return Fixed.NEVER
    if issubclass(kind, (list, deque, set, frozenset)):
        return Fixed.IF_UNCHANGED
    is_model = simplified(value) is not None and not _assigned_by_methods(kind)
    return Fixed.IF_UNCHANGED_AND_LOCAL if is_model else Fixed.NEVER


def _is_record(value: Any) -> bool:
    """Returns whether a value is mere data, unlike a client with a counter or a list to which steps may add."""
    kind = type(value)
    if kind is dict or issubclass(kind, _IMMUTABLE):
        return True
    if not any(callable(member) for name, member in _class_members(kind) if not name.startswith("_")):
        return True
    fields = [field for name, field in stored_attributes_of(value).items() if not name.startswith("__")]
    if not fields or not all(map(is_immutable, fields)):
        return False
    return not _assigned_by_methods(kind)


def _class_members(kind: type) -> list[tuple[str, Any]]:
    bases = (base for base in kind.__mro__ if not base.__module__.startswith("pydantic"))
    return [(name, member) for base in bases for name, member in vars(base).items()]


def _assigned_by_methods(kind: type) -> set[str]:
    """Returns the attributes to which the methods of a class assign after its construction."""
    members = _class_members(kind)
    functions = (member.fget if type(member) is property else member for name, member in members if name not in _CONSTRUCTORS)
    methods = (inspect.unwrap(function) for function in functions if type(function) is FunctionType)
    return {name for method in methods if type(method) is FunctionType for name in _assigned_by(method.__code__, "STORE_ATTR")}


@lru_cache(maxsize=1024)
def _assigned_by(code: CodeType, operation: str) -> frozenset[str]:
    """Returns the names to which a function, or one within it, assigns with this instruction."""
    own = frozenset(each.argval for each in dis.get_instructions(code) if each.opname == operation)
    return own.union(*(_assigned_by(inner, operation) for inner in code.co_consts if type(inner) is CodeType))


def _outline_of(value: Any) -> str:
    kind = type(value)
    if kind is CodeType:
        return ascii([value.co_qualname, value.co_code, value.co_names, *map(_outline_of, value.co_consts)])
    if issubclass(kind, (type, BuiltinMethodType)):
        return str(value.__qualname__)
    private = [(name, field) for name, field in attributes_of(value).items() if name.startswith("_")]
    ids = [(name, field) for name, field in private if type(field) is str or _is_id(kind, name, field)]
    return ascii([kind.__qualname__, fingerprint_of([value]), sorted(ids)])


def _is_id(owner: type, name: str, field: Any) -> bool:
    # A number that a method assigns is a counter.
    return type(field) in _IDS and name not in _assigned_by_methods(owner)


def opaque_in(values: Iterable[Any], outer: OuterScope, texts: HiddenTexts) -> list[Any]:
    """Returns the objects in these values whose state cannot be read. Classes and modules count as global variables."""
    unread = (each.value for each in inputs_of(values, outer, texts) if each.text is None)
    owners = (value.__self__ if type(value) is BuiltinMethodType else value for value in unread)
    return [owner for owner in owners if owner is not None and not issubclass(type(owner), (*_COMPARABLE, type, ModuleType))]


def are_same(one: list[Input], other: list[Input]) -> bool:
    return len(one) == len(other) and all(map(_is_same, one, other))


def inputs_of(values: Iterable[Any], outer: OuterScope, texts: HiddenTexts) -> list[Input]:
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
            members = _members_of(value, outer)
        if members is None:
            inputs.append(Input(value, None if issubclass(type(value), _COMPARABLE) else texts.of(value)))
        else:
            opened[id(value)] = value
            pending += members
    return inputs


def _members_of(value: Any, outer: OuterScope) -> list[Any] | None:
    # `isinstance` would make a lazy proxy load its object.
    kind = type(value)
    if issubclass(kind, _COMPARABLE) or is_long(value):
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
        return [value.__code__, value.__defaults__, value.__kwdefaults__, *dict(_captured_by(value, outer)).values()]
    known = simplified(value)
    return None if known is None else [known]


def _captured_by(function: FunctionType, outer: OuterScope) -> Iterator[tuple[str, Any]]:
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        # A variable that is not assigned yet has no contents.
        with suppress(ValueError):
            if not outer.has(function, cell):
                yield name, cell.cell_contents


def _is_same(one: Input, other: Input) -> bool:
    if one.value is other.value:
        return True
    kind = type(one.value)
    if kind is not type(other.value):
        return False
    if issubclass(kind, _COMPARABLE):
        return bool(one.value == other.value)
    return one.text is not None and one.text == other.text
