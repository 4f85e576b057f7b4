"""Compares values, and converts them to and from the JSON that `handlers/schema_host.js` uses."""

import struct
from datetime import date, datetime
from decimal import Decimal
from typing import Any

SAFE_INTEGER_MAX = 2**53 - 1


def to_single(number: float) -> float:
    return struct.unpack("f", struct.pack("f", number))[0]


class Single(float):
    """An Avro `float`. Neither language has that type, so each number that rounds to it stands for it."""


def is_same(expected: Any, found: Any) -> bool:
    """Unlike `==`, tells booleans from numbers. An integer is the same as a float of exactly its value."""
    if isinstance(expected, dict):
        has_same_keys = isinstance(found, dict) and expected.keys() == found.keys()
        return has_same_keys and all(is_same(item, found[key]) for key, item in expected.items())
    if isinstance(expected, list):
        return isinstance(found, list) and len(expected) == len(found) and all(map(is_same, expected, found))
    if isinstance(expected, Single) and type(found) in (int, float):
        return to_single(expected) == to_single(found)
    return isinstance(expected, bool) == isinstance(found, bool) and expected == found


def as_in_typescript(value: Any) -> Any:
    """Replaces dates and decimals with their text."""
    match value:
        case dict():
            return {key: as_in_typescript(item) for key, item in value.items()}
        case list():
            return [as_in_typescript(item) for item in value]
        case datetime():
            return value
        case date() | Decimal():
            return str(value)
    return value


def to_tagged(value: Any) -> Any:
    match value:
        case dict():
            return {key: to_tagged(item) for key, item in value.items()}
        case list():
            return [to_tagged(item) for item in value]
        case bytes():
            return {"#bytes": value.hex()}
        case datetime():
            return {"#date": value.isoformat()}
        case int() if abs(value) > SAFE_INTEGER_MAX:
            return {"#bigint": str(value)}
    return value


def from_tagged(fields: dict[str, Any]) -> Any:
    """Is an `object_hook` for `json.loads`."""
    match fields:
        case {"#bytes": text}:
            return bytes.fromhex(text)
        case {"#date": text}:
            return datetime.fromisoformat(text)
        case {"#bigint": text}:
            return int(text)
        case {"#number": text}:
            return float(text)
    return fields
