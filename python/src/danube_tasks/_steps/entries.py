"""Builds the step log entries for a handler's durable calls. docs/design/steps.md lists the entries' values."""

import json
from typing import Any, NamedTuple

from .._errors import InvalidPayload, PermanentError
from .._step_errors import StepRefused
from .._values.codec import JSON, encode
from .._values.floats import non_finite
from .._wire import Step

# The longest name, in bytes. The broker accepts 256, which leaves space for suffixes: `#2` for a repeat, `/2` for a split
# fan-out.
NAME_LEN_MAX = 200


def check_name(name: object) -> None:
    if not isinstance(name, str):
        raise TypeError(f"a step, a signal or a part is named by text, not by a {type(name).__name__}")
    if not 0 < len(name.encode()) <= NAME_LEN_MAX:
        raise StepRefused(name[:NAME_LEN_MAX], "Invalid", f"a name has 1 to {NAME_LEN_MAX} bytes")


class Encoded(NamedTuple):
    """The value of a step as it is stored."""

    payload: bytes
    content_type: str


def encode_value(value: Any) -> Encoded:
    try:
        with non_finite("keep"):
            return Encoded(*encode(value))
    except PermanentError:
        raise
    except Exception as error:
        raise InvalidPayload(f"its value cannot be encoded: {error}") from error


def value_step(name: str, value: Any) -> Any:
    payload, content_type = value if isinstance(value, Encoded) else encode_value(value)
    return Step(tag="step", name=name, value=payload, content_type=content_type)


def json_step(tag: str, name: str, value: Any) -> Any:
    return Step(tag=tag, name=name, value=json.dumps(value).encode(), content_type=JSON)


def failure_step(tag: str, name: str, kind: str, message: str, **details: Any) -> Any:
    step = json_step(tag, name, {"type": kind, "message": message, **details})
    step.is_failure = True
    return step
