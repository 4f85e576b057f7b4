"""What has happened to one subscription in a round. The checks read nothing else."""

from dataclasses import dataclass, field
from typing import NamedTuple

from .plan import Subscription

FAILURES = ("nack", "raise", "crash")


class Position(NamedTuple):
    partition: str
    offset: int

    @classmethod
    def parse(cls, message_id: str) -> "Position":
        partition, _, offset = message_id.rpartition("@")
        return cls(partition, int(offset))

    def __str__(self) -> str:
        return f"{self.partition}@{self.offset}"


@dataclass(frozen=True)
class Entry:
    """A message in a partition's log."""

    position: Position
    number: int
    key: str
    kind: str
    #: The subscription whose dead letter this is a replay of.
    replayed_for: str | None = None


@dataclass(frozen=True)
class Record:
    """A line of the round's file, to which all processes append. Its order is that of real time.

    A consumer writes `saw`, `done`, `acked`, `nacked` and `refused`. The round writes:

    - `published` after it has seen a block, and before it publishes the event `number`;
    - `release` before it ends the block at `position`;
    - `seek` and `sought` around a seek to `position`;
    - `outage` and `recovered` around a fault of a broker;
    - `kill` and `leave` before it stops a consumer, and `launched` when it has started the process `pid`.
    """

    what: str
    position: Position | None = None
    pid: int = 0
    attempt: int = 0
    number: int | None = None
    fate: str = ""
    is_confirmed: bool = False
    message: str = ""


@dataclass
class History:
    subscription: Subscription
    #: The numbers of the events whose publish was confirmed.
    published: set[int]
    #: Each partition's entries, in order.
    log: list[Entry]
    records: list[Record]
    dead_letters: set[Position] = field(default_factory=set)
    #: The dead letters that existed when they were replayed.
    replayed: set[Position] = field(default_factory=set)
    #: The subscription's type in each partition at the end.
    types: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.entries = {entry.position: entry for entry in self.log}

    def passes_filter(self, entry: Entry) -> bool:
        return not self.subscription.kinds or entry.kind in self.subscription.kinds

    def is_for_another(self, entry: Entry) -> bool:
        return entry.replayed_for not in (None, self.subscription.name)

    def expected(self) -> list[Entry]:
        return [entry for entry in self.log if self.passes_filter(entry) and not self.is_for_another(entry)]

    def found(self, *whats: str) -> list[tuple[int, Record]]:
        """Returns the records of these kinds with their indexes."""
        return [(index, record) for index, record in enumerate(self.records) if record.what in whats]

    def lane(self, position: Position) -> tuple[str, ...]:
        """Returns what a message shares with those that it can hold back."""
        if self.subscription.type == "key_shared" and not self.subscription.is_ordered:
            return (position.partition, self.entries[position].key)
        return (position.partition,)

    def is_skipped(self, position: Position, before: int | None = None) -> bool:
        """Returns whether a seek, which began before the record `before`, has moved past the message."""
        seeks = [record.position for record in self.records[:before] if record.what == "seek"]
        return any(target.partition == position.partition and position.offset < target.offset for target in seeks)

    def has_outage(self, first: int, last: int) -> bool:
        """Returns whether a broker was down at any time between two records."""
        begun = sum(record.what == "outage" for record in self.records[:last])
        ended = sum(record.what == "recovered" for record in self.records[:first])
        return begun > ended
