"""Encodes and decodes Avro payloads with fastavro. It is imported on first use."""

import io
import json
from collections.abc import Callable
from contextlib import suppress
from datetime import date, time
from decimal import Decimal
from typing import Any
from uuid import UUID

import fastavro
from fastavro.schema import UnknownType
from fastavro.write import LOGICAL_WRITERS

from .avro_resolution import ParsedSchema, align
from .conversion import plain

_CONTAINER_MAGIC = b"Obj\x01"
_BESIDE_BYTES = "danube-beside-bytes"


class Avro:
    def __init__(self, definition: bytes, references: dict[str, bytes]) -> None:
        named: dict[str, Any] = {}

        def parse(text: bytes) -> Any:
            while True:
                try:
                    fastavro.parse_schema(json.loads(text), dict(named))
                    return fastavro.parse_schema(json.loads(text), named)
                except UnknownType as unknown:
                    parse(references.pop(unknown.name, b"") or references.popitem()[1])

        self._parsed = ParsedSchema(parse(definition), named)
        for given in (self._parsed.root, *named.values()):
            _keep_bytes_from_arrays(self._parsed, given)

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
        return _read_whole(payload, self._parsed.root, None)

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


def _keep_bytes_from_arrays(schema: ParsedSchema, given: Any) -> None:
    """Marks each array that shares a union with `bytes` or a `fixed`. fastavro would take bytes for an array of integers."""
    if isinstance(given, list):
        branches = schema.branches_of(given)
        sizes = [branch.get("size") for branch in branches if branch["type"] in ("bytes", "fixed")]
        for branch in branches:
            if branch["type"] == "array" and sizes:
                branch.update({"logicalType": _BESIDE_BYTES, _BESIDE_BYTES: sizes})
        inner = given
    elif isinstance(given, dict):
        inner = [given.get("items"), given.get("values"), *(field["type"] for field in given.get("fields", ()))]
    else:
        return
    for each in inner:
        _keep_bytes_from_arrays(schema, each)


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
