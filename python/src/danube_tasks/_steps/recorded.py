"""Summarizes the step log entries of one durable call. It does no I/O."""

from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from .fingerprint import Signature, hash_in, is_alike, signature_of
from .strict import Start, start_in


@dataclass(eq=False)
class Recorded:
    """The entries of one call, from the index `first` to `last`."""

    kind: str
    name: str
    first: int
    last: int
    is_inserted: bool
    fingerprints: set[str] = field(default_factory=set)
    """The argument hashes of all tries of the call. Each try may have had other arguments, and its side effect."""
    stored_fingerprint: str = ""
    has_marker: bool = False
    """Whether the step log has a placeholder (`again`) entry for the call: it may have run without recording a result.

    `last` then stays at the placeholder's index, even if a result is recorded later.
    """
    ends_with_marker: bool = False
    all_stored: set[str] = field(default_factory=set)
    """The whole fingerprints of the call's entries, including those that have no arguments."""
    newest: int = -1
    """The index of the call's last entry, even if it has a marker."""
    newest_fingerprint: str = ""
    has_result: bool = False
    has_start: bool = False
    first_start: Any = None
    start_fingerprint: str = ""
    """The fingerprint of the last start."""
    has_start_of_worker: bool = False
    """Whether a worker has started the step as a strict one since an operator last retried the task."""
    open_start: Start | None = None
    """The kind of the call's last entry, if that is a start."""

    @property
    def is_strict(self) -> bool:
        """Whether each replay must reach the step. A retry lifts that for a step without a result."""
        return self.has_start_of_worker or (self.has_start and self.has_result)

    def add(self, entry: Any) -> None:
        start = start_in(entry)
        # A start that a retry has kept is a marker only if the retry has kept nothing else of its step.
        if self.open_start is Start.FROM_RETRY and self.newest == self.last and start is not Start.OF_WORKER:
            self.has_marker = False
        self.ends_with_marker = entry.tag == "again" and start is not Start.OF_WORKER
        if not self.has_marker:
            self.last = entry.index
            self.has_marker = self.ends_with_marker
        self.is_inserted |= entry.is_inserted
        self.newest = entry.index
        self.newest_fingerprint = entry.fingerprint or self.newest_fingerprint
        self.has_result |= entry.tag == "step"
        self.open_start = start
        if start:
            self.has_start = True
            self.first_start = self.first_start or entry
            self.start_fingerprint = entry.fingerprint
            self.has_start_of_worker |= start is Start.OF_WORKER

    @cached_property
    def signatures(self) -> list[Signature]:
        return [signature_of(fingerprint) for fingerprint in self.all_stored or [""]]

    def has_other_arguments(self, fingerprint: str) -> bool:
        """Returns whether a strict call with this fingerprint contradicts the last entry."""
        old = hash_in(self.newest_fingerprint)
        new = hash_in(fingerprint)
        if self.has_start:
            # A worker of 0.3.0 may have finished the step. It hashes the same arguments differently, such as the context.
            return new not in (old, hash_in(self.start_fingerprint))
        # A deploy that makes a step strict may have to remove an argument, such as a timestamp.
        return bool(old and new) and old != new and not is_alike(self.newest_fingerprint, fingerprint)
