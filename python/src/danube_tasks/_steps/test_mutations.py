"""Detects in a replay test that a strict step takes an object which an earlier step has changed. It does no I/O.

A worker would record the changed object, and hold the task at its next replay, which skips the change. A replay test restarts the
handler after each step, so it would record the unchanged object and pass.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from .fingerprint import fingerprint_of


class _Input(NamedTuple):
    step: str
    position: int
    fingerprint: str
    """Its fingerprint before the step."""


class _Stale(NamedTuple):
    source: _Input
    value: Any


def _fingerprint(value: Any) -> str:
    # Beside another argument, an object of an unknown class, such as a client, does not count.
    return fingerprint_of([value, 0])


class Mutations:
    def __init__(self) -> None:
        self._changed: set[_Input] = set()
        # The objects of this delivery that a step has changed in an earlier one.
        self._stale: list[_Stale] = []

    def begin_delivery(self) -> None:
        self._stale = []

    @contextmanager
    def watching(self, step: str, values: Sequence[Any]) -> Iterator[None]:
        """Watches the task's data and a step's arguments while the step runs or is replayed."""
        inputs = [_Input(step, position, _fingerprint(value)) for position, value in enumerate(values)]
        try:
            yield
        finally:
            for source, value in zip(inputs, values, strict=True):
                if _fingerprint(value) != source.fingerprint:
                    self._changed.add(source)
                elif source in self._changed:
                    self._stale.append(_Stale(source, value))

    def complaint(self, step: str, arguments: Sequence[Any]) -> str | None:
        """Returns why a strict step with these arguments is not replay-safe, or None."""
        for source, value in self._stale:
            # A handler that repeats the change outside the step is safe.
            if any(argument is value for argument in arguments) and _fingerprint(value) == source.fingerprint:
                advice = "a replay skips that change, so return the new value instead"
                return f'the strict step "{step}" takes an object that the step "{source.step}" has changed; {advice}'
        return None
