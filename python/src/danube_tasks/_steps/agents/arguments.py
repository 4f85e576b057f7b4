"""Compares the arguments that an approver was shown with those that the tool would get now.

The model's own arguments are recorded, but each replay applies the tool's defaults and validators again.
"""

import json
import math
from typing import Any

from pydantic_ai.messages import ToolCallPart
from pydantic_ai.tools import RunContext
from pydantic_core import to_jsonable_python

# Stands for a value that differs at each validation, such as a generated id, or that the approver has replaced.
_ANY = object()


def without_generated(ctx: RunContext[Any], call: ToolCallPart, shown: Any, current: Any) -> Any:
    if includes(current, shown):
        return shown
    return _mask_generated(shown, _validate(ctx, call), _validate(ctx, call))


def stable_text_of(ctx: RunContext[Any], call: ToolCallPart, current: Any) -> str:
    """Returns a text of the arguments that is the same in each delivery: it has no generated values, and lists are sorted."""
    values = to_jsonable_python(current, serialize_unknown=True, bytes_mode="base64")
    return _sorted_text_of(_mask_generated(values, _validate(ctx, call), _validate(ctx, call)))


def _sorted_text_of(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(sorted(f"{json.dumps(key)}:{_sorted_text_of(item)}" for key, item in value.items())) + "}"
    if isinstance(value, list):
        return "[" + ",".join(sorted(map(_sorted_text_of, value))) + "]"
    return "*" if value is _ANY else json.dumps(value)


def without_overridden(shown: Any, override: dict[str, Any]) -> Any:
    # If a Pydantic model is a tool's only parameter, its fields are the arguments of the call.
    if isinstance(shown, dict) and len(shown) == 1:
        ((parameter, fields),) = shown.items()
        if parameter not in override and isinstance(fields, dict):
            override = {parameter: override}
    return _mask_given(shown, override)


def _mask_given(shown: Any, given: Any) -> Any:
    if isinstance(shown, dict) and isinstance(given, dict):
        return {key: _mask_given(value, given[key]) if key in given else value for key, value in shown.items()}
    if isinstance(shown, list) and isinstance(given, list) and any(isinstance(item, dict) for item in given):
        return list(map(_mask_given, shown, given)) if len(shown) == len(given) else shown
    return _ANY


def _validate(ctx: RunContext[Any], call: ToolCallPart) -> Any:
    """Validates a tool call's arguments by the schema alone. Returns None if that fails, as when a hook must fix them first."""
    tools = ctx.tool_manager.tools if ctx.tool_manager else None
    try:
        validator = (tools or {})[call.tool_name].args_validator
        validated = validator.validate_json(call.args_as_json_str(), context=ctx.validation_context)
        return to_jsonable_python(validated, serialize_unknown=True, bytes_mode="base64")
    except Exception:
        return None


def _mask_generated(shown: Any, first: Any, second: Any) -> Any:
    if first == second:
        return shown
    if all(isinstance(value, dict) for value in (shown, first, second)):
        return {key: _mask_generated(value, first.get(key), second.get(key)) for key, value in shown.items()}
    if all(isinstance(value, list) and len(value) == len(shown) for value in (shown, first, second)):
        return list(map(_mask_generated, shown, first, second))
    return _ANY


def includes(current: Any, shown: Any) -> bool:
    """Returns whether `current` matches `shown`, ignoring extra fields and the order of lists, which may represent sets."""
    if shown is _ANY or current == shown:
        return True
    if isinstance(current, dict) and isinstance(shown, dict):
        return all(key in current and includes(current[key], value) for key, value in shown.items())
    if isinstance(current, list) and isinstance(shown, list):
        unmatched = list(current)
        for value in shown:
            index = next((index for index, item in enumerate(unmatched) if includes(item, value)), None)
            if index is None:
                return False
            del unmatched[index]
        return not unmatched
    # An infinity or a NaN matches any recorded value that is no number, because JSON has no number for them.
    return isinstance(current, float) and not math.isfinite(current) and not isinstance(shown, int | float)
