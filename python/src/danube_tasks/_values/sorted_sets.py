"""Makes the sets in a decoded value iterate in the same order in every process."""

import dataclasses
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any

_SCALARS = frozenset([str, int, float, bool, bytes, type(None)])
_OPERATIONS = (
    *("copy", "union", "intersection", "difference", "symmetric_difference"),
    *("__or__", "__and__", "__sub__", "__xor__", "__ror__", "__rand__", "__rsub__", "__rxor__"),
)


class SortedSet(set[Any]):
    def __iter__(self) -> Iterator[Any]:
        return _in_order(super().__iter__())

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"

    def pop(self) -> Any:
        if not self:
            raise KeyError("pop from an empty set")
        first = min(super().__iter__(), key=sort_key)
        self.remove(first)
        return first


class SortedFrozenSet(frozenset[Any]):
    def __iter__(self) -> Iterator[Any]:
        return _in_order(super().__iter__())

    def __repr__(self) -> str:
        return f"frozenset({SortedSet(self) or ''})"


def _keeping_order(operation: Callable[..., Any]) -> Callable[..., Any]:
    def method(self: Any, *others: Any) -> Any:
        result = operation(self, *others)
        return result if result is NotImplemented else type(self)(result)

    return method


for _name in _OPERATIONS:
    setattr(SortedSet, _name, _keeping_order(getattr(set, _name)))
    setattr(SortedFrozenSet, _name, _keeping_order(getattr(frozenset, _name)))


def with_sorted_sets(value: Any, seen: set[int] | None = None) -> Any:
    """Replaces the sets in a freshly decoded value by sets that iterate in sorted order, in place where possible."""
    kind = type(value)
    if kind in _SCALARS:
        return value
    seen = set() if seen is None else seen
    if kind is set or kind is frozenset:
        return (SortedSet if kind is set else SortedFrozenSet)(with_sorted_sets(item, seen) for item in value)
    if kind is tuple or (isinstance(value, tuple) and hasattr(kind, "_make")):
        return getattr(kind, "_make", tuple)(with_sorted_sets(item, seen) for item in value)
    # `seen` stops cycles, since a validator may have linked a nested value back to its parent.
    if id(value) in seen:
        return value
    seen.add(id(value))
    if isinstance(value, dict | list | deque):
        for key, item in list(value.items() if isinstance(value, dict) else enumerate(value)):
            if type(item) not in _SCALARS and (ordered := with_sorted_sets(item, seen)) is not item:
                value[key] = ordered
    elif dataclasses.is_dataclass(kind):
        for field in dataclasses.fields(kind):
            item = getattr(value, field.name, None)
            if (ordered := with_sorted_sets(item, seen)) is not item:
                object.__setattr__(value, field.name, ordered)
    elif hasattr(kind, "__pydantic_fields_set__"):
        with_sorted_sets(vars(value), seen)
    return value


def _in_order(items: Iterable[Any]) -> Iterator[Any]:
    return iter(sorted(items, key=sort_key))


def sort_key(item: Any) -> tuple[str, Any]:
    """Returns a sort key for a set's member of any type. Unfinished tasks depend on this order, so it must not change."""
    if isinstance(item, int | float | Decimal) and item == item:
        return "number", item
    if isinstance(item, timedelta):
        return "duration", item
    if isinstance(item, str):
        return "text", item
    if isinstance(item, date | time):
        return "time", item.isoformat()
    if isinstance(item, tuple | frozenset):
        return "tuple", [sort_key(member) for member in item]
    if dataclasses.is_dataclass(item):
        return "tuple", [sort_key(getattr(item, field.name, None)) for field in dataclasses.fields(item)]
    return "value", repr(item)
