"""Encodes and decodes Avro payloads with fastavro. It is imported on first use."""

import io
import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from datetime import date, time
from decimal import Decimal
from typing import Any
from uuid import UUID

import fastavro
from fastavro.schema import UnknownType
from fastavro.write import LOGICAL_WRITERS

from .avro_resolution import Node, ParsedSchema, align, read_exactly
from .conversion import plain

_CONTAINER_MAGIC = b"Obj\x01"
_BESIDE_BYTES = "danube-beside-bytes"
_HIDDEN_DEFAULT = "danube-default"


class Avro:
    def __init__(self, definition: bytes, references: dict[str, bytes]) -> None:
        named: dict[str, Any] = {}

        def parse(text: bytes) -> Any:
            while True:
                try:
                    fastavro.parse_schema(_with_hidden_defaults(text), dict(named))
                    return fastavro.parse_schema(_with_hidden_defaults(text), named)
                except UnknownType as unknown:
                    parse(references.pop(unknown.name, b"") or references.popitem()[1])

        self._parsed = ParsedSchema(parse(definition), named)
        for given in _types_of(self._parsed):
            if isinstance(given, list):
                _keep_bytes_from_arrays(self._parsed, given)
            else:
                _restore_defaults(self._parsed, given)
        # The schema that reads a payload as it was written.
        self._exact = deepcopy(self._parsed)
        for given in _types_of(self._exact):
            if isinstance(given, dict):
                read_exactly(given)

    def write(self, value: Any) -> bytes:
        schema = self._parsed.root
        datum, output = plain(value, keep=(bytes, date, time, Decimal, UUID)), io.BytesIO()
        if not fastavro.validate(datum, schema, raise_errors=False):
            # The schema may have plain strings instead of logical types.
            as_text = plain(value, keep=(bytes,))
            datum = as_text if fastavro.validate(as_text, schema, raise_errors=False) else datum
            fastavro.validate(datum, schema)
        fastavro.schemaless_writer(output, schema, datum, strict_allow_default=True)
        return output.getvalue()

    def read(self, payload: bytes) -> Any:
        if payload.startswith(_CONTAINER_MAGIC):
            return self._resolve_container(payload)
        return _read_whole(payload, self._exact.root, None)

    def check(self, payload: bytes) -> None:
        try:
            self.read(payload)
        except Exception:
            if self._from_json(payload) is None:
                raise

    def reader_of(self, writer: "Avro") -> Callable[[bytes], Any]:
        """Returns a function that decodes a payload of `writer` as a value of this schema."""
        pair = align(writer._parsed, self._parsed)

        def read(payload: bytes) -> Any:
            if payload.startswith(_CONTAINER_MAGIC):
                return self._resolve_container(payload)
            try:
                return _read_whole(payload, pair.writer, pair.reader)
            except Exception:
                if (encoded := writer._from_json(payload)) is None:
                    raise
            return _read_whole(encoded, pair.writer, pair.reader)

        return read

    def _resolve_container(self, payload: bytes) -> Any:
        blocks: Any = fastavro.block_reader(io.BytesIO(payload))
        pair = align(Avro(blocks.metadata["avro.schema"].encode(), {})._parsed, self._parsed)
        records = [
            fastavro.schemaless_reader(block.bytes_, pair.writer, pair.reader)
            for block in blocks
            for _ in range(block.num_records)
        ]
        return _only_or_all(records)

    def _from_json(self, payload: bytes) -> bytes | None:
        """Encodes a matching JSON document, which the upstream clients send under Avro schemas. Returns None for other bytes."""
        if payload.lstrip()[:1] in (b"{", b"["):
            with suppress(Exception):
                return self.write(json.loads(payload))
        return None


def _types_of(schema: ParsedSchema) -> Iterator[Node | list[Any]]:
    for given in (schema.root, *schema.named.values()):
        yield from _types_in(given)


def _types_in(given: Any) -> Iterator[Node | list[Any]]:
    """Yields a type and all that it contains, except those that are given by name."""
    if isinstance(given, list):
        inner = given
    elif isinstance(given, dict):
        inner = [given.get("items"), given.get("values"), *(field["type"] for field in _fields_of(given))]
    else:
        return
    yield given
    for each in inner:
        yield from _types_in(each)


def _fields_of(given: Any) -> list[Node]:
    return given.get("fields", []) if isinstance(given, dict) and given["type"] in ("record", "error") else []


def _with_hidden_defaults(definition: bytes) -> Any:
    """Keeps fastavro from checking the defaults. Unlike the registry, it tells `1.0` from `1`."""
    root = json.loads(definition)
    for given in _types_in(root):
        for field in _fields_of(given):
            if "default" in field:
                field[_HIDDEN_DEFAULT] = field.pop("default")
    return root


def _restore_defaults(schema: ParsedSchema, node: Node) -> None:
    for field in _fields_of(node):
        if _HIDDEN_DEFAULT in field:
            field["default"] = _with_integers(schema, field["type"], field.pop(_HIDDEN_DEFAULT))


def _with_integers(schema: ParsedSchema, given: Any, default: Any) -> Any:
    """Replaces `1.0` with `1` wherever the type of a default has no floats."""
    branches = schema.branches_of(given)
    if isinstance(default, float) and default.is_integer():
        return default if any(node["type"] in ("float", "double") for node in branches) else int(default)
    for node in branches:
        if isinstance(default, list) and node["type"] == "array":
            return [_with_integers(schema, node["items"], item) for item in default]
        if isinstance(default, dict) and node["type"] == "map":
            return {key: _with_integers(schema, node["values"], item) for key, item in default.items()}
        types = {field["name"]: field["type"] for field in _fields_of(node)}
        if isinstance(default, dict) and types.keys() & default.keys():
            return {key: _with_integers(schema, types.get(key, []), item) for key, item in default.items()}
    return default


def _keep_bytes_from_arrays(schema: ParsedSchema, union: list[Any]) -> None:
    """Marks each array that shares a union with `bytes` or a `fixed`. fastavro would take bytes for an array of integers."""
    branches = schema.branches_of(union)
    sizes = [branch.get("size") for branch in branches if branch["type"] in ("bytes", "fixed")]
    for branch in branches:
        if branch["type"] == "array" and sizes:
            branch.update({"logicalType": _BESIDE_BYTES, _BESIDE_BYTES: sizes})


def _refuse_bytes(datum: Any, array: dict[str, Any]) -> Any:
    """Returns None, which is no array, if another branch takes the datum as bytes. The size of `bytes` is None."""
    is_taken = isinstance(datum, bytes) and any(size in (None, len(datum)) for size in array.get(_BESIDE_BYTES, ()))
    return None if is_taken else datum


LOGICAL_WRITERS[f"array-{_BESIDE_BYTES}"] = _refuse_bytes


def _read_whole(payload: bytes, writer: Any, reader: Any) -> Any:
    source = io.BytesIO(payload)
    datum = fastavro.schemaless_reader(source, writer, reader)
    if source.read(1):
        raise ValueError("bytes follow the Avro datum")
    return datum


def _only_or_all(records: list[Any]) -> Any:
    return records[0] if len(records) == 1 else records
