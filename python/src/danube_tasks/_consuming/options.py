"""Checks the options with which a worker or a loop joins a subscription, and converts them to fields of `OpenConsumer`."""

from collections.abc import Iterable
from datetime import date
from typing import Any, Literal

from .._errors import Refused
from .._message import choice, unix_ms, whole

SubscriptionType = Literal["shared", "exclusive", "failover", "key_shared", "keep"]

_WIRE_TYPES = {"shared": "SHARED", "exclusive": "EXCLUSIVE", "failover": "FAILOVER", "keyshared": "KEY_SHARED"}
# By the number in the protocol.
TYPE_NAMES = ("shared", "exclusive", "failover", "key_shared")


def consumer_fields(kind: str | None, start: str | int | date | None, key_filters: Iterable[str] | None) -> dict[str, Any]:
    """Returns the fields for these options. Without a type, the consumer takes that of its subscription."""
    fields = _type_fields(kind)
    fields["start"] = _position(whole(start))
    fields["key_filters"] = checked_filters(key_filters)
    if fields["key_filters"] and fields.get("type") != "KEY_SHARED":
        raise ValueError('`key_filters` needs type="key_shared"')
    return fields


def check_start(fields: dict[str, Any], topic: str, partitions: list[str]) -> None:
    """Refuses an offset as the start in several partitions. The broker cannot, because each is joined by its own name."""
    if len(partitions) > 1 and "offset" in (fields.get("start") or {}):
        remedy = f"name one, such as `{partitions[0]}`, or give a time"
        raise Refused(f"topic `{topic}` has partitions, each with its own offsets; {remedy}")


def checked_filters(key_filters: Iterable[str] | None) -> tuple[str, ...]:
    if key_filters is None:
        return ()
    if isinstance(key_filters, Iterable) and not isinstance(key_filters, str | bytes):
        filters = tuple(key_filters)
        if all(isinstance(pattern, str) for pattern in filters):
            return filters
    raise TypeError(f'`key_filters` takes a list of patterns, such as ["eu-*"], not {key_filters!r}')


def has_one_active_consumer(fields: dict[str, Any]) -> bool:
    return fields.get("type") in ("EXCLUSIVE", "FAILOVER")


def _type_fields(kind: str | None) -> dict[str, Any]:
    name = "keep" if kind is None else choice(kind).replace("_", "")
    if name == "keep":
        # Without this, a broker of 0.4.0 would make the subscription shared.
        return {"kept_types": list(_WIRE_TYPES.values())}
    if name not in _WIRE_TYPES:
        raise ValueError(f"{kind!r} is not shared, exclusive, failover, key_shared or keep")
    return {"type": _WIRE_TYPES[name]}


def _position(start: str | int | date | None) -> dict[str, int] | None:
    if start is None:
        return None
    if isinstance(start, int):
        if not 0 <= start < 1 << 64:
            raise ValueError(f'start is {start}; it must be "earliest", "latest", a time, or an offset from 0')
        return {"offset": start}
    if isinstance(start, str) and start.lower() in ("earliest", "latest"):
        return {start.lower(): True}
    return {"time": unix_ms(start)}
