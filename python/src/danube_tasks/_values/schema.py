"""Encodes and decodes payloads by one version of a registered schema. Each format's library is imported on first use."""

import importlib.util
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf.message import Message as ProtobufMessage

from .._errors import DanubeError
from .conversion import plain, to_json

if TYPE_CHECKING:
    from .avro import Avro

# The limit on the part of an error that a library has written, and that may quote the data.
_REASON_LEN_MAX = 700


@dataclass(frozen=True)
class Format:
    write: Callable[[Any], bytes]
    read: Callable[[bytes], Any]
    content_type: str = "application/octet-stream"
    check: Callable[[bytes], Any] | None = None
    """Raises unless a payload matches, where `read` does not decide that. For JSON Schema, it returns the document."""
    avro: "Avro | None" = None
    is_usable: bool = True


@dataclass(frozen=True)
class Schema:
    """`encode` and `decode` raise `ValueError` if the data does not match, and `DanubeError` if the schema is unusable."""

    id: int
    version: int
    subject: str
    format: Format
    reader: "Schema | None" = None
    """The version whose values `decode` returns, if the option `reader_version` has chosen one."""
    missing_reader: str = ""
    """Why the version that `reader_version` names was not found. It may yet be registered."""
    remedy: str = ""
    """What to add to the error for data that does not match."""

    def encode(self, value: Any) -> bytes:
        """Encodes a value. Bytes and generated Protobuf messages count as encoded."""
        if isinstance(value, ProtobufMessage):
            value = value.SerializeToString()
        return bytes(value if isinstance(value, bytes | bytearray | memoryview) else self._apply(self.format.write, value))

    def decode(self, payload: bytes) -> Any:
        return self._apply(self.format.read, payload)

    def check(self, payload: bytes) -> None:
        self._apply(self.format.check or self.format.read, payload)

    def fits(self, value: Any) -> bool:
        """Returns whether a value, or an encoded payload, matches."""
        try:
            if isinstance(value, bytes | bytearray | memoryview):
                self.check(bytes(value))
            else:
                self.encode(value)
        except (ValueError, DanubeError):
            return False
        return True

    def _apply(self, function: Callable[[Any], Any], argument: Any) -> Any:
        try:
            return function(argument)
        except DanubeError:
            raise
        except Exception as error:
            reason = (str(error) or type(error).__name__)[:_REASON_LEN_MAX]
            problem = f"the data does not match version {self.version}"
            if self.reader:
                problem = f"the data of version {self.version} cannot be read as version {self.reader.version}"
            raise ValueError(f"{problem} of schema `{self.subject}`: {reason}{self.remedy}") from None


def resolved(writer: Schema, reader: Schema) -> Schema:
    """Returns a schema that decodes the payloads of `writer` as values of `reader`. It blocks."""
    read = reader.format.read
    if reader.format.avro and writer.format.avro:
        try:
            read = reader.format.avro.reader_of(writer.format.avro)
        except Exception as error:
            read = unusable(f"cannot apply `reader_version` to schema `{reader.subject}`: {error}").read
    elif reader.format.avro:
        # Avro cannot be decoded without the writer's schema.
        read = writer.format.read if not writer.format.is_usable else _refuse_other_type
    elif check := reader.format.check:
        read = check
    return replace(writer, format=replace(writer.format, read=read), reader=reader)


def _refuse_other_type(payload: bytes) -> NoReturn:
    raise ValueError("only the reader's version is an Avro schema")


def unusable(reason: str) -> Format:
    """Returns a format that fails when it is used, so that code that reads only the raw payload still runs."""

    def fail(_: Any) -> NoReturn:
        raise DanubeError(reason)

    return Format(fail, fail, is_usable=False)


def compile_schema(found: Any) -> Schema:
    """Builds a schema from a `GetSchemaResponse`. It blocks."""
    compilers = {"avro": _avro, "json_schema": _json_schema, "protobuf": _protobuf}
    try:
        if found.schema_type in compilers:
            compiled = compilers[found.schema_type](found.definition, dict(found.references))
        elif found.schema_type == "string":
            compiled = Format(str.encode, bytes.decode, "text/plain; charset=utf-8")
        else:
            compiled = Format(_require_bytes, bytes)
    except Exception as error:
        compiled = unusable(f"cannot load schema `{found.subject}`: {error}")
    return Schema(found.schema_id, found.version, found.subject, compiled)


def _require_bytes(value: Any) -> NoReturn:
    raise TypeError(f"expected bytes, got {type(value).__name__}")


def _avro(definition: bytes, references: dict[str, bytes]) -> Format:
    from .avro import Avro

    avro = Avro(definition, references)
    return Format(avro.write, avro.read, check=avro.check, avro=avro)


def _json_schema(definition: bytes, references: dict[str, bytes]) -> Format:
    import jsonschema
    from referencing import Registry, Resource
    from referencing.jsonschema import DRAFT202012

    # With a registry of its own, the validator never downloads a `$ref`.
    resources = [(name, Resource.from_contents(json.loads(text), DRAFT202012)) for name, text in references.items()]
    document = json.loads(definition)
    validator = jsonschema.validators.validator_for(document)(document, registry=Registry().with_resources(resources))

    def read_valid(payload: bytes) -> Any:
        value = json.loads(payload)
        if error := jsonschema.exceptions.best_match(validator.iter_errors(value)):
            raise ValueError(f"{error.json_path}: {error.message}")
        return value

    def write(value: Any) -> bytes:
        payload = to_json(value)
        read_valid(payload)
        return payload

    return Format(write, json.loads, "application/json", check=read_valid)


def _protobuf(definition: bytes, references: dict[str, bytes]) -> Format:
    pool = descriptor_pool.DescriptorPool()
    files = _run_protoc(definition, references)
    for file in files:
        pool.Add(file)
    marked = re.search(rb"//\s*danube:root=\.?([\w.]+)", definition)
    name = marked[1].decode() if marked else files[-1].message_type[0].name
    package = files[-1].package and files[-1].package + "."
    root = message_factory.GetMessageClass(pool.FindMessageTypeByName(package + name.removeprefix(package)))
    return Format(
        lambda value: json_format.ParseDict(plain(value), root(), descriptor_pool=pool).SerializeToString(),
        lambda payload: _protobuf_value(root.FromString(payload)),
    )


def _run_protoc(definition: bytes, references: dict[str, bytes]) -> Any:
    """Returns the file descriptors of the imports, followed by that of the definition."""
    if not importlib.util.find_spec("grpc_tools"):
        raise ImportError("use a generated Protobuf class as the data type, or install `danube-tasks[protobuf]`")
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory).resolve()
        for name, text in {**references, "danube-root.proto": definition}.items():
            file = (home / name).resolve()
            if not file.is_relative_to(home):
                raise ValueError(f"the import {name!r} is not a relative path")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(b"\n".join(text.splitlines()))
        # The directory holds files from the registry, so it must not become the working directory of an interpreter.
        arguments = [f"-I{home}", "--include_imports", f"-o{home / 'danube-root.binpb'}", str(home / "danube-root.proto")]
        ran = subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *arguments], capture_output=True, text=True, timeout=60)
        if ran.returncode:
            raise ValueError(ran.stderr)
        return descriptor_pb2.FileDescriptorSet.FromString((home / "danube-root.binpb").read_bytes()).file


def _protobuf_value(value: Any, field: Any = None) -> Any:
    """Converts a message to a dict. Unlike in the JSON mapping, integers and bytes keep their types, and defaults are present."""
    if isinstance(value, ProtobufMessage):
        if value.DESCRIPTOR.file.package == "google.protobuf":
            return json_format.MessageToDict(value, descriptor_pool=value.DESCRIPTOR.file.pool)
        return {
            member.name: _protobuf_value(getattr(value, member.name), member)
            if not member.has_presence or value.HasField(member.name)
            else None
            for member in value.DESCRIPTOR.fields
        }
    if isinstance(value, str | bytes | int | float):
        symbol = field.enum_type and field.enum_type.values_by_number.get(value)
        return symbol.name if symbol else value
    if hasattr(value, "items"):
        return {key: _protobuf_value(item, field.message_type.fields_by_name["value"]) for key, item in value.items()}
    return [_protobuf_value(item, field) for item in value]
