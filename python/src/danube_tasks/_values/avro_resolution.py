"""Rewrites a writer's and a reader's Avro schema, so that fastavro resolves them as the specification and the registry do.

Given the schemas as they are, fastavro takes the first branch of a union that it can promote to, lets an alias displace a field's
own name, matches named types of different kinds, and does not round to `float`. It ignores the reader's logical types, also in
defaults, and a decimal's scale. It rounds a decimal to its precision. Its older versions return a default as JSON, which all
messages then share.

The rewritten pair has the writer's encoding, and leaves fastavro no choice. Corrections run as a custom logical type.
"""

import io
import itertools
import math
import struct
from collections.abc import Callable, Iterator
from copy import deepcopy
from decimal import Decimal
from enum import IntEnum
from functools import cache, partial
from typing import Any, NamedTuple, NoReturn

import fastavro
from fastavro.read import LOGICAL_READERS

_CORRECTED = "danube-corrected"
_PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
_NAMED = ("record", "enum", "fixed")
_MEMBERS = {"array": "items", "map": "values"}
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
# The steps to expand all defaults that one pair of schemas needs. Defaults of nested records multiply.
_DEFAULT_STEPS_MAX = 100_000
# The characters of a default, or symbols of an enum, that count as one step.
_LEN_PER_STEP = 16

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
    return _Aligner(writer, reader, "Read").parsed_apart(writer.root, reader.root, "the datum")


def read_exactly(node: Node) -> None:
    """Changes a decimal so that fastavro reads it without rounding, but can no longer write it. Other types stay."""
    if _is_decimal(node):
        node.update(_read_as(node, dict(node)))


class _Aligner:
    def __init__(self, writer: ParsedSchema, reader: ParsedSchema, prefix: str) -> None:
        self._writer = writer
        self._reader = reader
        self._new_names = (f"{prefix}{number}" for number in itertools.count())
        # The name of each pair of named types that is already defined.
        self._defined: dict[tuple[str, str], str] = {}
        self._skipped: _Aligner | None = None
        self._defaults = _Defaults(reader)
        # The pair for each field that shares a written field, by both records' names and its own. It is built on first use,
        # because the field may contain its record.
        self._apart: dict[tuple[str, str, str], Callable[[], Pair]] = {}

    def parsed_apart(self, written: Any, wanted: Any, place: str) -> Pair:
        """Returns a parsed pair that defines all its named types."""
        aligner = _Aligner(self._writer, self._reader, "Read")
        aligner._apart = self._apart
        pair = aligner.align(written, wanted, place)
        return Pair(fastavro.parse_schema(pair.writer), fastavro.parse_schema(pair.reader))

    def align(self, written: Any, wanted: Any, place: str) -> Pair:
        if isinstance(written, list):
            # Within one schema, each branch is itself, even if an earlier one has its name as an alias.
            is_copy = self._writer is self._reader
            branches = [self.align(branch, branch if is_copy else wanted, place) for branch in written]
            return Pair([_unpromoted(branch.writer) for branch in branches], [branch.reader for branch in branches])
        writer = self._writer.type_of(written)
        reader = self._branch_for(writer, wanted)
        if reader is None:
            return _failing(f"{place} has the type {writer.get('name', writer['type'])}, which the reader does not accept")
        if _is_decimal(writer) and _is_decimal(reader) and _digits(writer) != _digits(reader):
            return _failing(f"{place} is a decimal with another precision or scale than the reader's")
        kind = writer["type"]
        if kind in _PRIMITIVES:
            return _primitives(writer, reader)
        if kind in _NAMED:
            return self._named(writer, reader)
        member = _MEMBERS[kind]
        inner = self.align(writer[member], reader[member], f"an item of {place}")
        return Pair({"type": kind, member: inner.writer}, {"type": kind, member: inner.reader})

    def _branch_for(self, writer: Node, wanted: Any) -> Node | None:
        best = max(self._reader.branches_of(wanted), key=partial(_match, writer), default=None)
        return best if best and _match(writer, best) else None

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
        fixed = {**head, "size": writer["size"]}
        return Pair(_read_as(fixed, reader), fixed)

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
                defaults[name] = self._defaults.of(field)
            except (ValueError, _DefaultsTooLargeError) as error:
                return _failing_record(head, f"the data lacks the field `{name}` of {reader['name']}, and {error}")
        written_fields, read_fields = [], []
        # For each of the reader's fields that shares a written field, the function that makes its value of the copy.
        rereaders: dict[str, Callable[[Any], Any]] = {}
        for field in writer["fields"]:
            name, claims = field["name"], targets.get(field["name"])
            if not claims:
                written_fields.append({"name": name, "type": self._skipped_type(field["type"])})
                continue
            place = f"the field `{name}` of {writer['name']}"
            if len(claims) == 1:
                pair = self.align(field["type"], claims[0]["type"], place)
            else:
                copied = _Verbatim(self._writer, self._new_names).copy(field["type"])
                pair = Pair(copied, copied)
                parsed = fastavro.parse_schema(copied)
                for claim in claims:
                    key = (writer["name"], reader["name"], claim["name"])
                    aligned = self._apart.setdefault(key, cache(partial(self.parsed_apart, field["type"], claim["type"], place)))
                    rereaders[claim["name"]] = partial(_reread, parsed, aligned)
            written_fields.append({"name": name, "type": pair.writer})
            read_fields.append({"name": name, "type": pair.reader})
        names = [field["name"] for field in reader["fields"]]

        def complete(record: dict[str, Any]) -> dict[str, Any]:
            values = {name: record[sources[name]] if name in sources else deepcopy(defaults[name]) for name in names}
            for name, reread in rereaders.items():
                values[name] = reread(values[name])
            return values

        return Pair(_corrected({**head, "fields": written_fields}, complete), {**head, "fields": read_fields})

    def _skipped_type(self, written: Any) -> Any:
        """Copies a type that the reader ignores. Its named types get names of their own, which only the writer defines."""
        self._skipped = self._skipped or _Aligner(self._writer, self._writer, "Skipped")
        return self._skipped.align(written, written, "").writer


class _Verbatim:
    """Copies a writer's type, so that fastavro writes what it has read with the copy as the same datum."""

    def __init__(self, schema: ParsedSchema, new_names: Iterator[str]) -> None:
        self._schema = schema
        self._new_names = new_names
        self._defined: dict[str, str] = {}

    def copy(self, given: Any) -> Any:
        if isinstance(given, list):
            return [self._branch(branch) for branch in given]
        node = self._schema.type_of(given)
        kind = node["type"]
        if kind in _MEMBERS:
            return {"type": kind, _MEMBERS[kind]: self.copy(node[_MEMBERS[kind]])}
        if kind not in ("record", "fixed"):
            return {"enum": "int", "string": "bytes"}.get(kind, kind)
        if name := self._defined.get(node["name"]):
            return name
        name = self._defined[node["name"]] = next(self._new_names)
        if kind == "fixed":
            return {"type": kind, "name": name, "size": node["size"]}
        fields = [{"name": field["name"], "type": self.copy(field["type"])} for field in node["fields"]]
        return {"type": kind, "name": name, "fields": fields}

    def _branch(self, given: Any) -> Node:
        """Wraps a branch in a record, which adds no bytes. It is read as the tuple by which fastavro selects a branch."""
        name = next(self._new_names)
        wrapper = {"type": "record", "name": name, "fields": [{"name": "value", "type": self.copy(given)}]}
        return _corrected(wrapper, lambda record: (name, record))


def _reread(copied: Any, aligned: Callable[[], Pair], value: Any) -> Any:
    """Resolves a value that was read with a `_Verbatim` copy. fastavro cannot read the same bytes for two fields."""
    datum = io.BytesIO()
    fastavro.schemaless_writer(datum, copied, value)
    datum.seek(0)
    pair = aligned()
    return fastavro.schemaless_reader(datum, pair.writer, pair.reader)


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


def _is_decimal(node: Node) -> bool:
    return node.get("logicalType") == "decimal" and node["type"] in ("bytes", "fixed")


def _digits(decimal: Node) -> list[Any]:
    return [decimal.get("precision"), decimal.get("scale", 0)]


def _logical_type(node: Node) -> Node:
    return {key: node[key] for key in ("logicalType", "precision", "scale") if key in node}


def _logical_reader(node: Node) -> Any:
    return LOGICAL_READERS.get(f"{node['type']}-{node.get('logicalType')}")


def _as_logical(node: Node, value: Any) -> Any:
    """Applies the logical type of `node`. A value that has no meaning in that type stays as it is, as at the broker."""
    if _is_decimal(node):
        return _exact_decimal(value, node.get("scale", 0)) if "precision" in node else value
    if (unit := _TIME_UNITS.get(_time_type(node))) and not 0 <= value * unit < _INSTANT_UNITS["date"]:
        return value
    read = _logical_reader(node)
    try:
        return read(value, node, None) if read else value
    except (ValueError, OverflowError, struct.error):
        return value


def _exact_decimal(unscaled: bytes, scale: int) -> Decimal:
    sign, digits, _ = Decimal(int.from_bytes(unscaled, "big", signed=True)).as_tuple()
    return Decimal((sign, digits, -scale))


def _read_as(written: Node, reader: Node) -> Node:
    """Returns a writer's type whose values get the reader's logical type."""
    return _corrected(written, partial(_as_logical, reader)) if _logical_reader(reader) else written


def _primitives(writer: Node, reader: Node) -> Pair:
    kind = reader["type"]
    if kind in ("float", "double"):
        return Pair(_corrected({"type": writer["type"]}, _to_single if kind == "float" else float), kind)
    for units in (_INSTANT_UNITS, _TIME_UNITS):
        written_unit, wanted_unit = units.get(_time_type(writer)), units.get(_time_type(reader))
        if written_unit and wanted_unit and written_unit != wanted_unit:
            return Pair(_corrected({"type": kind}, partial(_same_time, reader, written_unit, wanted_unit)), kind)
    # The other promotions keep the encoding.
    return Pair(_read_as({"type": kind}, reader), kind)


def _time_type(node: Node) -> str:
    """Returns a logical type's name, or an empty string if it is on another base type than a time of that name has."""
    name = str(node.get("logicalType"))
    return name if node["type"] == ("int" if name in ("date", "time-millis") else "long") else ""


def _same_time(reader: Node, written_unit: int, wanted_unit: int, count: int) -> Any:
    converted = count * written_unit // wanted_unit
    if not _fits(reader["type"], converted):
        raise ValueError(f"{count} overflows the unit of the reader's {reader['logicalType']}")
    return _as_logical(reader, converted)


def _fits(kind: str, number: int) -> bool:
    """Returns whether `number` is a value of the integer type `kind`."""
    limit = 1 << _INTEGER_BITS[kind] - 1
    return -limit <= number < limit


def _to_single(number: float) -> float:
    try:
        return float(struct.unpack("<f", struct.pack("<f", number))[0])
    except OverflowError:
        return math.copysign(math.inf, number)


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


class _DefaultsTooLargeError(Exception):
    """It is no `ValueError`, which would only lead to the next branch of a union."""


class _Defaults:
    """Converts the defaults of a schema from JSON, in a bounded number of steps for all of them."""

    def __init__(self, schema: ParsedSchema) -> None:
        self._schema = schema
        self._steps_left = _DEFAULT_STEPS_MAX

    def of(self, field: Node) -> Any:
        """Raises `ValueError` or `_DefaultsTooLargeError`."""
        try:
            return self._member(field, {})
        except RecursionError:
            raise _DefaultsTooLargeError("its default is nested too deeply") from None

    def _spend(self, steps: int) -> None:
        self._steps_left -= steps
        if self._steps_left < 0:
            raise _DefaultsTooLargeError(f"the reader's defaults take more than {_DEFAULT_STEPS_MAX:,} steps to expand")

    def _member(self, field: Node, record: dict[str, Any]) -> Any:
        if field["name"] in record:
            return self._value(field["type"], record[field["name"]])
        if "default" not in field:
            raise ValueError("it has no default")
        return self._value(field["type"], field["default"])

    def _value(self, given: Any, default: Any) -> Any:
        """Converts a default by the first branch whose underlying type it matches."""
        branches = self._schema.branches_of(given)
        self._spend(len(branches))
        for node in branches:
            try:
                underlying = self._underlying(node, default)
            except ValueError:
                continue
            return _as_logical(node, underlying)
        raise ValueError("its default is no value of its type")

    def _underlying(self, node: Node, default: Any) -> Any:
        if isinstance(default, str):
            self._spend((len(default) + len(node.get("symbols", ()))) // _LEN_PER_STEP)
        match node["type"], default:
            case ("null", None) | ("boolean", bool()) | ("string", str()):
                return default
            case (_, bool()):
                pass
            case ("int" | "long" as kind, int()) if _fits(kind, default):
                return default
            case ("float" | "double" as kind, int() | float() | "NaN" | "Infinity" | "-Infinity" | "INF" | "-INF"):
                return _to_single(float(default)) if kind == "float" else float(default)
            case ("enum", str()) if default in node["symbols"]:
                return default
            case ("bytes" | "fixed" as kind, str()) if kind == "bytes" or len(default) == node["size"]:
                return default.encode("latin-1")
            case ("array", list()):
                return [self._value(node["items"], item) for item in default]
            case ("map", dict()):
                return {key: self._value(node["values"], item) for key, item in default.items()}
            case ("record", dict()):
                return {field["name"]: self._member(field, default) for field in node["fields"]}
        raise ValueError(f"the default is no {node['type']}")
