"""Encodes an outgoing value by its topic's schema, and explains a mismatch. It makes no request."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._errors import DanubeError, Refused
from .._transport.io import log
from .._values.codec import CONTENT_TYPE, PAYLOAD_TYPE
from .._values.schema import Schema


class NeedsOlderVersions(Exception):
    """A value does not match. The caller must look the schema up with its older versions, and try again."""


@dataclass
class TopicSchema:
    """The result of one lookup of the schema that applies to a producer."""

    schema: Schema
    is_enforced: bool
    older: Sequence[Schema] | None = ()
    """The versions that a mismatch may suggest, newest first. None means that they have not been fetched."""
    has_warned_of_bytes: bool = False
    has_warned_of_mismatch: bool = False

    def encode(self, topic: str, value: Any, option: str = "schema_version") -> bytes:
        """Returns the payload. Raises `ValueError`, `NeedsOlderVersions`, or `DanubeError` if the schema is unusable.

        The `ValueError` suggests the `option` if an older version fits.
        """
        try:
            payload = self.schema.encode(value)
            if isinstance(value, bytes) and not self.is_enforced:
                self.schema.decode(payload)
        except ValueError as error:
            raise ValueError(self._explained(error, value, option)) from None
        if isinstance(value, bytes | bytearray | memoryview) and not self.has_warned_of_bytes:
            self._check_bytes(topic, payload, option)
        return payload

    def _check_bytes(self, topic: str, payload: bytes, option: str) -> None:
        try:
            self.schema.check(payload)
        except ValueError as error:
            problem = self._explained(error, payload, option)
            self.has_warned_of_bytes = True
            log.warning("bytes for %s count as encoded and are sent unchanged, but readers may fail: %r", topic, problem)
        except DanubeError:
            # A producer of bytes need not have the library that loads their schema.
            pass

    def _explained(self, error: ValueError, value: Any, option: str) -> str:
        if self.older is None:
            raise NeedsOlderVersions from None
        for schema in self.older:
            if schema.fits(value):
                return f"{error}; it fits version {schema.version}, which `{option}={schema.version}` selects"
        return str(error)


class TaskSchema(NamedTuple):
    """The result of a lookup for a task that a unary call or a step log entry will carry."""

    setting: TopicSchema | None
    is_told: bool = False
    """See `Registry.is_told`."""

    def apply(self, topic: str, message: Any, value: Any, option: str = "schema_version") -> None:
        """Encodes a message if its schema is enforced. Raises `Refused` or `NeedsOlderVersions`."""
        enforce_schema(topic, message, value, self.setting, option)
        if self.is_told:
            mark_if_unencoded(message)


def mark_if_unencoded(message: Any) -> None:
    """Has a topic that has begun to enforce a schema refuse a message without one, instead of giving it that schema's id."""
    if not message.HasField("schema_id"):
        message.schema_version = 0


def set_encoded(message: Any, payload: bytes, schema: Schema) -> None:
    """Gives a message the payload that `schema` has encoded."""
    message.payload, message.schema_id, message.schema_version = payload, schema.id, schema.version
    message.attributes[PAYLOAD_TYPE if PAYLOAD_TYPE in message.attributes else CONTENT_TYPE] = schema.format.content_type


def enforce_schema(topic: str, message: Any, value: Any, setting: TopicSchema | None, option: str = "schema_version") -> None:
    """Encodes a message if its schema is enforced. Raises `Refused` or `NeedsOlderVersions`."""
    if setting and setting.is_enforced:
        try:
            set_encoded(message, setting.encode(topic, value, option), setting.schema)
        except (ValueError, DanubeError) as error:
            raise Refused(f"{topic}: {error}") from None


def prefer_schema(topic: str, message: Any, value: Any, setting: TopicSchema) -> None:
    """Encodes a message if it matches a schema that is not enforced, and else warns. Raises `NeedsOlderVersions`."""
    try:
        set_encoded(message, setting.encode(topic, value), setting.schema)
    except (ValueError, DanubeError) as error:
        if not setting.has_warned_of_mismatch:
            setting.has_warned_of_mismatch = True
            log.warning("%s does not enforce its schema, so a message is sent without it: %r", topic, str(error))
