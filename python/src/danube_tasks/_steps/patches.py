"""Tracks the recorded answers of `ctx.patched` that the running code has not asked for. It does no I/O.

A rollback and a correct clean-up both leave such an answer, so it is only evidence together with a step that has changed. That
step is the first one after the answer. A false answer is recorded at the end of the log, behind the calls that the task had
passed, so its entry names that step in its fingerprint.
"""

import hashlib
from dataclasses import dataclass
from typing import Any

_PLACE_PREFIX = "before:"
_PLACE_DIGITS = 16


def place_before(step: str | None) -> str:
    """Returns the fingerprint of a false answer. `step` is the first step that the task has recorded beyond it, if any."""
    return _PLACE_PREFIX + (hashlib.sha256(step.encode()).hexdigest()[:_PLACE_DIGITS] if step else "")


@dataclass(slots=True)
class _Answer:
    index: int
    is_true: bool
    place: str
    next_step: str | None = None
    """The first step that begins after the answer's entry."""

    def precedes(self, step: str, first: int) -> bool:
        if self.place not in ("", _PLACE_PREFIX):
            return self.place == place_before(step)
        # A false answer of release 0.3.0 has no place, so it may belong before any earlier step.
        return step == self.next_step or (not self.is_true and not self.place and first < self.index)


class Patches:
    def __init__(self) -> None:
        self._asked: set[str] = set()
        self._unasked: dict[str, _Answer] = {}
        self._without_next_step: list[_Answer] = []

    def add(self, entry: Any) -> None:
        if entry.name not in self._asked:
            answer = _Answer(entry.index, entry.value.strip() == b"true", entry.fingerprint)
            self._unasked[entry.name] = answer
            self._without_next_step.append(answer)

    def add_step(self, name: str) -> None:
        """Notes the first log entry of a step."""
        while self._without_next_step:
            self._without_next_step.pop().next_step = name

    def ask(self, name: str) -> None:
        self._asked.add(name)
        self._unasked.pop(name, None)

    def is_unasked(self, name: str) -> bool:
        return name in self._unasked

    @property
    def has_unasked_false(self) -> bool:
        return any(not answer.is_true for answer in self._unasked.values())

    def unasked_before(self, step: str, first: int) -> list[str]:
        """Returns the unasked patches whose first step is `step`, which begins at the log index `first`."""
        return [name for name, answer in self._unasked.items() if answer.precedes(step, first)]
