"""Tracks what the broker's responses mean for the rows of a batch. It does no I/O.

Invariant: a row that a publish may have stored keeps its sequence number until the broker returns its id, or says that it cannot
tell whether it has the row.
"""

from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass

from ._store import Ending, Stamp, Stored

# gRPC status codes.
_PRECONDITION = 9
# INVALID_ARGUMENT, NOT_FOUND, ALREADY_EXISTS, PERMISSION_DENIED and OUT_OF_RANGE: the row is at fault.
REFUSING = frozenset({3, 5, 6, 7, 11})
# RESOURCE_EXHAUSTED and UNAUTHENTICATED: the publish has stored nothing, but a retry may succeed.
_DEFERRING = frozenset({8, 16})
_ERROR_LEN = 1_000


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed attempt to publish an outbox row. `code` is a gRPC status, or 0 if there was no response."""

    code: int
    error: str


Answer = Stored | Failure


def requests_of(sequences: Iterable[int], alone: Container[int] = (), firsts: Container[int] = ()) -> list[list[int]]:
    """Groups ascending sequence numbers into publish requests, whose numbers must be consecutive.

    A number in `alone` gets a request of its own, and one in `firsts` begins a new request.
    """
    requests: list[list[int]] = []
    for sequence in sequences:
        is_first = sequence in firsts or sequence in alone or sequence - 1 in alone
        if requests and requests[-1][-1] == sequence - 1 and not is_first:
            requests[-1].append(sequence)
        else:
            requests.append([sequence])
    return requests


class Progress:
    """The outcome of a batch so far. Rows are named by their sequence numbers."""

    def __init__(self, stamp: Stamp, *, is_taken_over: bool) -> None:
        self.stamp = stamp
        self.stored: dict[int, Stored] = {}
        self.refused: dict[int, str] = {}
        # The last error that has left rows neither stored nor refused.
        self.obstacle = ""
        self._is_taken_over = is_taken_over
        self._open = set(range(stamp.first, stamp.last + 1))
        # The rows whose publish by this relay has an unknown outcome, so that the broker may have stored them.
        self._doubted: set[int] = set()

    def lose_first_claim(self) -> None:
        """Records that another outbox relay has also claimed this batch, and may publish any of its rows."""
        self._is_taken_over = True
        self._open = set(range(self.stamp.first, self.stamp.last + 1)) - self.stored.keys()
        self.refused.clear()

    def keep_only(self, sequences: Iterable[int]) -> None:
        """Stops waiting for rows that are no longer in the table."""
        self._open.intersection_update(sequences)

    def needs(self, request: Sequence[int]) -> bool:
        return not self._open.isdisjoint(request)

    def refuse(self, sequence: int, error: str) -> None:
        if sequence in self._open:
            self._open.remove(sequence)
            self.refused[sequence] = printable(error)

    def reconsider(self) -> None:
        """Lets refused rows be tried again, because the topic's schema has changed since they were encoded."""
        self.refused = {sequence: error for sequence, error in self.refused.items() if self._is_doubted(sequence)}

    def record(self, request: Sequence[int], answers: Sequence[Answer]) -> None:
        for sequence, answer in zip(request, answers, strict=True):
            if isinstance(answer, Stored):
                self.stored[sequence] = answer
                self.refused.pop(sequence, None)
                self._open.discard(sequence)
            elif sequence in self._open:
                self._record_failure(sequence, answer)

    def _record_failure(self, sequence: int, failure: Failure) -> None:
        if failure.code in REFUSING or (failure.code == _PRECONDITION and not self._is_doubted(sequence)):
            return self.refuse(sequence, failure.error)
        self.obstacle = failure.error
        if failure.code == _PRECONDITION:
            # No retry can tell whether the row is stored. Publishing it under a new sequence number may store it twice, but
            # cannot lose it.
            self._open.remove(sequence)
        elif failure.code not in _DEFERRING:
            self._doubted.add(sequence)

    def ending(self) -> Ending | None:
        """Returns how to finish the batch now, or None if it must be repeated."""
        if any(map(self._is_doubted, self._open)):
            return None
        needs_first_claim = not self._is_taken_over and len(self.stored) <= self.stamp.last - self.stamp.first
        return Ending(self.stamp, self.stored, self.refused, needs_first_claim)

    @property
    def defers_rows(self) -> bool:
        return bool(self._open)

    def _is_doubted(self, sequence: int) -> bool:
        return self._is_taken_over or sequence in self._doubted


def printable(text: str) -> str:
    """Returns text that is safe for a database column, a log and a terminal."""
    text = text[:_ERROR_LEN]
    return text if text.isprintable() else "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)
