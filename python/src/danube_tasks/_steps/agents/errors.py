"""Stores an error that an agent has handled, and rebuilds it so that a replay takes the same path."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

# A step's value stands for a handled error if it is a dict with only this key.
_KEY = "danube_handled_error"
_FIELD_LEN = 16_384


def as_value(error: Exception) -> dict[str, Any]:
    return {_KEY: _describe(error)}


def of_value(value: Any) -> Exception | None:
    """Returns the error that a step's value stands for, or None if the step has succeeded."""
    return _rebuild(value[_KEY]) if isinstance(value, dict) and value.keys() == {_KEY} else None


def causes(error: BaseException) -> Iterator[BaseException]:
    """Yields the error, those that have led to it, and the members of groups."""
    pending = [error]
    seen: set[int] = set()
    while pending:
        cause = pending.pop()
        if id(cause) not in seen:
            seen.add(id(cause))
            yield cause
            pending += [earlier for earlier in (cause.__context__, cause.__cause__) if earlier is not None]
            if isinstance(cause, BaseExceptionGroup):
                pending += cause.exceptions


def _describe(error: Exception) -> dict[str, Any]:
    described: dict[str, Any] = {
        "classes": [_class_name(kind) for kind in type(error).__mro__ if issubclass(kind, Exception)],
        "args": [value if _is_storable(value) else str(value)[:_FIELD_LEN] for value in error.args],
        "fields": {name: value for name, value in vars(error).items() if _is_storable(value)},
    }
    if isinstance(error, ExceptionGroup):
        described["args"] = [error.message]
        described["members"] = [_describe(member) for member in error.exceptions]
    return described


def _rebuild(described: dict[str, Any]) -> Exception:
    """Rebuilds a stored error as its most specific class that is already loaded, so that a log never causes an import.

    It bypasses the class's `__init__`, which may need other arguments.
    """
    arguments = described["args"]
    if "members" in described:
        arguments = [*arguments, [_rebuild(member) for member in described["members"]]]
    loaded = {_class_name(kind): kind for kind in _subclasses(Exception)}
    for name in described["classes"]:
        with suppress(KeyError, TypeError):
            error = loaded[name].__new__(loaded[name], *arguments)
            error.args = tuple(arguments)
            vars(error).update(described["fields"])
            return error
    return Exception(*arguments)


def _subclasses(kind: type[Exception]) -> Iterator[type[Exception]]:
    for subclass in kind.__subclasses__():
        yield subclass
        yield from _subclasses(subclass)


def _class_name(kind: type) -> str:
    """Returns a class's stored name. It includes the bases, since Pydantic AI names its HTTP errors after their categories."""
    return f"{kind.__module__}.{kind.__qualname__}({', '.join(base.__name__ for base in kind.__bases__)})"


def _is_storable(value: object) -> bool:
    try:
        return len(json.dumps(value, allow_nan=False)) <= _FIELD_LEN
    except (TypeError, ValueError):
        return False
