"""Finds the strict calls that would run on state which a replayed strict call has changed. It does no I/O.

A replay returns a step's value, but does not repeat what the step did to its inputs. If it has taken its item from a list, the
next call would take that item again, under another key. If it has marked an order as paid, the handler would charge again.
A try that changes its inputs therefore records how they were before.
"""

import json
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from .input_state import ITERATOR, State, short_digest

ENTRY_NAME = "changed inputs"


class Changes(NamedTuple):
    """What the tries of a call have changed, by the digests from before."""

    changed: dict[str, list[str]]
    """For each input, the digests of its changed parts with their paths."""
    taken: list[str]
    """The digests of the collections and iterators that have lost an item."""


def changes_between(before: State, after: State) -> Changes | None:
    changed = [path for path, part in before.items() if path not in after or after[path].digest != part.digest]
    shrunk = [path for path in changed if path in after and after[path].size < before[path].size]
    return _changes_of(before, changed, shrunk)


def possible_changes(before: State, hidden: Iterable[str]) -> Changes | None:
    """Returns what an interrupted try may have changed: all `hidden` inputs, if they have any items."""
    names = set(hidden)
    paths = [path for path, part in before.items() if part.input_name in names]
    return _changes_of(before, paths if any(before[path].size for path in paths) else [], [])


def _changes_of(before: State, changed: list[str], shrunk: list[str]) -> Changes | None:
    iterators = [path for path, part in before.items() if part.digest == ITERATOR]
    by_input: dict[str, list[str]] = {}
    for path in (*changed, *iterators):
        by_input.setdefault(before[path].input_name, []).append(_digest_at(path, before))
    return Changes(by_input, sorted({before[path].digest for path in (*shrunk, *iterators)})) if by_input else None


def _digest_at(path: str, state: State) -> str:
    return short_digest(f"{path} {state[path].digest}")


class RecordedChanges:
    def __init__(self) -> None:
        self.by_step: dict[str, Changes] = {}

    def add(self, entry: Any) -> bool:
        """Reads a log entry that the handler has written. Returns whether it records changes."""
        if entry.tag != "again" or entry.name != ENTRY_NAME:
            return False
        with suppress(ValueError, KeyError, TypeError, AttributeError):
            value = json.loads(entry.value)
            changes = self.by_step.setdefault(value["step"], Changes({}, []))
            for name, digests in value["changed"].items():
                changes.changed.setdefault(name, []).extend(digests)
            changes.taken.extend(value["taken"])
            return True
        return False


class Replayed(NamedTuple):
    """A call that has a result, and has changed its inputs."""

    entry_index: int
    likeness: Hashable
    """It is equal to that of the calls from which nothing but those changes tells it apart."""
    is_local: Callable[[str], bool]
    """Returns whether an input is made anew in each delivery."""
    data_now: Callable[[], State] | None
    """Returns the present state of the inputs that are data. It is None if the changes are only assumed."""


class LostChanges:
    """The parts that are as they were before a replayed call has changed them."""

    def __init__(self) -> None:
        # The states are kept, so that no other object gets the same id.
        self._states: list[State] = []
        self._taken: dict[tuple[int, str], int] = {}
        self._changed: dict[tuple[int, str], list[tuple[Replayed, str]]] = {}
        # The calls whose changes the handler may still miss.
        self._open: deque[tuple[Replayed, Changes]] = deque()

    def __bool__(self) -> bool:
        return bool(self._taken or self._changed)

    def add(self, call: Replayed, state: State, changes: Changes) -> None:
        self._states.append(state)
        for part in state.values():
            if part.digest in changes.taken:
                self._taken[id(part.value), part.digest] = call.entry_index
        stale = _stale_in(state, changes)
        for path in stale:
            part = state[path]
            self._changed.setdefault((id(part.input_value), _digest_at(path, state)), []).append((call, part.input_name))
        if stale:
            self._open.append((call, changes))

    def missed_by(self, likeness: Hashable, state: State) -> int | None:
        """Returns the entry of a replayed call without whose changes this one must not run."""
        for part in state.values():
            if (id(part.value), part.digest) in self._taken:
                return self._taken[id(part.value), part.digest]
        if (entry_index := self.first_with_stale_data()) is not None:
            return entry_index
        alike = ((call, name) for call, name in self._changers_of(state) if call.likeness == likeness)
        return next((call.entry_index for call, name in alike if call.is_local(name)), None)

    def may_matter_to(self, state: State) -> bool:
        """Returns whether a call has both items and a part whose change is lost, which may be its position among them."""
        return any(part.size for part in state.values()) and bool(self._changers_of(state))

    def first_with_stale_data(self) -> int | None:
        """Returns the entry of a replayed call whose change to the handler's data is lost.

        The handler may have chosen a call or its amount by such data. It is safe if it has made the change itself.
        """
        while self._open:
            call, changes = self._open[0]
            state = call.data_now() if call.data_now else {}
            if any(map(call.is_local, {state[path].input_name for path in _stale_in(state, changes)})):
                return call.entry_index
            self._open.popleft()
        return None

    def _changers_of(self, state: State) -> list[tuple[Replayed, str]]:
        keys = ((id(part.input_value), _digest_at(path, state)) for path, part in state.items())
        return [each for key in keys for each in self._changed.get(key, ())]


def _stale_in(state: State, changes: Changes) -> list[str]:
    return [path for path, part in state.items() if _digest_at(path, state) in changes.changed.get(part.input_name, ())]
