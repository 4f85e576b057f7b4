"""Reads Avro data with Apache's `avro` package, which neither library uses.

Its `DatumReader` decodes, skips and matches fields, and fills in defaults. It lacks the rules of the specification that the
subclass adds: aliases, enum defaults, the conversion of promoted values, and the defaults of bytes and of logical types.
"""

import functools
import io
from types import SimpleNamespace
from typing import Any

import avro.schema
from avro.errors import AvroException, SchemaResolutionException
from avro.io import BinaryDecoder, BinaryEncoder, DatumReader, DatumWriter
from avro.schema import NamedSchema, RecordSchema, Schema, UnionSchema

from .formats import Mismatch
from .values import Single

PROMOTIONS = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}

parse = functools.lru_cache(maxsize=64)(avro.schema.parse)


def read(payload: bytes, writer: str, reader: str) -> Any:
    source = io.BytesIO(payload)
    try:
        value = Reader(parse(writer), parse(reader)).read(BinaryDecoder(source))
    except (AvroException, UnicodeDecodeError) as error:
        raise Mismatch(str(error).partition("\n")[0]) from error
    if source.read(1):
        raise Mismatch("bytes follow the datum")
    return value


class Reader(DatumReader):
    def read_data(self, writer: Schema, reader: Schema, decoder: BinaryDecoder) -> Any:
        if isinstance(writer, UnionSchema):
            return self.read_union(writer, reader, decoder)
        reader = _matching_branch(writer, reader)
        match writer.type:
            case "record":
                return self.read_record(_with_readers_names(writer, reader), reader, decoder)
            case "array":
                return self.read_array(writer, reader, decoder)
            case "map":
                return self.read_map(writer, reader, decoder)
        value = super().read_data(writer, writer, decoder)
        if writer.type == "enum" and value not in reader.symbols:
            if reader.default is None:
                raise SchemaResolutionException(f"the reader lacks the symbol {value}")
            return reader.default
        return _promoted(value, reader.type)

    def _read_default_value(self, schema: Schema, default: Any) -> Any:
        if schema.type in ("bytes", "fixed"):
            default = default.encode("latin-1")
        if not getattr(schema, "logical_type", None):
            return _promoted(super()._read_default_value(schema, default), schema.type)
        encoded = io.BytesIO()
        DatumWriter(parse(f'"{schema.type}"')).write(default, BinaryEncoder(encoded))
        return DatumReader(schema).read(BinaryDecoder(io.BytesIO(encoded.getvalue())))


def _matching_branch(writer: Schema, reader: Schema) -> Schema:
    """Prefers the writer's own type to a promotion, as Apache's Java implementation does."""
    branches = reader.schemas if isinstance(reader, UnionSchema) else [reader]
    matching = [branch for branch in branches if _is_same_type(writer, branch)]
    matching += [branch for branch in branches if branch.type in PROMOTIONS.get(writer.type, ())]
    if not matching:
        raise SchemaResolutionException(f"the reader has no type for the writer's {writer.type}")
    return matching[0]


def _is_same_type(writer: Schema, reader: Schema) -> bool:
    if writer.type != reader.type:
        return False
    if not isinstance(writer, NamedSchema):
        return True
    names = [name.rpartition(".")[2] for name in [reader.name, *reader.props.get("aliases", [])]]
    return writer.name in names and writer.props.get("size") == reader.props.get("size")


def _with_readers_names(writer: RecordSchema, reader: RecordSchema) -> SimpleNamespace:
    """Applies aliases as the specification describes them, by rewriting the writer's schema."""
    names = {alias: field.name for field in reader.fields for alias in field.props.get("aliases", [])}
    fields = [SimpleNamespace(name=names.get(field.name, field.name), type=field.type) for field in writer.fields]
    return SimpleNamespace(fields=fields, fields_dict={field.name: field for field in fields})


def _promoted(value: Any, kind: str) -> Any:
    match kind, value:
        case "float", _:
            return Single(value)
        case "double", _:
            return float(value)
        case "string", bytes():
            return value.decode()
        case "bytes", str():
            return value.encode()
    return value
