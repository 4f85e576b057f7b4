"""Answers what a dataclass or a Pydantic model does besides holding its fields. It never imports Pydantic."""

import dataclasses
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

# The types in a Pydantic core schema that run the application's code, or that hold another record.
_ACTIVE_SCHEMAS = frozenset(("function-before", "function-after", "function-wrap", "function-plain", "model", "dataclass"))


def is_pydantic(kind: type) -> bool:
    return hasattr(kind, "__pydantic_validator__")


@lru_cache(maxsize=1_024)
def has_own_constructor(kind: type) -> bool:
    """Returns whether `kind` is a standard dataclass whose construction runs the application's code."""
    if not dataclasses.is_dataclass(kind) or is_pydantic(kind):
        return False
    is_generated = getattr(getattr(kind.__init__, "__code__", None), "co_filename", "") == "<string>"
    return hasattr(kind, "__post_init__") or not is_generated or kind.__setattr__ not in _plain_setters(kind)


def _plain_setters(kind: Any) -> tuple[Any, ...]:
    return (kind.__setattr__,) if kind.__dataclass_params__.frozen else (object.__setattr__,)


@lru_cache(maxsize=1_024)
def may_arrive_changed(kind: type) -> bool:
    """Returns whether decoding may give an instance of this class other values, or the class of one of its bases."""
    if is_pydantic(kind):
        has_base = any(not _is_root(base) and (is_pydantic(base) or dataclasses.is_dataclass(base)) for base in kind.__mro__[1:])
        schemas = list(_schemas_in(getattr(kind, "__pydantic_core_schema__", None)))
        # One of the active schemas is that of the class itself.
        is_active = sum(schema["type"] in _ACTIVE_SCHEMAS for schema in schemas) > 1
        return has_base or is_active or any(schema.get("post_init") or schema.get("custom_init") for schema in schemas)
    return has_own_constructor(kind) or any(map(dataclasses.is_dataclass, kind.__mro__[1:]))


def _is_root(kind: type) -> bool:
    return kind.__module__.startswith("pydantic.")


@lru_cache(maxsize=1_024)
def has_set_field(model: type) -> bool:
    """Returns whether a Pydantic class declares a set, at any depth."""
    return any(schema["type"] in ("set", "frozenset") for schema in _schemas_in(getattr(model, "__pydantic_core_schema__", None)))


def _schemas_in(schema: Any) -> Iterator[dict[str, Any]]:
    if isinstance(schema, dict):
        is_schema = isinstance(schema.get("type"), str)
        if is_schema:
            yield schema
        for key, part in schema.items():
            if not (is_schema and key in ("default", "metadata")):
                yield from _schemas_in(part)
    elif isinstance(schema, list | tuple):
        for part in schema:
            yield from _schemas_in(part)
