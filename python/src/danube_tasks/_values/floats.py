"""Handles the NaN and infinities that Pydantic writes as null where a field's type is `Any`."""

import dataclasses
import math
from collections import abc, deque
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Literal

from .._errors import InvalidPayload

# How NaN and infinities are encoded. Null is the default, because earlier TypeScript packages cannot parse them.
_treatment: ContextVar[Literal["null", "keep", "refuse"]] = ContextVar("non_finite", default="null")


@contextmanager
def non_finite(treatment: Literal["keep", "refuse"]) -> abc.Iterator[None]:
    token = _treatment.set(treatment)
    try:
        yield
    finally:
        _treatment.reset(token)


def with_non_finite(dumped: Any, model: Any, options: dict[str, Any]) -> Any:
    """Returns a model's JSON form with NaN and infinities kept, refused or left as null, as `non_finite` has set.

    The model's own serializers and its `ser_json_inf_nan` take precedence.
    """
    if _treatment.get() == "null" or not hasattr(model, "__pydantic_serializer__") or not _has_non_finite(model, set()):
        return dumped
    # `ser_json_inf_nan` cannot be given to a single call, so the serializer is rebuilt. Pickling is the public way to get its
    # arguments.
    try:
        build, (schema, config, *rest) = model.__pydantic_serializer__.__reduce__()
    except TypeError:
        # The first versions of Pydantic 2 cannot pickle a serializer, and keep NaN and infinities anyway.
        return dumped
    serializer = build(schema, {"ser_json_inf_nan": "constants", **(config or {})}, *rest)
    restored = _restored(dumped, serializer.to_python(model, **options))
    if _treatment.get() == "refuse" and restored != dumped:
        raise InvalidPayload(
            f"a NaN or an infinity in a {type(model).__name__} would arrive as None; "
            'declare the field as a float, or set the model\'s ser_json_inf_nan to "constants" or "null"'
        )
    return restored


def _has_non_finite(value: Any, seen: set[int]) -> bool:
    if isinstance(value, float):
        return not math.isfinite(value)
    # `seen` stops cycles, since a field that is not sent may refer back to its model.
    if value is None or isinstance(value, str | int) or id(value) in seen:
        return False
    seen.add(id(value))
    return any(_has_non_finite(part, seen) for part in _parts(value))


def _parts(value: Any) -> abc.Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    if isinstance(value, list | tuple | set | frozenset | deque):
        return value
    if hasattr(type(value), "__pydantic_fields_set__"):
        return [vars(value), getattr(value, "__pydantic_extra__", None)]
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    return ()


def _restored(dumped: Any, exact: Any) -> Any:
    """Returns `dumped` with its nulls replaced wherever `exact` has a NaN or an infinity.

    Nothing else is copied, because the two dumps may differ in other ways if the model overrides `model_dump`.
    """
    if isinstance(dumped, dict) and isinstance(exact, dict):
        return {key: _restored(item, exact.get(key)) for key, item in dumped.items()}
    if isinstance(dumped, list) and isinstance(exact, list) and len(dumped) == len(exact):
        return list(map(_restored, dumped, exact))
    return exact if dumped is None and isinstance(exact, float) and not math.isfinite(exact) else dumped
