"""Refuses a task that PostgreSQL could not store, or that no broker would accept.

After the commit, a refusal can no longer reach the caller. The checks follow the broker's built-in rules, and leave to it what
depends on the topic or the token.
"""

import re
from collections.abc import Callable
from functools import lru_cache

from .._errors import Refused
from .._transport.reasons import MESSAGE_TOO_LARGE, TOO_MANY_ATTRIBUTES
from .._values.attributes import PREFIX

# The broker's limits, in bytes or as a count.
_MESSAGE_LEN_MAX = (4 << 20) - (64 << 10)
_ATTRIBUTES_MAX = 10_000
_NAME_LEN_MAX = 16 << 10
_VALUE_LEN_MAX = 1 << 20
_KEY_LEN_MAX = 512
_TOPIC_LEN_MAX = 1_024
_PART_LEN_MAX = 255
# The latest delivery time, which is the end of the year 2199, and the longest duration, which is 100 years.
_TIME_MS_MAX = 7_258_118_399_999
_DURATION_MS_MAX = 36_525 * 86_400_000

# The maximum encoding overhead of one attribute, in bytes, beyond its name and value.
_ATTRIBUTE_OVERHEAD = 12
# Bytes for what the relay adds: `outbox-id`, the publish time and the schema.
_RELAY_OVERHEAD = 256

# One segment of a topic name. All non-ASCII characters pass, because the broker decides which of them are letters.
_PART = re.compile(r"[-.\w\x80-\U0010ffff]+")
NAME_RULE = "/namespace/topic, with letters, digits, `_`, `-` and `.`"


def _is_number(low: int, high: int) -> Callable[[str], bool]:
    return lambda value: bool(re.fullmatch(r"\+?[0-9]{1,40}", value)) and low <= int(value) <= high


_is_count = _is_number(1, 2**32 - 1)


def _is_rate(value: str) -> bool:
    count, _, period = value.partition("/")
    return _is_count(count) and bool(re.fullmatch(r"(0*[1-9][0-9]*)?\s*(ms|[smhd])\s*", period))


# For an attribute: the option that sets it, its check, and what the check requires.
_RULES: dict[str, tuple[str, Callable[[str], bool], str]] = {
    PREFIX + "priority": ("priority", {"urgent", "high", "normal", "bulk"}.__contains__, "urgent, high, normal or bulk"),
    PREFIX + "fairness-key": ("key", lambda value: len(value.encode()) <= _KEY_LEN_MAX, f"at most {_KEY_LEN_MAX} bytes"),
    PREFIX + "fairness-weight": ("weight", _is_count, "a positive whole number"),
    PREFIX + "concurrency": ("concurrency", _is_count, "a positive whole number"),
    PREFIX + "rate": ("rate", _is_rate, "a rate, such as 10/s, 500/m or 1/5s"),
    PREFIX + "dedup-key": ("dedup", bool, "text that is not empty"),
    PREFIX + "dedup-keep": ("keep", {"first", "latest", "once_more"}.__contains__, "first, latest or once_more"),
    PREFIX + "dedup-window-ms": ("dedup_window", _is_number(0, _DURATION_MS_MAX), "at most 100 years"),
    PREFIX + "delay-ms": ("delay", _is_number(0, _DURATION_MS_MAX), "at most 100 years"),
    PREFIX + "expires-in-ms": ("expires", _is_number(0, _DURATION_MS_MAX), "at most 100 years"),
    PREFIX + "deliver-at-ms": ("delay` or `at", _is_number(0, _TIME_MS_MAX), "a time before the year 2200"),
    PREFIX + "expires-at-ms": ("expires", _is_number(0, 2**64 - 1), "a time"),
}


def stored_len(what: str, text: str) -> int:
    """Returns the length in bytes of text that PostgreSQL can store."""
    if "\0" in text:
        raise Refused(f"{what} contains a NUL character, which PostgreSQL cannot store; remove it, or move it into the data")
    try:
        return len(text.encode())
    except UnicodeEncodeError:
        raise Refused(f"{what} contains a lone surrogate, which UTF-8 cannot encode") from None


@lru_cache(maxsize=1_024)
def check_topic(topic: str) -> None:
    """Raises `Refused` unless `topic` is a valid full name, such as `/default/jobs`."""
    if stored_len("the topic's name", topic) > _TOPIC_LEN_MAX:
        raise Refused(f"the topic's name has more than {_TOPIC_LEN_MAX} bytes")
    parts = topic.split("/")[1:]
    if len(parts) < 2 or not all(_PART.fullmatch(part) and part not in (".", "..") for part in parts):
        raise Refused(f"{topic!r} is not a topic name; write {NAME_RULE}")
    if any(len(part.encode()) > _PART_LEN_MAX for part in parts):
        raise Refused(f"topic {topic} has a part of more than {_PART_LEN_MAX} bytes")


def check_task(topic: str, payload: bytes, attributes: dict[str, str]) -> None:
    """Raises `Refused` if a task is too large, or has an invalid attribute."""
    if len(attributes) >= _ATTRIBUTES_MAX:
        raise Refused(
            f"a task for {topic} has {len(attributes)} attributes; at most {_ATTRIBUTES_MAX - 1} are allowed",
            reason=TOO_MANY_ATTRIBUTES,
        )
    size = len(payload) + _RELAY_OVERHEAD
    for name, value in attributes.items():
        size += _checked_len(name, value) + _ATTRIBUTE_OVERHEAD
    # The fairness key counts twice, because it is also sent as the routing key.
    size += len(attributes.get(PREFIX + "fairness-key", "").encode())
    if size > _MESSAGE_LEN_MAX:
        raise Refused(
            f"a task for {topic} has about {size} bytes, and the largest max_message_size is {_MESSAGE_LEN_MAX}; "
            "store the data elsewhere, and send a reference",
            reason=MESSAGE_TOO_LARGE,
        )
    expires = attributes.get(PREFIX + "expires-at-ms")
    if expires and int(attributes.get(PREFIX + "deliver-at-ms", -1)) >= int(expires):
        raise Refused("the task would expire before its delay ends, and so never run; make `expires` later")


def _checked_len(name: str, value: str) -> int:
    name_len = stored_len("the name of an attribute", name)
    if name_len > _NAME_LEN_MAX:
        raise Refused(f"the name of an attribute has {name_len} bytes; at most {_NAME_LEN_MAX} are allowed")
    value_len = stored_len(f"attribute `{name}`", value)
    if value_len > _VALUE_LEN_MAX:
        raise Refused(f"attribute `{name}` has {value_len} bytes; at most {_VALUE_LEN_MAX} are allowed")
    if rule := _RULES.get(name):
        option, is_valid, required = rule
        if not is_valid(value):
            raise Refused(f"`{option}` (attribute `{name}`) is {value[:80]!r}; it must be {required}")
    return name_len + value_len
