"""The exception with which a handler asks for a later attempt."""

import time
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from ._errors import DanubeError
from ._message import unix_ms
from ._values.duration import Duration, millis

# The cap on a delay. A `Retry-After` header may ask for any delay, and the broker refuses one that is too long.
_LONGEST_MS = 365 * 86_400_000


class Retry(DanubeError):
    """Raised by a handler to fail its attempt, and to have the next one wait for `delay` in place of the backoff.

    `delay` is a duration, a `datetime`, or the text of a `Retry-After` header. With None, or with text that is none of these, the
    queue's backoff applies.
    """

    delay: float | None = None
    """The time until the next attempt in seconds, or None for the queue's backoff."""

    def __init__(self, message: str = "", *, delay: Duration | datetime | None = None) -> None:
        if not isinstance(message, str):
            raise TypeError(f"the first argument of Retry is a message; for a delay, write Retry(delay={message!r})")
        delay_ms = None if delay is None else _delay_ms(delay)
        self.delay = None if delay_ms is None else min(delay_ms, _LONGEST_MS) / 1000
        default = "try again later" if self.delay is None else f"try again in {self.delay:.10g} s"
        ignored = f" (ignored the delay {delay!r:.100})" if delay and delay_ms is None else ""
        super().__init__((message or default) + ignored)


def _delay_ms(delay: Duration | datetime) -> int | None:
    if isinstance(delay, datetime):
        return _until(unix_ms(delay))
    with suppress(ValueError, OverflowError):
        return millis(delay)
    with suppress(ValueError, OverflowError):
        moment = parsedate_to_datetime(str(delay))
        return _until(unix_ms(moment.replace(tzinfo=moment.tzinfo or UTC)))
    with suppress(ValueError, OverflowError):
        return _until(unix_ms(str(delay)))
    return None


def _until(at_ms: int) -> int:
    return max(0, at_ms - int(1000 * time.time()))
