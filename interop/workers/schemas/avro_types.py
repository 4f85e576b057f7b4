"""Avro types as a graph that is easy to change, with their JSON form and their values."""

import random
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

from .values import to_single

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
DECIMAL_SCALE = 2
LOGICAL_TYPES = {
    "date": {"type": "int", "logicalType": "date"},
    "timestamp": {"type": "long", "logicalType": "timestamp-millis"},
    "decimal": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": DECIMAL_SCALE},
}
SAMPLES: dict[str, list[Any]] = {
    "null": [None],
    "boolean": [False, True],
    "int": [0, -1, 25, 2**31 - 1, -(2**31)],
    "long": [0, 7, -(2**40), 2**53 + 1, 2**63 - 1],
    "float": [0.0, -2.5, to_single(0.1), to_single(3e30)],
    "double": [0.0, 0.1, -1e100, 3.0],
    "string": ["", "Ann", "é😀"],
    # They are UTF-8, because a reader may have a string in their place.
    "bytes": [b"", b"\x00raw", "é".encode()],
    "date": [date(1969, 12, 31), date(2027, 3, 1)],
    "timestamp": [EPOCH, datetime(2027, 3, 1, 12, 30, 0, 250_000, tzinfo=UTC)],
    "decimal": [Decimal("0.00"), Decimal("12.50"), Decimal("-1999.99")],
}
NUMBERS = ("int", "long", "float", "double")
#: Deeper collections are empty, which ends the values of recursive records.
VALUE_DEPTH_MAX = 4


@dataclass(eq=False)
class Field:
    name: str
    type: "Type"
    aliases: list[str] = field(default_factory=list)
    #: The default is drawn from this seed, so that it still fits after the type has changed.
    default_seed: int | None = None


@dataclass(eq=False)
class Type:
    """A named type may occur several times in a schema, and a record within its own arrays."""

    kind: str
    #: An array's items, a map's values or a union's branches.
    inner: list["Type"] = field(default_factory=list)
    name: str = ""
    aliases: list[str] = field(default_factory=list)
    fields: list[Field] = field(default_factory=list)
    dropped_fields: list[Field] = field(default_factory=list)
    symbols: list[str] = field(default_factory=list)
    default_symbol: str | None = None
    size: int = 0


def types_within(root: Type) -> list[Type]:
    """Returns each type once, beginning with `root`."""
    found = [root]
    for parent in found:
        for child in [*parent.inner, *(member.type for member in parent.fields)]:
            if child not in found:
                found.append(child)
    return found


def to_json(type_: Type, defined: set[str]) -> Any:
    """Returns the definition. A named type that is in `defined` is written as its name."""
    if type_.kind == "union":
        return [to_json(branch, defined) for branch in type_.inner]
    if type_.kind == "array":
        return {"type": "array", "items": to_json(type_.inner[0], defined)}
    if type_.kind == "map":
        return {"type": "map", "values": to_json(type_.inner[0], defined)}
    if not type_.name:
        return LOGICAL_TYPES.get(type_.kind, type_.kind)
    if type_.name in defined:
        return type_.name
    defined.add(type_.name)
    definition: dict[str, Any] = {"type": type_.kind, "name": type_.name}
    if type_.aliases:
        definition["aliases"] = type_.aliases
    if type_.kind == "record":
        definition["fields"] = [_field_to_json(member, defined) for member in type_.fields]
    elif type_.kind == "fixed":
        definition["size"] = type_.size
    else:
        definition["symbols"] = type_.symbols
        if type_.default_symbol:
            definition["default"] = type_.default_symbol
    return definition


def _field_to_json(member: Field, defined: set[str]) -> dict[str, Any]:
    definition = {"name": member.name, "type": to_json(member.type, defined)}
    if member.aliases:
        definition["aliases"] = member.aliases
    if member.default_seed is not None:
        definition["default"] = _to_default(draw_value(member.type, random.Random(member.default_seed), is_default=True))
    return definition


def _to_default(value: Any) -> Any:
    match value:
        case dict():
            return {key: _to_default(item) for key, item in value.items()}
        case list():
            return [_to_default(item) for item in value]
        case bytes():
            return value.decode("latin-1")
        case datetime():
            return (value - EPOCH) // timedelta(milliseconds=1)
        case date():
            return (value - EPOCH.date()).days
        case Decimal():
            return _to_default(int(value.scaleb(DECIMAL_SCALE)).to_bytes(4, signed=True))
    return value


def draw_value(type_: Type, dice: random.Random, is_default: bool = False, depth: int = 0) -> Any:
    def draw(inner: Type) -> Any:
        return draw_value(inner, dice, is_default, depth + 1)

    length = dice.randrange(3) if depth < VALUE_DEPTH_MAX else 0
    match type_.kind:
        case "record":
            return {member.name: draw(member.type) for member in type_.fields}
        case "array":
            return [draw(type_.inner[0]) for _ in range(length)]
        case "map":
            return {f"key {number}": draw(type_.inner[0]) for number in range(length)}
        case "union":
            return draw(type_.inner[0] if is_default else dice.choice(_selectable_branches(type_)))
        case "enum":
            return dice.choice(type_.symbols)
        case "fixed":
            return dice.randbytes(type_.size)
    return dice.choice(SAMPLES[type_.kind])


def _selectable_branches(union: Type) -> list[Type]:
    """A value selects the first branch that takes it, and a float or a double takes every number."""
    branches: list[Type] = []
    for branch in union.inner:
        if branch.kind not in NUMBERS or not any(earlier.kind in ("float", "double") for earlier in branches):
            branches.append(branch)
    return branches
