"""The recorded results of `ctx.race`. A race has no name, so a replay identifies it by the durable calls made in it.

Each call is identified by a *label*: its kind and numbered name, prefixed with one `>` for each level of nested races.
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
    """The first durable call of the race's winning branch."""
    lost: set[str]
    """All durable calls of the race's losing branches."""
    cancelled: set[str]
    """The durable calls of the losing branches that were still pending when the race ended."""
    is_claimed: bool = False


class RaceResults:
    def __init__(self) -> None:
        self.unclaimed = 0
        self.is_complete = False
        """Whether the race results of all earlier runs are loaded, so that any further one comes from the current run."""
        self._by_label: dict[str, list[RaceResult]] = {}

    def add(self, entry: Any, find: Callable[[str, str], Any]) -> None:
        """Loads the result of a race from its step log entry.

        The result is ignored if the race ended with a failure that an operator's retry has since removed from the log.
        """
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
