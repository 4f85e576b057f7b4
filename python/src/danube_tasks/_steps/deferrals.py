"""Tracks which deferred tasks of a step log are armed, and which have been withdrawn. It does no I/O."""

from collections.abc import Iterable
from typing import Any

from .path import unnumbered


def is_use_of(name: str, numbered: str) -> bool:
    return name in (numbered, unnumbered(numbered))


class Deferrals:
    def __init__(self, entries: Iterable[Any] = ()) -> None:
        self.armed: list[Any] = []
        """The entries whose tasks are not withdrawn, including those that were inherited or that a retry has kept."""
        # For each name without a number, the highest index among the `defer` calls that have returned in this run.
        self._returned: dict[str, int] = {}
        for entry in entries:
            self.add(entry)

    def add(self, entry: Any) -> None:
        """Reads the next log entry."""
        if entry.on:
            self.armed.append(entry)
        elif entry.withdraws:
            names = set(entry.withdraws)
            self.armed = [deferred for deferred in self.armed if deferred.name not in names]

    def returned(self, entry: Any) -> None:
        """Notes that the `defer` call with this entry has returned to the handler."""
        name = unnumbered(entry.name)
        self._returned[name] = max(entry.index, self._returned.get(name, -1))

    def has_returned_after(self, name: str, index: int) -> bool:
        """Returns whether the handler has passed a `defer` of this name whose entry comes after `index`."""
        return self._returned.get(unnumbered(name), -1) > index

    def adds_to_inherited(self, name: str, fingerprint: str) -> bool:
        """Returns whether deferred tasks named `name` were inherited from a predecessor, but none with this fingerprint.

        A new deferred task is then added to them, instead of replacing one.
        """
        inherited = {entry.fingerprint for entry in self.armed if entry.tag == "void" and entry.name == name} - {""}
        return bool(inherited) and fingerprint not in inherited
