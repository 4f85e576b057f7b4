"""Decides whether a new step may be one that a lost attempt began under another name. It does no I/O.

A worker that dies in a step leaves no record of it. The log therefore lists the step names of each version of the code, before
that version runs a step. A version is *interrupted* if an attempt has ended while its list was the latest.
"""

import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from .source_names import COMPUTED

ENTRY_NAME = "step names"
# More would not fit into a reason.
_SHOWN_MAX = 3


class _Version(NamedTuple):
    names: Counter[str]
    listed_at: int
    attempt: int
    """0 after an operator's retry, which does not keep it."""


class Rename(NamedTuple):
    reason: str
    listed_at: int
    """The index of the entry with the old names."""


class Renames:
    def __init__(self) -> None:
        self.names: tuple[str, ...] = ()
        """Those of the running code, once for each place that has them."""
        self.attempt = 1
        self._latest: _Version | None = None
        self._interrupted: list[_Version] = []
        self._is_listed = False

    def add(self, entry: Any) -> bool:
        """Takes the entries of workers in order. Returns whether this one is a list of names."""
        if entry.tag != "again" or entry.name != ENTRY_NAME:
            return False
        with suppress(ValueError, KeyError, TypeError):
            names = Counter(json.loads(entry.value)["names"])
            if not self._latest or entry.index > self._latest.listed_at:
                attempt = entry.attempt if entry.position else self.attempt
                self._interrupted = self._interrupted_before(attempt)
                self._latest = _Version(names, entry.index, attempt)
            return True
        return False

    def needs_entry(self) -> bool:
        """An entry renews the retries, so two versions that crash by turns must not write one each time."""
        if self.names and self._latest and not self._is_listed:
            own = Counter(self.names)
            self._is_listed = any(version.names == own for version in (self._latest, *self._interrupted))
        return bool(self.names) and not self._is_listed

    @property
    def are_possible(self) -> bool:
        return bool(self._interrupted or (self._latest and self._latest.attempt != self.attempt))

    def to(self, name: str, is_recorded: Callable[[str], bool]) -> Iterator[Rename]:
        """Yields one for each interrupted version that lacks this name, and has one that is gone."""
        own = Counter(self.names)
        written = name if name in own else max((pattern for pattern in own if _fits(name, pattern)), key=len, default=None)
        if written is None:
            return
        for version in self._interrupted_before(self.attempt):
            # A later version was held before it could run this step under another name.
            if max(version.names[written], version.names[name]) >= own[written]:
                return
            # The other rules hold a task for a recorded step that the code has lost.
            if gone := [f"`{old}`" for old in version.names - own if old in own or not is_recorded(old)]:
                shown = name if written == COMPUTED else written
                reason = f"would run `{shown}`, but an interrupted attempt may have run it as {' or '.join(gone[:_SHOWN_MAX])}"
                yield Rename(reason, version.listed_at)

    def _interrupted_before(self, attempt: int) -> list[_Version]:
        if self._latest and (self._latest.attempt != attempt or not attempt):
            return [*self._interrupted, self._latest]
        return self._interrupted


def _fits(name: str, pattern: str) -> bool:
    first, *others = pattern.split(COMPUTED)
    if not others or not name.startswith(first):
        return False
    rest = name.removeprefix(first)
    for part in others[:-1]:
        if part not in rest:
            return False
        rest = rest[rest.index(part) + len(part) :]
    return rest.endswith(others[-1])
