"""Follows the output of a task, and joins the characters that its writer has split between two chunks."""

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import Any

from .._step_types import OutputEvent, event_of
from .._values.surrogates import begins_with_second_half, rejoin

# How long one request waits for output.
_WAIT_MS = 10_000

ReadPage = Callable[[str | None, int], Awaitable[Any]]
"""Calls `ReadOutput` with `after` and `wait_ms`."""


class OutputReader:
    def __init__(self, read: ReadPage, after: str | None) -> None:
        self._read = read
        self._after = after
        self._lacks_start = bool(after)
        # For each named part of the output whose text ends in the first half of a UTF-16 surrogate pair: that half.
        self._halves: dict[str, str] = {}

    async def events(self) -> AsyncIterator[OutputEvent]:
        while True:
            page = await self._read(self._after, _WAIT_MS)
            for event in map(event_of, page.events):
                if event.kind == "end":
                    for part, half in self._halves.items():
                        yield OutputEvent(self._after or "", "chunks", part, [half], "", "")
                    yield event
                    return
                if self._lacks_start and event.part not in self._halves and any(map(begins_with_second_half, event.data)):
                    await self._recover_halves(event.id)
                self._after = event.id
                yield self._rejoined(event)
            if page.has_ended:
                return
            if not page.events:
                self._after = page.next_after or self._after

    async def _recover_halves(self, until: str) -> None:
        """Reads the events before `until` again, since this reader may have resumed in the middle of a character."""
        self._lacks_start = False
        after = None
        while True:
            page = await self._read(after, 0)
            for event in page.events:
                if event.id == until:
                    return
                self._rejoined(event_of(event))
            next_after = page.events[-1].id if page.events else page.next_after
            if page.has_ended or next_after in ("", after):
                # The output no longer contains the event with the id `until`, which must have expired.
                self._halves.clear()
                return
            after = next_after

    def _rejoined(self, event: OutputEvent) -> OutputEvent:
        if event.kind == "gap":
            self._halves.clear()
        elif event.kind == "begin":
            self._halves.pop(event.part, None)
        if not event.data:
            return event
        half = self._halves.pop(event.part, "")
        data = []
        for chunk in event.data:
            chunks, half = rejoin(half, chunk)
            data += chunks
        if half:
            self._halves[event.part] = half
        return replace(event, data=data)
