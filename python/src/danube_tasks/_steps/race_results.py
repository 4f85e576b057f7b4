"""The recorded results of races. A race has no name, so a replay finds its result by the calls of its contestants.

A call's *label* is its kind and numbered name, after one `>` for each race that lies between it and this one.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

NO_CALLS = ""
"""The label under which the result of a race without any durable call is found."""


@dataclass(slots=True)
class RaceResult:
    entries: int
    """The number of log entries that the handler has written, up to and including the race's own."""
    index: int
    won: str | None
    """The first call of the winner."""
    lost: set[str]
    """All calls of the losers."""
    cancelled: set[str]
    """The calls of the losers that had not returned when the race ended."""
    is_claimed: bool = False


class RaceResults:
    def __init__(self) -> None:
        self.unclaimed = 0
        self.is_complete = False
        """Whether the race results of all earlier runs are loaded, so that any further one comes from the current run."""
        self._by_label: dict[str, list[RaceResult]] = {}

    def add(self, entry: Any, find: Callable[[str, str], Any]) -> None:
        """Adds the race entry of an earlier run, unless an operator's retry has dropped the failure that ended the race."""
        if self.is_complete:
            return
        # A value of another shape is ignored, because a worker on the HTTP API may use the tag `race` in another way.
        with suppress(ValueError, KeyError, TypeError):
            value = json.loads(entry.value)
            if (failure := value["failure"]) and not find(failure["tag"], failure["name"]):
                return
            cancelled = set(value["cancelled"])
            result = RaceResult(entry.index + 1, value["index"], value["won"], {*value["returned"], *cancelled}, cancelled)
            labels = [*result.lost, result.won] if result.won else list(result.lost)
            self.unclaimed += 1
            for label in labels or [NO_CALLS]:
                self._by_label.setdefault(label, []).append(result)

    def claim(self, label: str) -> RaceResult | None:
        for result in self._by_label.get(label, ()):
            if not result.is_claimed:
                result.is_claimed = True
                self.unclaimed -= 1
                return result
        return None
