"""The fields of a published message that both a handler's context and a loop's message have."""

from datetime import UTC, datetime, timedelta
from functools import cached_property
from typing import Any

_EPOCH = datetime.fromtimestamp(0, UTC)
# The end of the year 9999. A producer may send any number as its time.
_TIME_MS_MAX = 253_402_300_799_999


def time_of(unix_ms: int) -> datetime:
    return _EPOCH + timedelta(milliseconds=min(unix_ms, _TIME_MS_MAX))


class MessageFields:
    _message: Any

    @cached_property
    def key(self) -> str | None:
        """The routing key, if the message has one."""
        return self._message.routing_key or None

    @cached_property
    def publish_time(self) -> datetime:
        """When the message was published, by its producer's clock, in UTC."""
        return time_of(self._message.publish_time)

    @cached_property
    def producer_name(self) -> str:
        return str(self._message.producer_name)

    @cached_property
    def schema_version(self) -> int | None:
        """The version of the schema that has encoded the payload, if one has."""
        return self._message.schema_version if self._message.HasField("schema_version") else None
