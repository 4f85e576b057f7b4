"""The state of one `ctx.race`: which calls its contestants have made, and which of them may go on in a replay.

A *contestant* is one argument of `ctx.race`, which may make several durable calls.
"""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from .path import Call, unnumbered
from .race_results import RaceResult, RaceResults
from .replay import Moment


@dataclass(eq=False)
class Contestant:
    contest: "Contest"
    mark: int
    """How far this branch of the race has advanced in the step log: `Path.mark` after its last completed call."""
    ended_at: Moment = field(default_factory=lambda: Moment(0))
    calls: dict[str, "RacingCall"] = field(default_factory=dict)
    """The contestant's durable calls, by their label, which is made of the call's kind and name."""
    open: set["RacingCall"] = field(default_factory=set)
    is_done: bool = False

    @property
    def is_between_calls(self) -> bool:
        return not (self.open or self.is_done or self.contest.is_over)


@dataclass(eq=False)
class RacingCall:
    contestants: list[Contestant]
    """The race branches that contain this call, one for each nested `ctx.race`, innermost first."""
    call: Call | None = None
    ended_at: Callable[[], Moment | None] = lambda: None
    """Returns the time of the event that this call awaits, if it has happened.

    For a signal, that is its arrival, which precedes the wait's own step log entry.
    """
    turn: Moment | None = None

    def labels(self, kind: str, name: str) -> Iterator[tuple[Contestant, str]]:
        for depth, contestant in enumerate(self.contestants):
            yield contestant, f"{'>' * depth}{kind} {name}"

    def rivals(self) -> Iterator["RacingCall"]:
        """Yields the pending calls that compete with this call in a race that has no winner yet."""
        for own in self.contestants:
            if not (own.contest.result or own.contest.is_over):
                for other in own.contest.contestants:
                    if other is not own:
                        yield from other.open

    def earlier_rival(self, moment: Moment) -> "RacingCall | None":
        return next((rival for rival in self.rivals() if (ended_at := rival.ended_at()) and ended_at < moment), None)


class Contest:
    def __init__(self, size: int, mark: int, results: RaceResults) -> None:
        self.mark = mark
        self.contestants = [Contestant(self, mark) for _ in range(size)]
        self.result: RaceResult | None = None
        self.winner: Contestant | None = None
        """The contestant that has won according to the recorded `result`."""
        self.is_over = False
        self.changed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._results = results

    def identify(self, label: str) -> None:
        """Finds this race's result in the step log, using the `label` of a call that one of its branches has just made.

        A result is skipped if its winning branch no longer exists in the deployed code.
        """
        previous = self.winner
        self.winner = self._winner_by(self.result) if self.result else None
        while self.winner is None:
            self.result = self._results.claim(label)
            if self.result is None:
                break
            self.winner = self._winner_by(self.result)
        if self.winner is not previous:
            self._notify()

    def is_surplus(self, contestant: Contestant, label: str) -> bool:
        """Returns whether a race's loser makes a call in the replay that it had not reached when the race was decided."""
        return self.result is not None and contestant is not self.winner and label not in self.result.lost

    def was_cancelled(self, contestant: Contestant, label: str) -> bool:
        return self.result is not None and contestant is not self.winner and label in self.result.cancelled

    def has_late_loser(self) -> bool:
        missing = self.result and self.result.lost.difference(*(each.calls for each in self.contestants))
        return bool(missing) and any(each.is_between_calls for each in self.contestants)

    def describe(self, winner: Contestant) -> dict[str, Any]:
        """Returns the fields of the step log entry that records the race's result."""
        returned: list[str] = []
        cancelled: list[str] = []
        for contestant in self.contestants:
            if contestant is not winner:
                for label, call in contestant.calls.items():
                    (cancelled if call in contestant.open else returned).append(label)
        won = next(iter(winner.calls), None)
        return {"index": self.contestants.index(winner), "won": won, "returned": returned, "cancelled": cancelled}

    def returned_waits_of_losers(self, winner: Contestant) -> Iterator[str]:
        """Yields the names of the signal waits that have completed in the race's losing branches.

        Only the last wait of each name counts, since a loop that waits again has handled its earlier signals.
        """
        for contestant in self.contestants:
            if contestant is not winner:
                waits = [each.call for each in contestant.calls.values() if each.call and each.call.kind == "wait"]
                latest = {unnumbered(call.name): call for call in waits}
                still_open = {each.call for each in contestant.open}
                yield from (call.name for call in latest.values() if call not in still_open)

    def end(self) -> None:
        self.is_over = True
        self._notify()

    def _winner_by(self, result: RaceResult) -> Contestant | None:
        """Returns the branch that won the race according to the recorded `result`.

        Branches are matched by their calls first and by position second, since a deploy may have reordered them.
        """
        for contestant in self.contestants:
            if result.won in contestant.calls:
                return contestant
        candidates = self.contestants[result.index : result.index + 1] + self.contestants
        return next((each for each in candidates if each.calls.keys().isdisjoint(result.lost)), None)

    def _notify(self) -> None:
        self.changed.set_result(None)
        self.changed = self.changed.get_loop().create_future()
