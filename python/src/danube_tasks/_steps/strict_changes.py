"""Finds the strict steps that are called with other arguments or another function than their log has. It does no I/O."""

import re
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from .acceptances import Change, change_of
from .fingerprint import has_other_target, hash_in, signature_of
from .recorded import Recorded
from .renames import LANGUAGE, Renames
from .strict import EarlierUse, listed_by, use_in

_UNDER_OLD_KEY = "; accepting runs it under its old key"
# The hash of one argument, among those that end a fingerprint.
_PART = re.compile(r"[0-9a-f]{6}")


class _Earlier(NamedTuple):
    """The last entry that a strict step is compared with."""

    name: str
    entry_index: int
    fingerprint: str


class StrictChanges:
    """A function is *displaced* if a strict step has recorded it, and is now called with another one."""

    def __init__(self, renames: Renames, shown: Callable[[str], str]) -> None:
        self.found: dict[Change, None] = {}
        self.are_possible = False
        """Whether `began` can find a change, even if no recorded call is unused."""
        self._renames = renames
        self._shown = shown
        self.before_passing_data: Callable[[], Change | None] | None = None
        """Returns the change that holds the task if the handler now gives data to another task."""
        self._used_keys: dict[str, _Earlier] = {}
        # The used keys whose names have left the source, and that no strict call has replaced yet.
        self._gone_keys: deque[_Earlier] | None = None
        self._used_key_entries: dict[str, Any] = {}
        # By fingerprint: the names of the used keys for which the handler has not called a step yet.
        self._unreached_keys: dict[str, dict[str, None]] = {}
        # By function: the first strict step from which it was displaced, and the names of the steps that would newly run it.
        self._displaced: dict[str, _Earlier] = {}
        self._newcomers: dict[str, dict[str, None]] = {}

    def add_used_key(self, entry: Any) -> None:
        self._used_keys[entry.name] = _Earlier(entry.name, entry.index, entry.fingerprint)
        self._used_key_entries[entry.name] = entry
        self._unreached_keys.setdefault(entry.fingerprint, {})[entry.name] = None
        self.are_possible = True

    def began(self, name: str, fingerprint: str, recorded: Recorded | None) -> None:
        """Notes any step that has no result."""
        used = None if recorded and recorded.has_start else self._used_keys.get(name)
        if used and hash_in(used.fingerprint) != hash_in(fingerprint):
            self._note_arguments(used, fingerprint, _UNDER_OLD_KEY)
        if not (used or recorded) and fingerprint and (former := next(iter(self._unreached_keys.get(fingerprint, ())), None)):
            self._note_rename(self._used_keys[former], name)
        target = _target_in(fingerprint)
        if used and has_other_target(used.fingerprint, fingerprint):
            self._note(used, "another function", _UNDER_OLD_KEY, _target_in(used.fingerprint), target)
        if not (recorded and target in map(_target_in, recorded.all_stored)):
            function = target or self._unknown_function_of(name)
            self._newcomers.setdefault(function, {})[self._shown(name)] = None
            self._note_move(function, self._shown(name))

    def called_strict(self, name: str, recorded: Recorded | None) -> None:
        """Notes a strict call. Whatever its function and arguments, it may replace a step whose name has left the source."""
        if not self._used_keys or name in self._used_keys:
            return
        if self._gone_keys is None:
            self._gone_keys = deque(filter(self._is_gone, self._used_keys.values()))
        if self._gone_keys and not (recorded and recorded.first < self._gone_keys[0].entry_index):
            former = self._gone_keys.popleft()
            if not recorded:
                self._note_rename(former, name)

    def passes_data(self) -> None:
        """Notes a call that gives data to another task."""
        if self.before_passing_data and (change := self.before_passing_data()):
            self.found[change] = None

    def start_fields(self, name: str) -> dict[str, str]:
        """Returns what a step's start records, so that later code can tell that the step is gone."""
        return {"listed_by": LANGUAGE} if self._renames.has_place(self._shown(name)) else {}

    def earlier_use(self, name: str, fingerprint: str, recorded: Recorded | None) -> EarlierUse | None:
        if name in self._used_key_entries:
            return use_in(self._used_key_entries[name], fingerprint)
        if recorded and recorded.has_start:
            return use_in(recorded.first_start, fingerprint)
        # After a retry, a marker without a start may belong to a step that has got a new key.
        return EarlierUse(recorded.first, is_strict=False) if recorded and not recorded.ends_with_marker else None

    def called(self, name: str, fingerprint: str) -> None:
        """Notes any step. Its function may have displaced the one that used its key before a retry."""
        if not (used := self._used_keys.get(name)):
            return
        self._unreached_keys[used.fingerprint].pop(name, None)
        if has_other_target(used.fingerprint, fingerprint):
            self._displace(_target_in(used.fingerprint), used)

    def compare(self, recorded: Recorded, fingerprint: str, has_named_function: Callable[[], bool]) -> None:
        """Compares a step that is strict, in the code or in the log, with its entries."""
        # After a retry, a marker without a start may belong to a step that has got a new key.
        if not recorded.newest_fingerprint or (recorded.ends_with_marker and not recorded.has_start):
            return
        earlier = _Earlier(recorded.name, recorded.newest, recorded.newest_fingerprint)
        consequence = "" if recorded.has_result else _UNDER_OLD_KEY
        if recorded.has_other_arguments(fingerprint):
            self._note_arguments(earlier, fingerprint, consequence)
        if has_other_target(earlier.fingerprint, fingerprint):
            would_run_other = recorded.has_start and not recorded.has_result and has_named_function()
            # If a deploy has added or removed a step with this name, only its function tells this one from the others.
            if would_run_other or self._renames.has_other_places(self._shown(recorded.name)):
                targets = (_target_in(earlier.fingerprint), _target_in(fingerprint))
                self._note(earlier, "another function", consequence, *targets)
        for old in sorted(recorded.all_stored):
            if has_other_target(old, fingerprint):
                self._displace(_target_in(old), earlier)
                self._displace(self._unknown_function_of(recorded.name), earlier)

    def _is_gone(self, used: _Earlier) -> bool:
        is_comparable = bool(self._renames.names) and listed_by(self._used_key_entries[used.name]) == LANGUAGE
        return is_comparable and not self._renames.has_place(self._shown(used.name))

    def _note_rename(self, former: _Earlier, name: str) -> None:
        reason = f"would run the strict step `{self._shown(former.name)}` as `{self._shown(name)}`, which has another key"
        self.found[change_of(reason, former.entry_index, former.name, name)] = None

    def _unknown_function_of(self, name: str) -> str:
        """Returns what stands for a function without a target. It may be any that was recorded under its step's name."""
        return f"of {self._shown(name)}"

    def _displace(self, function: str, earlier: _Earlier) -> None:
        if function not in self._displaced:
            self._displaced[function] = earlier
            self.are_possible = True
            # A concurrent branch may already wait to run it.
            for newcomer in self._newcomers.get(function, ()):
                self._note_move(function, newcomer)

    def _note_move(self, function: str, newcomer: str) -> None:
        if earlier := self._displaced.get(function):
            place = "" if newcomer == self._shown(earlier.name) else f", and run the recorded one as `{newcomer}`"
            self._note(earlier, "another function", place, function)

    def _note_arguments(self, earlier: _Earlier, fingerprint: str, consequence: str) -> None:
        ending = _which_argument(earlier.fingerprint, fingerprint) + consequence
        self._note(earlier, "other arguments", ending, hash_in(earlier.fingerprint), hash_in(fingerprint))

    def _note(self, earlier: _Earlier, difference: str, ending: str, *details: str) -> None:
        reason = f"would call the strict step `{self._shown(earlier.name)}` with {difference} than it has recorded{ending}"
        self.found[change_of(reason, earlier.entry_index, earlier.name, *details)] = None


def _target_in(fingerprint: str) -> str:
    return signature_of(fingerprint).target


def _which_argument(old: str, new: str) -> str:
    """Returns the words that name the first changed argument among several, or nothing if the fingerprints do not show it."""
    before = _PART.findall(old.rpartition(":")[2])
    after = _PART.findall(new.rpartition(":")[2])
    if len(before) == len(after) > 1:
        for number, (one, other) in enumerate(zip(before, after, strict=True), 1):
            if one != other:
                return f" (number {number} of those that are compared)"
    return ""
