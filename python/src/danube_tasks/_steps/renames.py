"""Detects that a new step may be a renamed one which a crashed attempt had already begun. It does no I/O.

A worker that dies in a step leaves no record of it. Each version of the code therefore lists its step names in the step log
before it runs a step. A version counts as *interrupted* if an attempt has ended while its list was the latest, or if replaying
its entries alone leads to an unrecorded step.
"""

import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from .source_names import COMPUTED

ENTRY_NAME = "step names"
ERROR_MARKER_NAME = "held on error"
# The Python and TypeScript packages find different step names in the same workflow, so each reads only its own lists.
LANGUAGE = "python"
# The most former step names to list in the message about a possible rename. More would not fit.
_SHOWN_MAX = 3


class _Version(NamedTuple):
    names: Counter[str]
    listed_at: int
    attempt: int
    """The number of the attempt that wrote these step names to the log. It is 0 once an operator has retried the task."""


class _Interruption(NamedTuple):
    """A delivery that has ended without a record of where it was."""

    names: Counter[str]
    entries: int
    """The index of the next version's list. The delivery has seen no entry from there on."""


class Rename(NamedTuple):
    new: str
    old: str
    """The names that the step may have had before, quoted for a message."""
    listed_at: int
    """The index of the step log entry that lists the old step names."""

    @property
    def reason(self) -> str:
        return f"would run `{self.new}`, but an interrupted attempt may have run it as {self.old}"


class Renames:
    def __init__(self) -> None:
        self.names: tuple[str, ...] = ()
        """The step names in the running code, once for each call site."""
        self.attempt = 1
        # The attempt that has written the last entry of a call, or the last list.
        self._last_attempt = 0
        self._interruptions: list[_Interruption] = []
        # The entry that records an error of the handler, unless a call or a list has followed it.
        self._error: Any = None
        self._versions: list[_Version] = []
        self._latest: _Version | None = None
        self._interrupted: list[_Version] = []
        # The workflow versions listed in the step log that have a step name which the running code no longer has.
        self._outdated: list[_Version] = []
        self._is_listed = False

    def add(self, entry: Any) -> bool:
        """Reads the next log entry that the handler has written. Returns whether it is a list of step names."""
        if (entry.tag, entry.name) in (("again", ERROR_MARKER_NAME), ("failed", "handler")):
            self._error = entry
        if entry.tag != "again" or entry.name != ENTRY_NAME:
            return False
        with suppress(ValueError, KeyError, TypeError):
            value = json.loads(entry.value)
            names = Counter(value["names"])
            if value.get("language") == LANGUAGE and (not self._latest or entry.index > self._latest.listed_at):
                attempt = entry.attempt if entry.position else self.attempt
                follows_interruption = value.get("follows_interruption") is True
                self._interrupted = self._interrupted_before(attempt, follows_interruption)
                if self._latest and self._may_have_ended_in_step(attempt, follows_interruption):
                    self._interruptions.append(_Interruption(self._latest.names, entry.index))
                self.note_progress(attempt)
                self._latest = _Version(names, entry.index, attempt)
                self._versions.append(self._latest)
                if entry.position and names - Counter(self.names):
                    self._outdated.append(self._latest)
            return True
        return False

    def note_progress(self, attempt: int) -> None:
        """Notes that an attempt has written an entry of a call, or a list."""
        self._last_attempt = attempt
        self._error = None

    def needs_entry(self) -> bool:
        """Returns whether the running code's step names have yet to be listed in the step log.

        An interrupted version is not listed again, because a new log entry resets the task's retry count. Two versions that crash
        alternately would otherwise be retried for ever.
        """
        if self.names and self._latest and not self._is_listed:
            own = Counter(self.names)
            self._is_listed = any(version.names == own for version in (self._latest, *self._interrupted))
        return bool(self.names) and not self._is_listed

    def entry_value(self, follows_interruption: bool) -> dict[str, Any]:
        return {"names": self.names, "language": LANGUAGE, "follows_interruption": follows_interruption}

    def was_other_code_interrupted(self, reached: int, loaded: int, was_reached_before: bool, results: Counter[str]) -> bool:
        """Returns whether a delivery of code with other step names may have ended in a step just after the log index `reached`.

        Earlier deliveries have written `loaded` entries. `results` counts the recorded results of each step name.
        """
        interruptions = list(self._interruptions)
        if self._latest and self._may_have_ended_in_step(self.attempt, was_reached_before):
            interruptions.append(_Interruption(self._latest.names, loaded))
        own = Counter(self.names)
        return bool(own) and any(
            reached < entries and names != own and _has_open_step(names, results) for names, entries in interruptions
        )

    def has_place(self, name: str) -> bool:
        """Returns whether the source of the running code shows a step that can have this name."""
        return _places_of(name, Counter(self.names)) > 0

    def has_other_places(self, name: str) -> bool:
        """Returns whether an earlier version had this step name in more or fewer places than the running code has."""
        places = _places_of(name, Counter(self.names))
        return places > 0 and any(_places_of(name, version.names) not in (0, places) for version in self._versions)

    def has_kept(self, name: str, earlier: int, later: int) -> bool:
        """Returns whether the code has changed between two log indexes, and has kept all its places with this step name."""
        old = next((version for version in reversed(self._versions) if version.listed_at < earlier), None)
        new = next((version for version in reversed(self._versions) if version.listed_at < later), None)
        if old is None or new is None or old is new:
            return False
        written = [pattern for pattern in old.names if pattern == name or (pattern != COMPUTED and _fits(name, pattern))]
        return bool(written) and all(new.names[pattern] >= old.names[pattern] for pattern in written)

    def _may_have_ended_in_step(self, attempt: int, was_reached_before: bool) -> bool:
        """Returns whether the delivery before one of this attempt has ended, and not with a recorded error of the handler."""
        # A hold uses no attempt, so a later attempt shows that a recheck has crashed. A retry's copy has the attempt 0.
        if self._error is not None and (self._error.tag == "failed" or max(self._error.attempt, 1) == attempt):
            return False
        return was_reached_before or self._has_ended_before(attempt)

    def _has_ended_before(self, attempt: int) -> bool:
        """Returns whether an attempt has ended, or an operator has retried the task, since the last entry."""
        return self._last_attempt != attempt or (self._latest is not None and not self._latest.attempt)

    @property
    def are_possible(self) -> bool:
        return bool(self._outdated)

    def to(self, name: str, is_recorded: Callable[[str], bool], follows_interruption: bool = False) -> Iterator[Rename]:
        """Yields the possible renames to the step `name`.

        There is one for each interrupted version of the workflow that lacks `name`, and has a step name that is now gone.
        """
        return self._since(self._interrupted_before(self.attempt, follows_interruption), name, is_recorded)

    def unproven(self, name: str, is_recorded: Callable[[str], bool]) -> Iterator[Rename]:
        """Like `to`, but also checks versions not known to be interrupted, because the step log does not show every crash."""
        for version in self._outdated:
            yield from self._since([version], name, is_recorded)

    def _since(self, versions: list[_Version], name: str, is_recorded: Callable[[str], bool]) -> Iterator[Rename]:
        own = Counter(self.names)
        written = name if name in own else max((pattern for pattern in own if _fits(name, pattern)), key=len, default=None)
        if written is None:
            return
        for version in versions:
            # Stop at a version of the workflow that already had this step name. If a later version had renamed the step, this
            # same check would have kept it from running the step.
            if max(version.names[written], version.names[name]) >= own[written]:
                return
            # Recorded steps that the code no longer has are left out, because `Path` already detects them as a divergence.
            if gone := [f"`{old}`" for old in version.names - own if old in own or not is_recorded(old)]:
                yield Rename(name if written == COMPUTED else written, " or ".join(gone[:_SHOWN_MAX]), version.listed_at)

    def _interrupted_before(self, attempt: int, follows_interruption: bool) -> list[_Version]:
        if self._latest and (follows_interruption or self._latest.attempt != attempt or not attempt):
            return [*self._interrupted, self._latest]
        return self._interrupted


def _has_open_step(names: Counter[str], results: Counter[str]) -> bool:
    """Returns whether a version of the code has a step that may still lack its result."""
    return any(COMPUTED in name or results[name] < places for name, places in names.items())


def _places_of(name: str, names: Counter[str]) -> int:
    return sum(places for pattern, places in names.items() if pattern == name or _fits(name, pattern))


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
