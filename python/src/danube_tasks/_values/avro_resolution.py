"""Rewrites a writer's and a reader's Avro schema, so that fastavro resolves them as the specification and the registry do.

Given the schemas as they are, fastavro takes the first branch of a union that it can promote to, lets an alias displace a field's
own name, matches named types of different kinds, and does not round to `float`. It ignores the reader's logical types, also in
defaults, and a decimal's scale. Its older versions return a default as JSON, which all messages then share.

The rewritten pair has the writer's encoding, and leaves fastavro no choice. Corrections run as a custom logical type.
"""

import itertools
import struct
from collections.abc import Callable
from copy import deepcopy
from enum import IntEnum
from functools import partial
from typing import Any, NamedTuple, NoReturn

import fastavro
from fastavro.read import LOGICAL_READERS

_CORRECTED = "danube-corrected"
_PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
_NAMED = ("record", "enum", "fixed")
_PROMOTIONS = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}
_INTEGER_BITS = {"int": 32, "long": 64}
# The nanoseconds in a unit of each logical type that counts from 1970, and of each that counts from midnight.
_INSTANT_UNITS = {
    "date": 86_400 * 10**9,
    **dict.fromkeys(("timestamp-millis", "local-timestamp-millis"), 10**6),
    **dict.fromkeys(("timestamp-micros", "local-timestamp-micros"), 10**3),
    **dict.fromkeys(("timestamp-nanos", "local-timestamp-nanos"), 1),
}
_TIME_UNITS = {"time-millis": 10**6, "time-micros": 10**3}

Node = dict[str, Any]
"""A type other than a union."""


class ParsedSchema(NamedTuple):
    root: Any
    named: dict[str, Any]

    def type_of(self, given: Any) -> Any:
        """Returns a union as a list, and any other type as a `Node`, even if it is given by name."""
        if isinstance(given, str):
            given = {"type": given} if given in _PRIMITIVES else self.named[given]
        return {**given, "type": "record"} if isinstance(given, dict) and given["type"] == "error" else given

    def branches_of(self, given: Any) -> list[Node]:
        return [self.type_of(branch) for branch in (given if isinstance(given, list) else [given])]


class Pair(NamedTuple):
    writer: Any
    reader: Any


class _Match(IntEnum):
    NONE = 0
    PROMOTED = 1
    SAME_SIMPLE_NAME = 2
    EXACT = 3


def align(writer: ParsedSchema, reader: ParsedSchema) -> Pair:
    """Returns the schemas to pass to fastavro. A part that does not resolve raises `ValueError` only if a datum has it."""
    pair = _Aligner(writer, reader, "Read").align(writer.root, reader.root, "the datum")
    return Pair(fastavro.parse_schema(pair.writer), fastavro.parse_schema(pair.reader))


class _Aligner:
    def __init__(self, writer: ParsedSchema, reader: ParsedSchema, prefix: str) -> None:
        self._writer = writer
        self._reader = reader
        self._new_names = (f"{prefix}{number}" for number in itertools.count())
        # The name of each pair of named types that is already defined.
        self._defined: dict[tuple[str, str], str] = {}
        self._skipped: _Aligner | None = None

    def align(self, written: Any, wanted: Any, place: str) -> Pair:
        if isinstance(written, list):
            # Within one schema, each branch is itself, even if an earlier one has its name as an alias.
            is_copy = self._writer is self._reader
            branches = [self.align(branch, branch if is_copy else wanted, place) for branch in written]
            return Pair([_unpromoted(branch.writer) for branch in branches], [branch.reader for branch in branches])
        writer = self._writer.type_of(written)
        reader = max(self._reader.branches_of(wanted), key=partial(_match, writer), default=None)
        if reader is None or not _match(writer, reader):
            return _failing(f"{place} has the type {writer.get('name', writer['type'])}, which the reader does not accept")
        if _is_decimal(writer) and _is_decimal(reader) and _digits(writer) != _digits(reader):
            return _failing(f"{place} is a decimal with another precision or scale than the reader's")
        kind = writer["type"]
        if kind in _PRIMITIVES:
            return _primitives(writer, reader)
        if kind in _NAMED:
            return self._named(writer, reader)
        member = "items" if kind == "array" else "values"
        inner = self.align(writer[member], reader[member], f"an item of {place}")
        return Pair({"type": kind, member: inner.writer}, {"type": kind, member: inner.reader})

    def _named(self, writer: Node, reader: Node) -> Pair:
        key = (writer["name"], reader["name"])
        if name := self._defined.get(key):
            return Pair(name, name)
        name = self._defined[key] = next(self._new_names)
        head = {"type": writer["type"], "name": name}
        if writer["type"] == "record":
            return self._records(writer, reader, head)
        if writer["type"] == "enum":
            return _enums(writer, reader, head)
        return Pair({**head, "size": writer["size"], **_logical_type(reader)}, {**head, "size": writer["size"]})

    def _records(self, writer: Node, reader: Node, head: Node) -> Pair:
        written_names = {field["name"] for field in writer["fields"]}
        # The reader's fields by the name of the written field that they get.
        targets: dict[str, list[Node]] = {}
        sources: dict[str, str] = {}
        defaults: dict[str, Any] = {}
        for field in reader["fields"]:
            name = field["name"]
            if source := next((each for each in (name, *field.get("aliases", ())) if each in written_names), None):
                targets.setdefault(source, []).append(field)
                sources[name] = source
                continue
            try:
                defaults[name] = _default_of(self._reader, field)
            except ValueError as error:
                return _failing_record(head, f"the data lacks the field `{name}` of {reader['name']}, and {error}")
        if shared := next((name for name, fields in targets.items() if not _have_one_type(fields)), None):
            return _failing_record(head, f"fields of {reader['name']} with different types claim the written field `{shared}`")
        written_fields, read_fields = [], []
        for field in writer["fields"]:
            name = field["name"]
            if name in targets:
                pair = self.align(field["type"], targets[name][0]["type"], f"the field `{name}` of {writer['name']}")
                written_fields.append({"name": name, "type": pair.writer})
                read_fields.append({"name": name, "type": pair.reader})
            else:
                written_fields.append({"name": name, "type": self._skipped_type(field["type"])})
        names = [field["name"] for field in reader["fields"]]

        def complete(record: dict[str, Any]) -> dict[str, Any]:
            return {name: record[sources[name]] if name in sources else deepcopy(defaults[name]) for name in names}

        return Pair(_corrected({**head, "fields": written_fields}, complete), {**head, "fields": read_fields})

    def _skipped_type(self, written: Any) -> Any:
        """Copies a type that the reader ignores. Its named types get names of their own, which only the writer defines."""
        self._skipped = self._skipped or _Aligner(self._writer, self._writer, "Skipped")
        return self._skipped.align(written, written, "").writer


def _match(writer: Node, reader: Node) -> _Match:
    """Rates two types by kind and name, without looking into them."""
    if writer["type"] != reader["type"]:
        return _Match.PROMOTED if reader["type"] in _PROMOTIONS.get(writer["type"], ()) else _Match.NONE
    if writer["type"] not in _NAMED:
        return _Match.EXACT
    if writer["type"] == "fixed" and writer["size"] != reader["size"]:
        return _Match.NONE
    namespace, dot, _ = reader["name"].rpartition(".")
    names = [reader["name"], *(alias if "." in alias else namespace + dot + alias for alias in reader.get("aliases", ()))]
    if writer["name"] in names:
        return _Match.EXACT
    return _Match.SAME_SIMPLE_NAME if _simple(writer["name"]) in map(_simple, names) else _Match.NONE


def _simple(name: str) -> str:
    return name.rpartition(".")[2]


def _have_one_type(fields: list[Node]) -> bool:
    return all(field["type"] == fields[0]["type"] for field in fields)


def _is_decimal(node: Node) -> bool:
    return node.get("logicalType") == "decimal" and node["type"] in ("bytes", "fixed")


def _digits(decimal: Node) -> list[Any]:
    return [decimal.get("precision"), decimal.get("scale", 0)]


def _logical_type(node: Node) -> Node:
    return {key: node[key] for key in ("logicalType", "precision", "scale") if key in node}


def _logical_reader(node: Node) -> Any:
    return LOGICAL_READERS.get(f"{node['type']}-{node.get('logicalType')}")


def _as_logical(node: Node, value: Any) -> Any:
    read = _logical_reader(node)
    return read(value, node, None) if read else value


def _primitives(writer: Node, reader: Node) -> Pair:
    kind = reader["type"]
    if kind in ("float", "double"):
        return Pair(_corrected({"type": writer["type"]}, _to_single if kind == "float" else float), kind)
    for units in (_INSTANT_UNITS, _TIME_UNITS):
        written_unit, wanted_unit = units.get(_time_type(writer)), units.get(_time_type(reader))
        if written_unit and wanted_unit and written_unit != wanted_unit:
            return Pair(_corrected({"type": kind}, partial(_same_time, reader, written_unit, wanted_unit)), kind)
    # The other promotions keep the encoding. fastavro applies the logical type that it finds in the writer's schema.
    return Pair({"type": kind, **_logical_type(reader)}, kind)


def _time_type(node: Node) -> str:
    """Returns a logical type's name, or an empty string if it is on another base type than a time of that name has."""
    name = str(node.get("logicalType"))
    return name if node["type"] == ("int" if name in ("date", "time-millis") else "long") else ""


def _same_time(reader: Node, written_unit: int, wanted_unit: int, count: int) -> Any:
    return _as_logical(reader, count * written_unit // wanted_unit)


def _to_single(number: float) -> float:
    return float(struct.unpack("<f", struct.pack("<f", number))[0])


def _enums(writer: Node, reader: Node, head: Node) -> Pair:
    written = {**head, "symbols": writer["symbols"]}
    if "default" in reader:
        return Pair(written, {**head, "symbols": reader["symbols"], "default": reader["default"]})
    known = set(reader["symbols"])

    def require_known(symbol: str) -> str:
        if symbol not in known:
            raise ValueError(f"the enum {reader['name']} has neither the symbol {symbol} nor a default")
        return symbol

    return Pair(_corrected(written, require_known), written)


def _unpromoted(branch: Any) -> Any:
    """Keeps a branch of a union from being promoted to an earlier branch. fastavro promotes no logical type."""
    if isinstance(branch, dict) and branch["type"] in _PROMOTIONS and not _logical_reader(branch):
        return _corrected(branch, lambda value: value)
    return branch


def _failing(problem: str) -> Pair:
    return Pair(_corrected({"type": "null"}, partial(_fail, problem)), "null")


def _failing_record(head: Node, problem: str) -> Pair:
    empty = {**head, "fields": []}
    return Pair(_corrected(empty, partial(_fail, problem)), empty)


def _fail(problem: str, _: Any) -> NoReturn:
    raise ValueError(problem)


def _corrected(node: Node, correct: Callable[[Any], Any]) -> Node:
    """Returns a writer's type whose decoded values pass through `correct`."""
    return {**node, "logicalType": _CORRECTED, _CORRECTED: correct}


def _apply_correction(value: Any, writer: Any, reader: Any) -> Any:
    # A registered schema may name this logical type too, but cannot hold a function.
    correct = writer.get(_CORRECTED)
    return correct(value) if callable(correct) else value


for _kind in (*_PRIMITIVES, *_NAMED):
    LOGICAL_READERS[f"{_kind}-{_CORRECTED}"] = _apply_correction


def _default_of(schema: ParsedSchema, field: Node) -> Any:
    if "default" not in field:
        raise ValueError("it has no default")
    return _default_value(schema, field["type"], field["default"])


def _member_default(schema: ParsedSchema, field: Node, record: dict[str, Any]) -> Any:
    return _default_value(schema, field["type"], record[field["name"]]) if field["name"] in record else _default_of(schema, field)


def _default_value(schema: ParsedSchema, given: Any, default: Any) -> Any:
    """Converts a default from JSON, by the first branch that it matches. Raises `ValueError`."""
    for node in schema.branches_of(given):
        try:
            return _as_logical(node, _underlying_default(schema, node, default))
        except (ValueError, OverflowError):
            continue
    raise ValueError(f"its default {default!r} is no value of its type")


def _underlying_default(schema: ParsedSchema, node: Node, default: Any) -> Any:
    match node["type"], default:
        case ("null", None) | ("boolean", bool()) | ("string", str()):
            return default
        case (_, bool()):
            pass
        case ("int" | "long" as kind, int()) if -(1 << _INTEGER_BITS[kind] - 1) <= default < 1 << _INTEGER_BITS[kind] - 1:
            return default
        case ("float" | "double" as kind, int() | float() | "NaN" | "Infinity" | "-Infinity"):
            return _to_single(float(default)) if kind == "float" else float(default)
        case ("enum", str()) if default in node["symbols"]:
            return default
        case ("bytes" | "fixed" as kind, str()) if kind == "bytes" or len(default) == node["size"]:
            return default.encode("latin-1")
        case ("array", list()):
            return [_default_value(schema, node["items"], item) for item in default]
        case ("map", dict()):
            return {key: _default_value(schema, node["values"], item) for key, item in default.items()}
        case ("record", dict()):
            return {field["name"]: _member_default(schema, field, default) for field in node["fields"]}
    raise ValueError(f"{default!r} is no {node['type']}")
