"""Decides what each call of a handler gets from its task's step log. It does no I/O and reads no clock."""

import json
import math
import sys
from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from .._step_types import Child
from .._workers.outcome import Parked, StepWait
from .deferrals import Deferrals
from .lost_changes import RecordedChanges
from .park_reasons import reason_of
from .path import Path
from .questions import is_answer
from .race_results import RaceResults
from .skipped_signals import SkippedSignals
from .strict import is_used_key
from .usage import LOG_ENTRIES, Usage

CHILDREN_PER_ENTRY_MAX = 1_000


class Need(NamedTuple):
    """What a blocked durable call waits for: any one of `signals`, the outcomes of all its children, or a timer."""

    step: str
    signals: Sequence[str] = ()
    children: int = 0
    wake_in_ms: int = 0
    is_backoff: bool = False


class SignalKey(NamedTuple):
    name: str
    number: int
    """The signal's number among the signals of this name, from 1."""


class Moment(NamedTuple):
    """A sort key for when a durable call completed, relative to the entries of the step log.

    `entries` is the number of entries that the handler had written by then. `at` and `position` break ties.
    """

    entries: int
    at: float = 0
    position: int = 0


class Replay:
    """The log as one run of a handler knows it. Entries are `StepEntry` messages."""

    def __init__(self) -> None:
        # The last position read from the step log, and the broker's time at which the log had no later entry.
        self.seen = 0
        self.now = 0
        self.next_index = 0
        # What the blocked durable calls wait for. It is set when the task parks.
        self.needs: Sequence[Need] = ()
        self.path = Path()
        self.deferrals = Deferrals()
        self.races = RaceResults()
        self.skips = SkippedSignals()
        self.input_changes = RecordedChanges()
        self.usage = Usage()
        # The signal that each recorded wait has consumed, by the name of the wait.
        self.recorded_waits: dict[str, SignalKey] = {}
        # Whether a workflow, and not a plain worker, has recorded the first entry. It is None while there is no entry.
        self.began_as_workflow: bool | None = None
        # The tag and the name, with its suffix such as `#2`, of each durable call that this run has made.
        self.used: set[tuple[str, str]] = set()
        self._children = 0
        self._last_step_attempt = 0
        self._uses: Counter[tuple[str, str]] = Counter()
        self._recorded: dict[tuple[str, str], Any] = {}
        self._outcomes: dict[tuple[int, int], Any] = {}
        # When each signal and outcome has arrived, by position.
        self._arrivals: dict[int, Moment] = {}
        # The timestamps of the handler's entries that were read from the log. They never decrease.
        self._times: list[int] = []
        self._signals: dict[str, list[Any]] = {}
        self._signal_ids: set[tuple[str, str]] = set()
        # The names of the `ctx.wait` calls that have consumed each signal, and of those that were cancelled and consume none.
        self._takers: dict[SignalKey, set[str]] = {}
        self._cancelled_waits: set[str] = set()
        self._taken_by: dict[str, SignalKey] = {}
        self._expired_timers: dict[str, Any] = {}
        self._tries: Counter[str] = Counter()
        # For each signal name, how many of its oldest signals are known to be consumed.
        self._skipped: Counter[str] = Counter()

    def add(self, entry: Any) -> None:
        """Applies a step log entry. One that this run has just written has no position or timestamp yet."""
        self.seen = entry.position or self.seen
        if entry.kind == "signal" and entry.tag:
            if entry.tag == "accept":
                self.path.accept(entry.value.decode(errors="replace"), len(self._times))
        elif entry.kind == "signal":
            self.usage.add(entry)
            self._add_signal(entry)
            self._arrivals[entry.position] = Moment(len(self._times), entry.at, entry.position)
        elif entry.kind == "outcome":
            self.usage.add(entry)
            self._outcomes[entry.index, entry.child] = entry
            self._arrivals[entry.position] = Moment(len(self._times), entry.at, entry.position)
        elif entry.kind in ("step", "spawn"):
            is_new = entry.index >= self.next_index
            timer = self.find("timer", entry.name) if entry.tag == "timer" else None
            if is_new:
                self._count(entry)
            if entry.position:
                self._times.append(max(entry.at, self._times[-1] if self._times else 0))
            if self.path.renames.add(entry) or self.skips.add(entry) or self.input_changes.add(entry):
                return
            if entry.tag == "again" and is_used_key(entry):
                return
            if entry.position or is_new or (entry.tag, entry.name) not in self._recorded:
                self._recorded[entry.tag, entry.name] = entry
            if entry.tag == "timer" and b"expired" in entry.value:
                with suppress(ValueError, KeyError, TypeError):
                    if json.loads(entry.value)["expired"]:
                        del self._recorded["timer", entry.name]
                        if timer:
                            self._expired_timers[entry.name] = timer
            elif entry.tag == "wait":
                with suppress(ValueError, KeyError, TypeError):
                    value = json.loads(entry.value)
                    key = SignalKey(value["signal"], value["number"])
                    self._take(entry.name, key)
                    self.recorded_waits[entry.name] = key
                    self.path.taken_signals[entry.name] = key.name

    def _count(self, entry: Any) -> None:
        self.next_index = entry.index + 1
        self.usage.add(entry)
        self.path.add(entry)
        self.deferrals.add(entry)
        if entry.position and entry.tag in ("step", "try"):
            self._last_step_attempt = entry.attempt
        if self.began_as_workflow is None and entry.tag not in ("key", "void"):
            self.began_as_workflow = entry.is_workflow
        if entry.kind == "spawn":
            self._children += entry.count
        elif entry.tag == "race":
            self.races.add(entry, self.find)
        elif entry.tag == "try":
            self._tries[entry.name] += 1
        elif entry.tag == "void":
            self.path.frontier.inherited += 1
        elif entry.tag == "again" and is_used_key(entry):
            self.path.strict.add_used_key(entry)
            self.path.frontier.inherited += 1

    def signal_taken_by(self, wait: str) -> SignalKey | None:
        return self._taken_by.get(wait)

    def _take(self, wait: str, key: SignalKey) -> None:
        if wait not in self._cancelled_waits:
            self._takers.setdefault(key, set()).add(wait)
            self._taken_by[wait] = key

    def cancel_wait(self, name: str) -> None:
        """Cancels a wait that has lost a race. Its signal goes to the next wait, even if it is recorded as consumed."""
        self._cancelled_waits.add(name)
        if key := self._taken_by.pop(name, None):
            self._takers[key].discard(name)
            self._skipped[key.name] = min(self._skipped[key.name], key.number - 1)

    def _add_signal(self, entry: Any) -> None:
        if not entry.id or (entry.name, entry.id) not in self._signal_ids:
            self._signal_ids.add((entry.name, entry.id))
            self._signals.setdefault(entry.name, []).append(entry)

    def number(self, tag: str, name: str) -> str:
        """Returns the name of this use of `name`: itself, and then `name#2`, `name#3` and so on."""
        while True:
            uses = self._uses[tag, name] = self._uses[tag, name] + 1
            numbered = name if uses == 1 else f"{name}#{uses}"
            if self.use(tag, numbered):
                return numbered

    def use(self, tag: str, name: str) -> bool:
        """Returns whether this run uses the name for the first time."""
        is_new = (tag, name) not in self.used
        self.used.add((tag, name))
        return is_new

    def release(self, tag: str, name: str) -> None:
        """Forgets that this run has used the name."""
        self._uses.pop((tag, name), None)
        self.used.discard((tag, name))
        self.path.release(tag, name)

    def take_back(self, tag: str, name: str, numbered: str) -> None:
        """Undoes the last call of `number` for this name, so that its next use gets the same suffix."""
        self._uses[tag, name] -= 1
        self.used.discard((tag, numbered))

    def find(self, tag: str, name: str) -> Any:
        """Returns a recorded entry, or None."""
        return self._recorded.get((tag, name))

    def tries(self, name: str) -> int:
        """Returns how many tries of a step have failed and were to be repeated."""
        return self._tries.get(name, 0)

    def may_have_lost_step(self, attempt: int) -> bool:
        """Returns whether an earlier attempt may have been interrupted in a step that it never recorded.

        That is so if an attempt has ended since the last recorded step. Parking and retrying a step do not end an attempt.
        """
        return attempt not in (1, self._last_step_attempt)

    def fingerprints(self) -> list[str]:
        return [entry.fingerprint for entry in self._recorded.values() if entry.tag in ("step", "try", "again")]

    def key_name(self, name: str) -> str:
        """Returns the text from which a step's idempotency key derives. An operator's retry may have added a salt."""
        entry = self.find("key", name)
        salted = f"{name}\n{json.loads(entry.value)['salt']}" if entry else name
        # A question that is asked again has another signal, which a provider must not drop as a repeat.
        question = self.path.questions.notified_by(name)
        return f"{salted}\n{question.signal}" if question else salted

    def end_of(self, tag: str, name: str) -> Moment:
        """Returns an entry's place in the order of the step log, or the start of the log if there is no such entry."""
        entry = self.find(tag, name)
        return Moment(entry.index + 1 if entry else 0)

    def end_of_sleep(self, name: str) -> Moment:
        """Returns the point in the step log at which a sleep ended: before any entry written at or after its deadline."""
        return self._end_of_timer(self._recorded["sleep", name])

    def end_of_wait(self, name: str, signals: Sequence[str], ended: dict[str, Any]) -> Moment | None:
        """Returns the point in the step log at which a wait got its signal or timed out, or None if it is still pending.

        `ended` is the wait's result, or empty if it has none yet.
        """
        if "signal" in ended:
            return self._arrivals[self.signal(SignalKey(ended["signal"], ended["number"])).position]
        if not ended and (key := self._next_signal(name, signals)):
            return self._arrivals[self.signal(key).position]
        timer = self.find("timer", name) or (self._expired_timers.get(name) if ended else None)
        return self._end_of_timer(timer) if timer and not self._left_ms(timer) else None

    def _end_of_timer(self, entry: Any) -> Moment:
        deadline = entry.at + json.loads(entry.value)["ms"]
        return Moment(bisect_left(self._times, deadline, entry.index + 1), deadline, entry.position)

    def end_of_join(self, outcomes: Sequence[Any], failed: str | None) -> Moment:
        """Returns the point in the step log at which a join completed. `failed` names its recorded failure, if any."""
        recorded = self.end_of("join", failed) if failed else Moment(0)
        return max([recorded, *(self._arrivals[outcome.position] for outcome in outcomes)])

    def end_of_read(self) -> Moment:
        return Moment(len(self._times), math.inf)

    def end_of_replay(self) -> Moment:
        """Returns a sort key that comes after all step log entries read so far.

        Unlike with `end_of_read`, a call with this key also waits for the handler's lagging branches to replay those entries.
        """
        return Moment(len(self._times), sys.maxsize)

    def has_read(self, entries: int) -> bool:
        """Returns whether the step log has been read far enough to include the first `entries` entries of the handler."""
        return entries <= len(self._times)

    def need_of_sleep(self, name: str) -> Need | None:
        left_ms = self._left_ms(self._recorded["sleep", name])
        return Need(name, wake_in_ms=left_ms) if left_ms else None

    def need_of_backoff(self, name: str) -> Need | None:
        left_ms = self._left_ms(self._recorded["try", name])
        return Need(name, wake_in_ms=left_ms, is_backoff=True) if left_ms else None

    def need_of_wait(self, name: str, signals: Sequence[str]) -> Need | None:
        if self._next_signal(name, signals):
            return None
        if (timer := self.find("timer", name)) is None:
            return Need(name, signals)
        left_ms = self._left_ms(timer)
        return Need(name, signals, wake_in_ms=left_ms) if left_ms else None

    def end_wait(self, name: str, signals: Sequence[str]) -> dict[str, Any]:
        """Completes a wait by consuming its next signal, or else as timed out. Returns the result to record in the step log."""
        if key := self._next_signal(name, signals):
            self._take(name, key)
            return {"signal": key.name, "number": key.number}
        return {"timed_out": True}

    def signal(self, key: SignalKey) -> Any:
        return self._signals[key.name][key.number - 1]

    def has_signal(self, name: str) -> bool:
        return name in self._signals

    def corrections_of(self, key: SignalKey) -> list[Any]:
        """Returns the later signals of the same name that no wait has skipped."""
        later = enumerate(self._signals[key.name][key.number :], key.number + 1)
        return [signal for number, signal in later if not self.skips.has(signal, number)]

    def signals_except(self, keys: set[SignalKey]) -> list[Any]:
        """Returns the signals that are not in `keys`, in the order of their arrival, without duplicates and answers."""
        others = []
        for name, signals in self._signals.items():
            if is_answer(name):
                continue
            others += [signal for number, signal in enumerate(signals, 1) if SignalKey(name, number) not in keys]
        return sorted(others, key=lambda signal: signal.position)

    def need_of_join(self, children: Sequence[Child[Any]]) -> Need | None:
        missing = [child for child in dict.fromkeys(children) if self.outcome(child) is None]
        return Need(self._spawn_of(missing[0].name), children=len(missing)) if missing else None

    def room_for_children(self) -> int:
        """Returns an upper bound on how many more children the log can hold. A child takes one entry, and a spawn two."""
        free = max(0, LOG_ENTRIES - self.next_index - self._children)
        return max(0, free - 2 * math.ceil(free / (CHILDREN_PER_ENTRY_MAX + 2)))

    def outcome(self, child: Child[Any]) -> Any:
        """Returns the outcome of a child, or None."""
        return self._outcomes.get((self._recorded["spawn", child.name].index, child.number))

    def park(self, needs: Sequence[Need]) -> Parked:
        """Returns the `Parked` exception that suspends the task until any of its waiting calls can continue."""
        self.needs = needs
        timeout_ms = min((need.wake_in_ms for need in needs if need.wake_in_ms), default=0)
        outcomes = min((need.children for need in needs if need.children), default=0)
        return Parked(reason_of(needs, self.path.questions.by_signal), timeout_ms, b"", wait=StepWait(self.seen, outcomes))

    def _spawn_of(self, entry: str) -> str:
        """Returns the name that the handler has given a spawn, without the suffix `/2` of a large fan-out's further entries."""
        name, _, piece = entry.rpartition("/")
        return name if piece.isdecimal() and self.find("spawn", name) else entry

    def _left_ms(self, timer: Any) -> int:
        length_ms: int = json.loads(timer.value)["ms"]
        # A timer cannot expire until its entry is read back from the log: its start time is unknown, and earlier signals may be
        # unread.
        return max(0, int(timer.at) + length_ms - self.now) if timer.position else max(1, length_ms)

    def _next_signal(self, wait: str, signals: Sequence[str]) -> SignalKey | None:
        free = filter(None, map(self._first_free, signals))
        key = min(free, key=lambda key: self.signal(key).position, default=None)
        timer = self.find("timer", wait)
        if key and timer and timer.position and self.signal(key).at > timer.at + json.loads(timer.value)["ms"]:
            return None
        return key

    def _first_free(self, name: str) -> SignalKey | None:
        while self._takers.get(key := SignalKey(name, self._skipped[name] + 1)):
            self._skipped[name] += 1
        return key if key.number <= len(self._signals.get(name, ())) else None
