"""Checks the attributes that the application sets by hand."""

from collections.abc import Mapping
from difflib import get_close_matches
from functools import lru_cache

from .._transport.io import log

PREFIX = "x-danube-"
_TIMES = ("deliver-at-ms", "expires-at-ms", "deadline-ms")
_NAMES = (
    *_TIMES,
    *("fairness-key", "fairness-weight", "concurrency", "rate", "compute-cost-units", "priority"),
    *("ancestors", "delay-ms", "expires-in-ms"),
    *("dedup-key", "dedup-keep", "dedup-window-ms", "root-msg-id", "parent-msg-id", "reply-to", "correlation-id"),
)
# The number of digits of a Unix time in seconds, from 2001 to 2286.
_SECONDS_DIGITS = 10


class InheritedKey(str):
    """A fairness key inherited from the parent task. It is not used for routing, or all children would share a partition."""


def checked(given: Mapping[str, str] | None) -> dict[str, str]:
    """Returns a copy. Raises `TypeError` for anything but text, and warns about likely mistakes."""
    attributes = dict(given or {})
    for name, value in attributes.items():
        # Protobuf takes UTF-8 bytes as text.
        if not (isinstance(name, str | bytes) and isinstance(value, str | bytes)):
            raise TypeError(f"the name and the value of attribute {name!r} must be text; convert them with str()")
        if isinstance(name, str) and name.lower().startswith(PREFIX):
            _warn_once(name, len(value) == _SECONDS_DIGITS and value.isdigit())
    return attributes


@lru_cache(maxsize=256)
def _warn_once(name: str, looks_like_seconds: bool) -> None:
    for meant in get_close_matches(name.lower().removeprefix(PREFIX), _NAMES, n=1, cutoff=0.85):
        if name != PREFIX + meant:
            log.warning("attribute %r has no effect; did you mean %r?", name, PREFIX + meant)
        elif meant in _TIMES and looks_like_seconds:
            log.warning("attribute %r seems to be in seconds; it takes Unix milliseconds", name)
