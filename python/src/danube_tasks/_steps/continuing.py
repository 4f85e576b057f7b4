"""Decides when a task should continue as a new task, its successor, and what it passes on. It does no I/O.

Invariant: a signal counts as consumed only if a wait has returned it to the handler.
"""

import json
from collections.abc import Iterable
from typing import Any

from .._step_errors import StepRefused
from .._step_types import Child
from .._values.sizes import LARGE_VALUE_LEN_MAX
from .._workers.outcome import Held, Parked
from .entries import json_step
from .path import START
from .replay import Replay, SignalKey

CONTINUE = "continue"
# The entries and bytes at which `should_continue` returns True. Each message of a session replays the log, so they bound its
# cost. The TypeScript package uses the same values.
LONG_ENTRIES = 30
LONG_LEN = 1 << 20
# `should_continue` stays False while the replay has skipped a recorded call. Once the step log reaches one of these sizes, it
# assumes that a deploy has removed that call.
_OVERDUE_ENTRIES = 1_000
_OVERDUE_LEN = 8 << 20
_NAMES_SHOWN = 5
_ADVICE = "make `continue_with` the handler's last call, and `return` it"


class Continuing:
    """Tracks what `should_continue` and `continue_with` need during one run of a handler. The step log's lock guards it."""

    def __init__(self, replay: Replay, is_named: bool) -> None:
        self.successor: Any = None
        """The `Step` message that starts the successor task, once the handler has called `continue_with`."""
        self._replay = replay
        self._is_named = is_named
        self._questions = 0
        self._children = 0
        self._received_len = 0
        self._unjoined: set[Child[Any]] = set()
        self._returned_waits: set[str] = set()
        self._late_call = ""

    def received(self, kind: str, name: str, size: int) -> None:
        """Notes that a step or a wait gives the handler a value."""
        self._received_len += size
        if kind == "wait":
            self._returned_waits.add(name)
            if self.successor is not None:
                # This signal has arrived after `continue_with`, so the successor's data cannot reflect it.
                self._late_call = self._late_call or name

    def spawned(self, children: list[Child[Any]]) -> None:
        self._children += len(children)
        self._unjoined.update(children)

    def joined(self, children: Iterable[Child[Any]]) -> None:
        for child in self._unjoined.intersection(children):
            self._unjoined.remove(child)
            self._received_len += len(self._replay.outcome(child).value)

    def ask(self) -> tuple[bool, Any]:
        """Returns the answer of `should_continue`, and a `Step` to record before answering, or None.

        Only the first True is recorded. The answer is False while recorded calls remain to be replayed, since the successor's
        data would lack their results.
        """
        self._questions += 1
        if entry := self._replay.find("long", "log"):
            return self._questions >= json.loads(entry.value)["call"], None
        mark = self._replay.path.highest_mark
        is_long = mark + 1 + self._children >= LONG_ENTRIES or self._received_len >= LONG_LEN
        is_overdue = self._replay.next_index >= _OVERDUE_ENTRIES or self._received_len >= _OVERDUE_LEN
        if not is_long or self._replay.path.next_unused(mark if is_overdue else START):
            return False, None
        return True, json_step("long", "log", {"call": self._questions})

    def check_not_continued(self, name: str) -> None:
        if self.successor is not None:
            self._late_call = self._late_call or name
            raise _refusal(f'the handler goes on with "{name}"; {_ADVICE}')

    def check_end(self, result: Any, has_running_branch: bool) -> None:
        """Raises if a handler that has asked for a successor would lose work by returning."""
        if self._late_call:
            self.check_not_continued(self._late_call)
        if result is not None:
            raise _refusal(f"the handler also returns a {type(result).__name__}; {_ADVICE}")
        if has_running_branch:
            raise _refusal("another branch of the handler has not ended; await it or cancel it first")

    def check_park(self, parked: Parked) -> None:
        if self.successor is not None and not isinstance(parked, Held):
            raise _refusal(f"the handler has not ended, but parks ({parked.reason}); {_ADVICE}") from None

    def unwaits(self) -> list[Any]:
        """Returns the entries that undo the recorded waits whose signals have not reached the handler."""
        taken = self._taken()
        return [json_step("unwait", name, {}) for name, key in self._replay.recorded_waits.items() if key not in taken]

    def untaken_signals(self) -> list[Any]:
        return self._replay.signals_except(self._taken())

    def complaint(self, has_succeeded: bool) -> str | None:
        """Returns a warning about the unjoined children or unconsumed signals of a task that ends now, or None."""
        if has_succeeded and self.successor is not None:
            if not self._unjoined:
                return None
            spawns = _listed(sorted(child.name for child in self._unjoined))
            return f"continues without having joined {len(self._unjoined)} child(ren) of {spawns}; its successor cannot join them"
        if signals := self.untaken_signals():
            passed_on = "; those sent with `start` go to the next task" if has_succeeded and self._is_named else ""
            return f"ends without having taken {len(signals)} signal(s): {_listed(signal.name for signal in signals)}{passed_on}"
        return None

    def _taken(self) -> set[SignalKey]:
        # If this run has skipped a recorded wait, after a checkpoint or a deploy, an earlier run has consumed its signal.
        waits = self._replay.recorded_waits.items()
        return {key for name, key in waits if name in self._returned_waits or ("wait", name) not in self._replay.used}


def nearly_full(size: int) -> str | None:
    """Returns a warning if a successor's data has three quarters of its limit, since a session's state tends to grow."""
    if 4 * size < 3 * LARGE_VALUE_LEN_MAX:
        return None
    return f"continues with {size} bytes of data, and fails above {LARGE_VALUE_LEN_MAX}; shorten it, or pass a reference"


def _refusal(reason: str) -> StepRefused:
    return StepRefused(CONTINUE, "Invalid", reason)


def _listed(names: Iterable[str]) -> str:
    distinct = [json.dumps(name, ensure_ascii=False) for name in dict.fromkeys(names)]
    return ", ".join(distinct[:_NAMES_SHOWN]) + (", ..." if distinct[_NAMES_SHOWN:] else "")
