"""Writes the sets in the value of a workflow's step in the order in which the workflow iterates them once they are decoded.

A reader that gets a list, as in TypeScript, then has the same order.
"""

import dataclasses
from collections import deque
from contextlib import suppress
from contextvars import ContextVar
from importlib import import_module
from typing import Any

from .sorted_sets import sort_key

sorts_sets: ContextVar[bool] = ContextVar("sorts_sets", default=False)


def in_recorded_order(members: Any) -> list[Any]:
    return sorted(members, key=_recorded_key)


def sort_dumped_sets(value: Any, dumped: Any) -> None:
    """Sorts the lists in `dumped`, the JSON form of a Pydantic object, that stand for the sets in `value`."""
    if not isinstance(dumped, dict | list):
        return
    if type(value) in (set, frozenset):
        _sort_members(list(value), dumped)
    elif getattr(type(value), "__pydantic_root_model__", False):
        sort_dumped_sets(value.root, dumped)
    elif isinstance(value, list | tuple | deque) and isinstance(dumped, list):
        for item, written in zip(value, dumped, strict=False):
            sort_dumped_sets(item, written)
    elif isinstance(value, dict) and isinstance(dumped, dict):
        for (key, item), written in zip(value.items(), dumped.values(), strict=False):
            sort_dumped_sets(item, dumped.get(key, written))
    elif isinstance(dumped, dict):
        for name, alias in _aliases_of(type(value)).items():
            sort_dumped_sets(getattr(value, name, None), dumped.get(name, dumped.get(alias)))


def _aliases_of(kind: type) -> dict[str, str]:
    if fields := getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", None):
        return {name: field.serialization_alias or name for name, field in fields.items()}
    return {field.name: field.name for field in dataclasses.fields(kind)} if dataclasses.is_dataclass(kind) else {}


def _sort_members(members: list[Any], dumped: Any) -> None:
    """Leaves `dumped` as it is if a serializer of the application has given it another form or order."""
    with suppress(Exception):
        to_jsonable = import_module("pydantic_core").to_jsonable_python
        if any(dumped == to_jsonable(members, by_alias=by_alias, round_trip=True) for by_alias in (False, True)):
            pairs = sorted(zip(members, dumped, strict=True), key=lambda pair: _recorded_key(pair[0]))
            for member, written in pairs:
                sort_dumped_sets(member, written)
            dumped[:] = [written for _, written in pairs]


def _recorded_key(member: Any) -> tuple[str, Any]:
    """Returns the key that a member will have when it is decoded. The sets inside it are sorted by then."""
    if type(member) is frozenset:
        return "tuple", sorted(map(_recorded_key, member))
    if isinstance(member, tuple):
        return "tuple", list(map(_recorded_key, member))
    if dataclasses.is_dataclass(member):
        return "tuple", [_recorded_key(getattr(member, field.name, None)) for field in dataclasses.fields(member)]
    return sort_key(member)
