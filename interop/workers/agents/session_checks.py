"""Judges a session by what its senders and handlers have noted, never by the step log.

A chain is a task and its successors. A session has one chain after another under its name.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

#: A long run proves nothing about these unless each has happened.
REQUIRED = (
    "sessions continued",
    "sessions ended",
    "sessions restarted by an untaken signal",
    "messages passed on to a successor",
)


@dataclass(frozen=True)
class Note:
    what: str
    """`began`, `applied` or `left` from a session's task, and `deferred` from the task that follows a chain."""
    task: str
    chain: str
    """The id of its first task."""
    position: int
    """How many messages the chain had applied."""
    value: Any

    @property
    def place(self) -> tuple[str, str, int]:
        """Is equal for a note and its repeats in replays."""
        return self.what, self.task, self.position if self.what == "applied" else 0


@dataclass
class Session:
    name: str
    notes: list[Note] = field(default_factory=list)
    """In the order in which they were written, by any worker."""
    accepted: dict[str, int] = field(default_factory=dict)
    """Each message as `SENDER/NUMBER`, with the number of notes that existed just after the broker had accepted it."""
    results: dict[str, str] = field(default_factory=dict)
    """What `result` has returned for each chain."""
    listed_together: set[str] = field(default_factory=set)
    """Tasks of this name that a broker has listed as unfinished at the same time."""

    def first_notes(self, *kinds: str) -> dict[int, Note]:
        """Returns the notes of these kinds by their index, without repeats."""
        indexes: dict[tuple[str, str, int], int] = {}
        for index, note in enumerate(self.notes):
            if note.what in kinds:
                indexes.setdefault(note.place, index)
        return {index: self.notes[index] for index in indexes.values()}

    def chains(self) -> set[str]:
        return {note.chain for note in self.notes}


def violations(session: Session) -> Iterator[str]:
    yield from _changed_replays(session)
    yield from _wrong_messages(session)
    yield from _overlapping_tasks(session)
    yield from _wrong_starts(session)
    yield from _wrong_ends(session)


def events(session: Session) -> Counter[str]:
    """Counts a message as passed on or untaken only if it was accepted before the previous task's handler returned."""
    counts: Counter[str] = Counter()
    left_at = -1
    for index, note in session.first_notes("applied", "left").items():
        if note.what == "left":
            left_at = index
            counts["sessions continued" if note.value == "continue" else "sessions ended"] += 1
            continue
        counts["messages applied"] += 1
        was_left_over = session.accepted[note.value["id"]] <= left_at
        if was_left_over and note.task != note.chain:
            counts["messages passed on to a successor"] += 1
        elif was_left_over and note.position == 0:
            counts["sessions restarted by an untaken signal"] += 1
    return counts


def _changed_replays(session: Session) -> Iterator[str]:
    first: dict[tuple[str, str, int], Note] = {}
    for note in session.notes:
        if first.setdefault(note.place, note) != note:
            yield f"replay differs: {note} was {first[note.place]}"


def _wrong_messages(session: Session) -> Iterator[str]:
    applied: dict[str, Note] = {}
    latest: dict[str, int] = {}
    for note in session.first_notes("applied").values():
        message = note.value["id"]
        sender, number = message.split("/")
        if message in applied:
            yield f"applied twice: {note} after {applied[message]}"
        elif message not in session.accepted:
            yield f"not accepted: {note}"
        elif int(number) < latest.get(sender, 0):
            yield f"out of order: {note} after number {latest[sender]}"
        applied[message] = note
        latest[sender] = int(number)
    if lost := [message for message in session.accepted if message not in applied]:
        yield f"lost messages: {lost}"


def _overlapping_tasks(session: Session) -> Iterator[str]:
    """The delivery that ends a task has written all its notes by then. A worker that was frozen can only repeat them."""
    for before, note in pairwise(session.first_notes("began", "applied", "left").values()):
        if note.task != before.task and (before.what, note.what) != ("left", "began"):
            yield f"two unfinished tasks: {note} after {before}"
    if session.listed_together:
        yield f"two unfinished tasks: {sorted(session.listed_together)} were listed"


def _wrong_starts(session: Session) -> Iterator[str]:
    openers = {note.chain: note.value["id"] for note in session.first_notes("applied").values() if note.position == 0}
    left = {note.task: note for note in session.first_notes("left").values()}
    before = None
    for note in session.first_notes("began").values():
        expected = (before.chain, before.position) if before and before.value == "continue" else (note.task, 0)
        if (note.chain, note.position) != expected:
            yield f"wrong successor: {note} after {before}"
        if note.value["name"] != session.name:
            yield f"wrong name: {note}"
        if note.task == note.chain and note.value["opener"] not in (None, openers.get(note.chain)):
            yield f"wrong start: the first message of {note} was {openers.get(note.chain)}"
        before = left.get(note.task)


def _wrong_ends(session: Session) -> Iterator[str]:
    ends = {note.chain: index for index, note in session.first_notes("left").items() if note.value == "end"}
    deferred = session.first_notes("deferred")
    for chain in sorted(session.chains()):
        if chain not in ends:
            yield f"stranded: the chain of {chain} has not ended"
            continue
        last = session.notes[ends[chain]].task
        if session.results.get(chain) != last:
            yield f"wrong result: {chain} has that of {session.results.get(chain)}, not of {last}"
        runs = {index: note for index, note in deferred.items() if note.chain == chain}
        if [note.value for note in runs.values()] != [f"{last} done"]:
            yield f"wrong deferred tasks: {last} was followed by {list(runs.values())}"
        elif min(runs) < ends[chain]:
            yield f"early deferred task: {runs}"
