"""Detects that a workflow may take the answer to one `ctx.park` for that of another. It does no I/O.

The answer has no log entry, and stays until the next park. Code that reads it in a loop therefore gets it in every turn.
"""

from typing import Literal, NamedTuple

Reading = Literal["resumed", "answer"]


class Progress(NamedTuple):
    """How many durable calls a handler has begun, and how many of them were waits, sleeps or questions."""

    calls: int
    waits: int


class ParkAnswer:
    def __init__(self) -> None:
        self._first_readings: dict[Reading, int] = {}
        self._has_warned = False

    def read(self, reading: Reading, progress: Progress) -> str | None:
        """Notes a reading of a resumed task. Returns a warning that continues `task ID`, at most once."""
        # One answer may well decide on several steps, but `resumed` is read to decide on a park.
        count = progress.calls if reading == "resumed" else progress.waits
        if self._first_readings.setdefault(reading, count) == count or self._has_warned:
            return None
        self._has_warned = True
        return (
            f"reads `ctx.{reading}` again after a durable call, but it still belongs to the last `park`, "
            "so one answer may approve several things; use `ctx.ask`"
        )
