"""Encodes values as payloads with a content type, and decodes payloads by their schema or content type."""

from collections.abc import Mapping
from contextlib import suppress
from contextvars import ContextVar
from email.message import Message as MimeHeaders
from typing import Any

from google.protobuf.message import DecodeError
from google.protobuf.message import Message as ProtobufMessage

from .._errors import DanubeError, InvalidPayload
from .._message import decode as decode_unlabelled
from .class_labels import CLASS_LABEL, drop_copied_label, has_lookalike, label_of, read_label, sent_classes, written_classes
from .conversion import convert, restored_classes, to_json
from .json import loads
from .schema import Schema
from .unions import reads_step_log

CONTENT_TYPE = "content-type"
# Holds the real content type if the application uses `content-type` for something else than the payload's encoding.
PAYLOAD_TYPE = "x-payload-type"
JSON = "application/json"
# The type of a step's value whose dataclasses get the recorded fields back, because constructing them would change those again.
FINAL_JSON = "application/json; fields=final"
BINARY = "application/octet-stream"
# The types of stored results that explain why the handler's return value was refused, and the error that each stands for.
UNENCODABLE = "text/plain; charset=utf-8; error=unencodable"
TOO_LARGE = "text/plain; charset=utf-8; error=too-large"
REFUSALS = {UNENCODABLE: "TypeError", TOO_LARGE: "ResultTooLarge"}
# The type of the stored result of a request whose handler failed. It is `{"error": {"type", "message", "traceback"}}`.
REQUEST_FAILED = "application/json; error=request-failed"

# The payload of the running task, and its content type, which it keeps if the handler forwards or returns it.
received: ContextVar[tuple[bytes | None, str]] = ContextVar("received", default=(None, ""))


def encode(value: Any, merges_keys: bool = False) -> tuple[bytes, str]:
    """Returns a payload and its content type. Text is sent as JSON, which workers that ignore content types read correctly."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        payload, content_type = received.get()
        return bytes(value), content_type if value is payload else BINARY
    if isinstance(value, ProtobufMessage):
        return value.SerializeToString(), BINARY
    return to_json(value, merges_keys), JSON


def encode_labelled(value: Any, attributes: dict[str, str]) -> bytes:
    """Returns a payload, and records its content type in `attributes`. The application may label bytes itself."""
    payload, content_type = encode(value)
    if CLASS_LABEL in attributes and not isinstance(value, bytes):
        drop_copied_label(attributes)
    if attributes:
        drop_stale_label(value, attributes, received.get()[1])
    if content_type and attributes.setdefault(CONTENT_TYPE, content_type) != content_type and content_type == JSON:
        attributes[PAYLOAD_TYPE] = JSON
    return payload


def encode_with_classes(value: Any, attributes: dict[str, str]) -> tuple[bytes, dict[str, str]]:
    """Does what `encode_labelled` does. It also returns `attributes`, or a copy with a class label if the value needs one."""
    classes: set[type] = set()
    token = written_classes.set(classes)
    try:
        payload = encode_labelled(value, attributes)
    finally:
        written_classes.reset(token)
    if classes and any(map(has_lookalike, classes)) and (label := label_of(value, payload, attributes)):
        return payload, {CLASS_LABEL: label, **attributes}
    return payload, attributes


def drop_stale_label(value: Any, attributes: dict[str, str], own_type: str) -> None:
    """Removes a content type that was copied from the running task (`own_type`) if the new binary payload does not match it."""
    is_binary = isinstance(value, bytes | bytearray | memoryview | ProtobufMessage)
    if is_binary and own_type and content_type_of(attributes) == own_type:
        try:
            _by_content_type(encode(value)[0], own_type)
        except (ValueError, LookupError, RecursionError):
            del attributes[PAYLOAD_TYPE if attributes.get(PAYLOAD_TYPE) else CONTENT_TYPE]


def content_type_of(attributes: Mapping[str, str]) -> str:
    return attributes.get(PAYLOAD_TYPE) or attributes.get(CONTENT_TYPE) or ""


def decode_labelled(payload: bytes, attributes: Mapping[str, str], kind: Any, schema: Schema | None) -> Any:
    return decode(payload, content_type_of(attributes), kind, schema, attributes)


def decode_logged(payload: bytes, content_type: str, kind: Any) -> Any:
    """Decodes a value of a step log."""
    if content_type == FINAL_JSON:
        return decode_final(payload, kind, set())
    token = reads_step_log.set(True)
    try:
        return decode(payload, content_type, kind)
    finally:
        reads_step_log.reset(token)


def decode_final(payload: bytes, kind: Any, restored: set[type]) -> Any:
    """Decodes a value of the type `FINAL_JSON`, and adds the dataclasses whose fields it has restored to `restored`."""
    token = restored_classes.set(restored)
    try:
        return decode_logged(payload, JSON, kind)
    finally:
        restored_classes.reset(token)


def decode(
    payload: bytes, content_type: str, kind: Any = Any, schema: Schema | None = None, attributes: Mapping[str, str] | None = None
) -> Any:
    """Returns a payload's value as the type `kind`. Raises `InvalidPayload`."""
    if kind is bytes:
        return payload
    try:
        if kind is not Any and ProtobufMessage in getattr(kind, "__mro__", ()):
            return kind.FromString(payload)
        if schema:
            value = _by_schema(payload, content_type, schema)
        elif content_type:
            value = _by_content_type(payload, content_type)
        else:
            value = decode_unlabelled(payload)
            if kind is str and not isinstance(value, str):
                value = payload.decode()
    except (ValueError, LookupError, RecursionError, DecodeError) as error:
        raise InvalidPayload(f"the payload is not valid {content_type or 'data'}: {error}") from None
    token = sent_classes.set(read_label(attributes, payload, value)) if attributes and CLASS_LABEL in attributes else None
    try:
        return convert(value, kind)
    except InvalidPayload as error:
        if schema is None or schema.reader:
            raise
        origin = f"the data has version {schema.version} of schema `{schema.subject or schema.id}`"
        raise InvalidPayload(f"{error}; {origin}; to read it as another version, set `reader_version`") from None
    except RecursionError:
        raise InvalidPayload("the data is nested too deeply for its declared type") from None
    finally:
        if token:
            sent_classes.reset(token)


def _by_schema(payload: bytes, content_type: str, schema: Schema) -> Any:
    try:
        return schema.decode(payload)
    except (ValueError, DanubeError) as error:
        # The upstream clients send JSON documents under Avro schemas, and JSON is readable without access to its schema.
        if not schema.reader and (content_type == JSON or payload.lstrip()[:1] in (b"{", b"[")):
            with suppress(ValueError):
                return loads(payload)
        # A missing permission or library is not the fault of the payload, so the task may be retried.
        raise error if isinstance(error, DanubeError) else InvalidPayload(str(error)) from None


def _by_content_type(payload: bytes, content_type: str) -> Any:
    if content_type == JSON:
        return loads(payload)
    media_type = content_type.partition(";")[0].strip().lower()
    if media_type == JSON or media_type.endswith("+json"):
        return loads(payload)
    if media_type.startswith("text/"):
        headers = MimeHeaders()
        headers[CONTENT_TYPE] = content_type
        return payload.decode(headers.get_content_charset("utf-8"))
    return payload
