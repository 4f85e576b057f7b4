"""Decides which rows a relay claims, their sequence numbers, and when it polls. It does no I/O and reads no clock."""

import math
import secrets
from collections import deque
from collections.abc import Sequence

from ._store import PART_ROWS, Batch, Want, part_producer

# The most rows, and the most topics, that one transaction claims.
CLAIM_ROWS = 1_000
CLAIM_TOPICS = 100
# The most bytes in a batch of several rows. With its framing, it stays below nginx's default limit of 1 MiB.
BATCH_LEN = 768 << 10
# After keeping sequence numbers for this many topics, the relay starts afresh with a new producer name.
_NUMBERED_TOPICS = 10_000
_FORMER_NAMES = 8
PARTS_MAX = math.ceil(CLAIM_ROWS / PART_ROWS)
_FIRST_BACKOFF_S = 0.05
_LAST_BACKOFF_S = 5.0
# The limit on retries per second, shared by all topics whose publishes the broker is currently refusing.
_STALLED_PER_S = 100
# The shortest time between an insert or a poll and the next poll.
_EAGER_S = 0.002
# With quick polls, a relay polls `_BUSY_SPEEDUP` times as often for `_BUSY_S` seconds after it has relayed a row.
_BUSY_S = 2.0
_BUSY_SPEEDUP = 25
# The largest share of its time that a busy relay spends listing topics, so that slow polls do not occupy the database.
_BUSY_SHARE = 1 / 3


def backoff_s(failures: int) -> float:
    return min(_LAST_BACKOFF_S, math.ldexp(_FIRST_BACKOFF_S, min(failures, 16) - 1))


def pause_s(failures: int, paused: int, *, has_stored: bool) -> float:
    """Returns the backoff of a topic whose rows the broker has refused for now, while `paused` other topics back off too.

    Their retries must leave time for the healthy topics.
    """
    return max(backoff_s(failures), 0 if has_stored else paused / _STALLED_PER_S)


def is_full(batch: Batch, want: Want) -> bool:
    """Returns whether the topic is likely to have more rows."""
    return batch.stamp.last - batch.stamp.first + 1 == want.rows or 2 * batch.size > BATCH_LEN


class Numbering:
    """A random producer name and the next sequence number of each topic. No number is used twice under one name."""

    def __init__(self) -> None:
        self.producer = _random_name()
        # This relay's former producer names. It takes over their batches without waiting for the claims to expire.
        self.former: deque[str] = deque(maxlen=_FORMER_NAMES * PARTS_MAX)
        self._next: dict[str, int] = {}

    def rename(self) -> None:
        """Switches to a new producer name.

        Call it when the table may have a batch under the current name that the relay does not track. A later batch of the same
        producer must not overtake it.
        """
        self.former.extend(part_producer(self.producer, part) for part in range(PARTS_MAX))
        self.producer, self._next = _random_name(), {}

    def wants(self, topics: Sequence[str]) -> list[Want]:
        """Divides the row limit of one claim equally among the topics, and gives each its next sequence number."""
        if len(self._next) >= _NUMBERED_TOPICS:
            self.rename()
        return [Want(topic, self._next.get(topic, 1), CLAIM_ROWS // len(topics)) for topic in topics]

    def use(self, batch: Batch) -> None:
        self._next[batch.stamp.topic] = batch.stamp.last + 1


def _random_name() -> str:
    return f"outbox-{secrets.token_hex(12)}"


class Polls:
    """Schedules the polls of the outbox table.

    After an insert whose commit the relay will not be told of, it polls quickly at first, and then backs off.
    """

    def __init__(self, interval_s: float) -> None:
        self.due = -math.inf
        self._interval_s = interval_s
        self._inserted_at = -math.inf
        # The number of rows that this process has reported as inserted, and that the relay has not claimed yet.
        self._awaited = 0
        self._busy_until = -math.inf
        # How long the latest poll has taken to list the topics.
        self._listing_s = 0.0

    def hurry(self, now: float) -> None:
        self.due = min(self.due, now)

    def inserted(self, now: float, rows: int) -> None:
        self._inserted_at = now
        self._awaited += rows
        self.hurry(now + _EAGER_S)

    def begin(self, now: float) -> None:
        eager_s = max(_EAGER_S, (now - self._inserted_at) / 2)
        if eager_s >= self._interval_s:
            self._awaited = 0
        self.due = now + (eager_s if self._awaited else self._interval_s)
        if now < self._busy_until:
            self.hurry(now + self._busy_interval_s())
        self._listing_s = 0.0

    def listed(self, duration_s: float) -> None:
        self._listing_s += duration_s

    def relayed(self, now: float) -> None:
        """Shortens the poll interval for a while after rows were relayed, because more are likely to follow."""
        self._busy_until = now + _BUSY_S
        self.hurry(now + self._busy_interval_s())

    def found(self, rows: int) -> None:
        self._awaited = max(0, self._awaited - rows)

    def _busy_interval_s(self) -> float:
        return max(_EAGER_S, self._interval_s / _BUSY_SPEEDUP, self._listing_s / _BUSY_SHARE)
