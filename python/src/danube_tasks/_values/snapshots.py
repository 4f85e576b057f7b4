"""Notices and undoes what a constructor does to a decoded field. It copies no object, and calls no constructor or serializer."""

import dataclasses
from collections import Counter, deque
from contextlib import suppress
from typing import Any


class Snapshot:
    """The state of a value, and of the collections and declared fields in it."""

    def __init__(self, value: Any) -> None:
        self.value = value
        self._classes: Counter[type] = Counter()
        self._outline: list[Any] = []
        self._contents: dict[int, tuple[Any, list[Any]]] = {}
        parts = [value]
        for part in parts:
            self._classes[type(part)] += 1
            contents = _contents_of(part)
            if contents is None:
                self._outline.append(part)
            elif id(part) not in self._contents:
                self._contents[id(part)] = (part, contents)
                if isinstance(part, set | frozenset):
                    self._classes.update(map(type, contents))
                    self._outline.append(frozenset(contents))
                else:
                    self._outline.append(len(contents))
                    parts += contents

    def is_changed_in(self, later: "Snapshot") -> bool:
        """Returns whether `later` has other data. A conversion, in which one class replaces another, does not count."""
        if self._classes - later._classes and later._classes - self._classes:
            return False
        # Some objects, such as arrays, refuse to be compared.
        with suppress(Exception):
            return self._outline != later._outline
        return False

    def restore(self) -> None:
        for part, contents in self._contents.values():
            _refill(part, contents)


def _field_names(kind: type) -> list[str] | None:
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    return list(kind.model_fields) if hasattr(kind, "__pydantic_fields_set__") and hasattr(kind, "model_fields") else None


def _contents_of(part: Any) -> list[Any] | None:
    if isinstance(part, str | int | float | None):
        return None
    if isinstance(part, dict):
        return [each for entry in part.items() for each in entry]
    if isinstance(part, list | tuple | deque | set | frozenset | bytearray):
        return list(part)
    names = _field_names(type(part))
    return None if names is None else [getattr(part, name, None) for name in names]


def _refill(part: Any, contents: list[Any]) -> None:
    if isinstance(part, dict):
        part.clear()
        for key, item in zip(contents[::2], contents[1::2], strict=True):
            part[key] = item
    elif isinstance(part, list | deque | bytearray):
        part.clear()
        part.extend(contents)
    elif isinstance(part, set):
        part.clear()
        part.update(contents)
    elif names := _field_names(type(part)):
        for name, item in zip(names, contents, strict=True):
            if getattr(part, name, None) is not item:
                object.__setattr__(part, name, item)
