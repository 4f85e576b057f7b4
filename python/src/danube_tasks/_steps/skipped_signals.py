"""Remembers which signals a wait has skipped for their type, since they may fit after a deploy. It does no I/O."""

import json
from contextlib import suppress
from typing import Any

from .entries import json_step

_ENTRY_NAME = "skipped signal"
# The most skips that a task records, so that a sender of bad signals cannot fill the handler's half of the log.
_RECORDED_MAX = 100


class SkippedSignals:
    """A signal is identified by its name, its number and its time, because an operator's retry may renumber signals."""

    def __init__(self) -> None:
        self._recorded: set[tuple[str, int, int]] = set()

    def add(self, entry: Any) -> bool:
        """Reads a log entry that the handler has written. Returns whether it records a skip."""
        if entry.tag != "again" or entry.name != _ENTRY_NAME:
            return False
        with suppress(ValueError, KeyError, TypeError):
            value = json.loads(entry.value)
            self._recorded.add((value["signal"], value["number"], value["at"]))
            return True
        return False

    def has(self, signal: Any, number: int) -> bool:
        return (signal.name, number, signal.at) in self._recorded

    def new_entry(self, signal: Any, number: int) -> Any:
        """Returns the `Step` that records a skip, or None if none is to be written."""
        if self.has(signal, number) or len(self._recorded) >= _RECORDED_MAX:
            return None
        return json_step("again", _ENTRY_NAME, {"signal": signal.name, "number": number, "at": signal.at})
