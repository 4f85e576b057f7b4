"""Tracks the recorded answers of `ctx.patched` that the running code has not asked for. It does no I/O.

A rollback and a correct clean-up both leave such an answer, so it is only evidence together with a step that has changed. The
first step after the answer is the strongest. A false answer is recorded at the end of the log, behind the calls that the task had
passed, so its entry names that step in its fingerprint.
"""

import hashlib
from dataclasses import dataclass
from typing import Any, NamedTuple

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

    @property
    def is_placed(self) -> bool:
        """Whether the log shows where the patch was. A false answer of release 0.3.0 does not."""
        return self.is_true or bool(self.place)

    def directly_precedes(self, step: str, first: int) -> bool:
        if self.place not in ("", _PLACE_PREFIX):
            return self.place == place_before(step)
        # An answer without a place may belong before any earlier step.
        return step == self.next_step or (not self.is_placed and first < self.index)


class Unasked(NamedTuple):
    patch: str
    is_direct: bool
    """Whether no other step lies between the patch and the step in question."""
    is_placed: bool
    """Whether the log shows where the patch was. If not, `is_direct` is a guess."""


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
        return any(answer.is_placed and not answer.is_true for answer in self._unasked.values())

    def unasked_before(self, step: str, first: int) -> list[Unasked]:
        """Returns the unasked patches that may have guarded `step`, which begins at the log index `first`."""
        earlier = ((name, answer) for name, answer in self._unasked.items() if answer.index < first or not answer.is_true)
        return [Unasked(name, answer.directly_precedes(step, first), answer.is_placed) for name, answer in earlier]
