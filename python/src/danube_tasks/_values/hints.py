"""Answers what an annotation stands for, and which types its fields, keys and items have."""

import dataclasses
import sys
from collections import abc
from functools import lru_cache
from types import NoneType, SimpleNamespace, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Generic,
    LiteralString,
    NotRequired,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

# The resolved types of the forward references that `get_type_hints` leaves in a recursive alias. References with one name are
# equal even if they are from different modules, so the key is a reference's `id`, and the entry keeps it alive.
_recursive: dict[int, tuple[ForwardRef, Any]] = {}


def resolve(annotation: Any, global_names: dict[str, Any], local_names: dict[str, Any]) -> Any:
    """Evaluates the names in an annotation. Raises `NameError`."""
    hint = get_type_hints(SimpleNamespace(__annotations__={"hint": annotation}), global_names, local_names)["hint"]
    _link(hint, global_names, local_names, {})
    return hint


def _link(hint: Any, global_names: dict[str, Any], local_names: dict[str, Any], known: dict[str, Any]) -> None:
    if isinstance(hint, ForwardRef):
        name = hint.__forward_arg__
        if name not in known:
            try:
                known.update(get_type_hints(SimpleNamespace(__annotations__={name: name}), global_names, local_names))
            except NameError:
                return
            _link(known[name], global_names, local_names, known)
        _recursive[id(hint)] = (hint, known[name])
    for argument in get_args(hint):
        _link(argument, global_names, local_names, known)


def unwrap(kind: Any) -> Any:
    """Returns the type behind aliases, `NewType` and qualifiers such as `Annotated`."""
    if type(kind) is type:
        return kind
    origin = get_origin(kind) or kind
    if kind is None or kind is LiteralString:
        return NoneType if kind is None else str
    if isinstance(kind, TypeVar):
        return Any
    if origin is Annotated or origin is Final:
        return unwrap((*get_args(kind), Any)[0])
    if isinstance(kind, ForwardRef) and id(kind) in _recursive:
        return unwrap(_recursive[id(kind)][1])
    # A `NewType`, or an alias from a `type` statement.
    if underlying := getattr(kind, "__supertype__", None) or getattr(kind, "__value__", None):
        # Pydantic's `JsonValue` counts as `Any`, because it refers to itself by names that only Pydantic resolves.
        if (origin.__module__, getattr(origin, "__name__", "")) == ("pydantic.types", "JsonValue"):
            return Any
        parameters = getattr(origin, "__type_params__", ())
        return unwrap(_substitute(underlying, dict(zip(parameters, get_args(kind), strict=False))))
    return kind


def choices_of(kind: Any) -> tuple[Any, ...]:
    """Returns the members of a union, and nothing for another type."""
    return get_args(kind) if get_origin(kind) in (Union, UnionType) else ()


def is_typed_dict(kind: Any) -> bool:
    # `typing.is_typeddict` does not recognize the `TypedDict` of `typing_extensions`.
    return isinstance(kind, type) and hasattr(kind, "__required_keys__")


def is_record(kind: Any) -> bool:
    return dataclasses.is_dataclass(kind) or is_typed_dict(kind)


@lru_cache(maxsize=1_024)
def required_keys(kind: Any) -> frozenset[str]:
    """Returns the required keys of a `TypedDict`. Its `__required_keys__` overlooks `NotRequired` in string annotations."""
    hints = get_type_hints(kind, localns={kind.__name__: kind}, include_extras=True)
    optional = {name for name, hint in hints.items() if get_origin(hint) is NotRequired}
    return frozenset(kind.__required_keys__ - optional) | {name for name, hint in hints.items() if get_origin(hint) is Required}


@lru_cache(maxsize=1_024)
def _declared(kind: Any) -> dict[str, Any]:
    local_names = {kind.__name__: kind}
    hints = get_type_hints(kind, localns=local_names)
    for hint in hints.values():
        _link(hint, getattr(sys.modules.get(kind.__module__), "__dict__", {}), local_names, {})
    return hints


def field_types(kind: Any) -> dict[str, Any]:
    """Returns the field types of a dataclass, `TypedDict` or `NamedTuple`, with the arguments of its generic bases filled in."""
    hints = _declared(get_origin(kind) or kind)
    if not hasattr(get_origin(kind) or kind, "__parameters__"):
        return hints
    hints = dict(hints)
    # Bases come first, because one type variable may stand for different types in a class and in its base.
    for base, arguments in reversed(_lineage(kind)):
        bound = dict(zip(getattr(base, "__parameters__", ()), arguments, strict=False))
        for name in hints.keys() & getattr(base, "__annotations__", {}).keys():
            # A `TypedDict` also lists the fields that it inherits.
            hints[name] = _substitute(hints[name] if is_typed_dict(base) else _declared(base)[name], bound)
    return hints


def _lineage(kind: Any) -> list[tuple[Any, tuple[Any, ...]]]:
    """Returns a class and its bases, each with its type arguments."""
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    bases = vars(origin).get("__orig_bases__", origin.__bases__)
    # A class that derives only from `list[T]` has no parameters of its own.
    inherited = dict.fromkeys(parameter for base in bases if get_origin(base) for parameter in base.__parameters__)
    bound = dict(zip(getattr(origin, "__parameters__", inherited), arguments, strict=False))
    found = [(origin, arguments)]
    for base in bases:
        if isinstance(get_origin(base) or base, type):
            found += _lineage(base if get_origin(base) is Generic else _substitute(base, bound))
    return found


def _substitute(hint: Any, bound: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return bound.get(hint, hint)
    if bound and get_origin(hint) and (parameters := getattr(hint, "__parameters__", ())):
        return hint[tuple(bound.get(parameter, parameter) for parameter in parameters)]
    return hint


def _container_arguments(kind: Any) -> tuple[Any, ...]:
    """Returns the arguments of a standard container, also for a subclass such as `class Tags(list[str])`."""
    if _is_standard(get_origin(kind) or kind):
        return get_args(kind)
    inherited = (arguments for base, arguments in _lineage(kind) if arguments and _is_standard(base))
    return next(inherited, get_args(kind))


def _is_standard(kind: Any) -> bool:
    return kind.__module__ in ("builtins", "collections", abc.__name__)


def entry_types(kind: Any) -> tuple[Any, Any]:
    """Returns the types of a mapping's keys and values."""
    keys, items = (*_container_arguments(kind), Any, Any)[:2]
    return keys, items


def item_types(kind: Any, count: int) -> tuple[Any, ...]:
    """Returns the type of each of a collection's `count` items. For a fixed-length tuple, it returns the declared number."""
    origin = get_origin(kind) or kind
    if hasattr(origin, "_fields"):
        hints = field_types(kind)
        return tuple(hints.get(name, Any) for name in origin._fields)
    arguments = _container_arguments(kind)
    if issubclass(origin, tuple) and arguments and arguments[-1] is not Ellipsis:
        return arguments
    return (arguments[:1] or (Any,)) * count
