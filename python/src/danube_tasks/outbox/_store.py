"""The interface that the relay needs from a database.

A relay claims a batch of rows by *stamping* them: it writes a producer name and sequence numbers, by which the broker
deduplicates. A row is waiting, stamped (`producer` is set), relayed (`task`) or refused (`error`). Only a stamped row has
`producer`, `sequence`, `principal`, `claimed_until`, `taken_over`, `schema_id` and `schema_version`. A row's *ticket* is the UUID
that `submit` returns. As an exception, a refused row has `claimed_until` too: the time at which it is tried again.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

# How long a row that was submitted with `track` stays after its task has ended, in seconds.
KEPT_S = 24 * 3600
# A refused row is tried again after as long as it has existed, but within these bounds, in seconds.
RETRY_S_MIN = 5
RETRY_S_MAX = 600
# The most rows of a batch that share a producer name. The broker remembers 64 contiguous ranges of a producer's stored messages,
# so it recognizes all duplicates in a retry even if every other row is refused.
PART_ROWS = 128


def part_producer(producer: str, part: int) -> str:
    return f"{producer}.{part}" if part else producer


@dataclass(frozen=True, slots=True)
class Stamp:
    """Names a batch: the rows with this producer and topic, and a sequence number from `first` to `last`."""

    producer: str
    topic: str
    first: int
    last: int
    # If true, each group of `PART_ROWS` rows has its own producer name. Other relays see these groups as separate batches.
    is_divided: bool = False

    def producer_of(self, sequence: int) -> str:
        return part_producer(self.producer, (sequence - self.first) // PART_ROWS) if self.is_divided else self.producer

    def parts(self) -> list["Stamp"]:
        """Splits the batch into consecutive ranges of rows, one for each of its producer names."""
        if not self.is_divided:
            return [self]
        firsts = range(self.first, self.last + 1, PART_ROWS)
        return [Stamp(self.producer_of(first), self.topic, first, min(first + PART_ROWS - 1, self.last)) for first in firsts]


@dataclass(frozen=True, slots=True)
class Batch:
    stamp: Stamp
    principal: str
    # The bytes of the batch's payloads, attributes and keys. `Store.claim` adds `NAMED_ROW_COST` for each row with a task name.
    size: int


@dataclass(frozen=True, slots=True)
class Want:
    """Asks for up to `rows` of a topic's oldest waiting rows, numbered from `first`."""

    topic: str
    first: int
    rows: int

    def stamp(self, producer: str, found_rows: int) -> Stamp:
        return Stamp(producer, self.topic, self.first, self.first + found_rows - 1, is_divided=found_rows > PART_ROWS)


@dataclass(slots=True)
class Row:
    sequence: int
    ticket: str
    key: str | None
    # The task's attributes, as JSON text.
    attributes: str
    payload: bytes
    # The bytes of `key`, `attributes` and `payload`. If they exceed the limit of `Store.read`, those three fields are empty.
    size: int
    schema_subject: str | None
    schema_id: int | None
    schema_version: int | None


@dataclass(frozen=True, slots=True)
class Stored:
    task: str
    # The Unix time at which a delayed task is due, or 0.
    due_s: int = 0


@dataclass(frozen=True, slots=True)
class Ending:
    """The outcomes of a batch's rows, by sequence number.

    The claim on every row is cleared, so a row that is neither in `stored` nor in `refused` waits to be claimed again.
    """

    stamp: Stamp
    # The rows whose messages the broker has stored. They are deleted, unless `track` is set. A tracked row gets its task id, and
    # is `overdue` `KEPT_S` from now or from its due time. Its payload is cleared, except for a Django task.
    stored: dict[int, Stored] = field(default_factory=dict)
    refused: dict[int, str] = field(default_factory=dict)
    # If true, the outcomes are not written if another relay has taken the batch over meanwhile.
    needs_first_claim: bool = False


@dataclass(frozen=True, slots=True)
class Refusal:
    """The refused rows of a topic, and the error of the latest."""

    topic: str
    rows: int
    error: str


@dataclass(frozen=True, slots=True)
class Status:
    waiting: int
    claimed: int
    refused: int
    # The age of the oldest row that is waiting, claimed or refused.
    oldest_s: float | None
    refusals: list[Refusal]


@dataclass(frozen=True, slots=True)
class Requeued:
    rows: int
    # The id of the last row that was examined, or 0 if no more refused rows follow.
    last_id: int


class Store(Protocol):
    """The relay's access to the outbox table.

    Each method is one short transaction, and may raise anything. The next call then connects again. One thread makes all calls
    but `interrupt`. Times come from the database's clock.
    """

    # Whether the database tolerates a busy relay polling it every few milliseconds. Polls also write to it.
    allows_quick_polls: bool

    def waiting_topics(self, start: str, limit: int) -> list[str]:
        """Returns the topics that have waiting rows, in ascending order from `start` on, inclusive."""

    def claim(self, producer: str, principal: str, wants: Sequence[Want], size: int, claim_s: float) -> list[Batch]:
        """Claims and numbers a batch of each topic's waiting rows, by `id`. Only a batch of one row may exceed `size` bytes."""

    def expired(self, producers: Sequence[str], limit: int) -> list[Batch]:
        """Returns the batches whose claim has expired or whose producer is listed, oldest first."""

    def take_over(self, stamps: Sequence[Stamp], producers: Sequence[str], claim_s: float) -> list[Stamp]:
        """Claims the given batches if they still count as `expired`. Marks them as `taken_over`, and returns those claimed."""

    def renew(self, stamps: Sequence[Stamp], claim_s: float) -> list[Stamp]:
        """Extends the claims on the batches to `claim_s` seconds from now. Returns the batches that still have rows."""

    def read(self, stamps: Sequence[Stamp], row_size_max: int) -> list[list[Row]]:
        """Returns the rows of each batch, in the order of `sequence`."""

    def pin_schema(self, stamp: Stamp, sequences: Sequence[int], schema_id: int, version: int) -> None:
        """Sets the schema of the batch's rows that have one of these sequence numbers and no `schema_id`."""

    def finish(self, endings: Sequence[Ending]) -> list[Stamp]:
        """Writes the outcomes of batches. Skips and returns those with `needs_first_claim` that another relay has taken over."""

    def overdue(self, limit: int) -> dict[int, str]:
        """Returns the task id of each relayed row whose `kept_until` has passed, by the row's id."""

    def purge(self, kept_s: Mapping[int, float]) -> None:
        """Keeps each of these relayed rows for so many more seconds, or deletes it if that is 0."""

    def requeue(self, after_id: int, limit: int) -> Requeued:
        """Examines the next `limit` refused rows, and queues those again whose backoff has ended. They keep their age."""

    def status(self) -> Status: ...

    def retry(self, topics: Sequence[str] = (), tickets: Sequence[str] = ()) -> int:
        """Queues refused rows again, as if they were new, and returns their number. An empty filter selects all."""

    def interrupt(self) -> None:
        """Makes a call that hangs on another thread fail, if it can."""

    def close(self) -> None:
        """Closes the connection."""


class Connection(Protocol):
    """A connection to PostgreSQL in autocommit mode that prepares no statements. `PostgresStore` sends BEGIN and COMMIT."""

    def execute(self, sql: str, parameters: Sequence[object] | None = None) -> list[tuple[object, ...]]:
        """Returns the last statement's rows, if any. Placeholders are `%s`. With parameters, `sql` has only one statement."""

    def fileno(self) -> int:
        """Returns the descriptor of the socket."""

    def close(self) -> None: ...
