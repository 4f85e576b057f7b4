"""Keeps the step log, the output and the clock of a `TestContext` in memory, by the broker's rules."""

import copy
import heapq
import itertools
import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from .._lease import Refusal
from .._messaging.encoding import TaskSchema
from .._messaging.registry import Lookup
from .._values.json import loads
from .._values.versions import SchemaChoice
from .._wire import ReadStepsResponse, StepEntry
from .._workers.outcome import Parked, StepWait
from .log import entry_for
from .questions import is_answer, question_in
from .store import DryRun
from .test_answers import Answer, Answers
from .usage import LOG_ENTRIES, LOG_LEN

# How many ids of consumed signals a successor task inherits, to drop their duplicates.
_TAKEN_IDS = 1_000


class Spawned(NamedTuple):
    """A spawned child task that the test has not run yet."""

    entry: Any
    number: int
    id: str
    message: Any
    """The child's message, or None for a child in a log that was loaded from an export."""


class MemoryStore:
    unsupported = ""
    is_durable = False
    dry_run: DryRun | None = None

    def __init__(self) -> None:
        self.range: dict[str, int] = {}
        self.restarts = False
        self.attempt = 1
        # The number of attempts that do not count against the retry limit, because a later attempt has recorded a step.
        self.retry_base = 0
        self.began = self.now = int(1000 * time.time())
        self.entries: list[Any] = []
        self.output: dict[str, list[Any]] = {}
        self.unstarted: list[Spawned] = []
        # The `Step` messages of the deferred tasks that are armed.
        self.deferred: list[Any] = []
        self.on_spawn: Callable[[Any], None] | None = None
        self._answers = Answers()
        # The test's thread and the I/O thread both append.
        self._lock = threading.Lock()
        # Signals and child outcomes that are due at a later simulated time, as a heap by time and then insertion order.
        self._upcoming: list[tuple[int, int, Any]] = []
        self._order = itertools.count()
        self._child_offsets = itertools.count()
        self._reserved = self._size = 0
        # The names and ids of the latest signals that this task's predecessors consumed before their `continue_with`.
        self._taken_ids: list[tuple[str, str]] = []

    @property
    def has_entries(self) -> bool:
        return bool(self.entries)

    def load(self, entries: list[Any], now: int) -> None:
        """Loads the exported step log of a real task, and sets the simulated clock to the broker's time `now`."""
        self.entries = list(entries)
        self.began = self.now = now
        ids = {entry.index: entry.children for entry in entries if entry.kind == "spawned"}
        ended = {(entry.index, entry.child) for entry in entries if entry.kind == "outcome"}
        for spawn in (entry for entry in entries if entry.tag == "spawn"):
            for number, child in enumerate(ids.get(spawn.index) or [""] * spawn.count):
                if (spawn.index, number) not in ended:
                    self.unstarted.append(Spawned(spawn, number, child, None))

    def succeed(self, earlier: "MemoryStore", signals: list[Any]) -> None:
        """Makes this task the successor of `earlier`: it inherits the clock, the deferred tasks and the unconsumed `signals`."""
        self.began = earlier.began
        self.now = earlier.now
        self.deferred = list(earlier.deferred)
        self._answers.waiting = [answer._replace(entry=copy.copy(answer.entry)) for answer in earlier._answers.waiting]
        for signal in signals:
            if not is_answer(signal.name):
                self._add(copy.copy(signal))
        received = [(entry.name, entry.id) for entry in earlier.entries if entry.kind == "signal" and entry.id]
        waiting = {(signal.name, signal.id) for signal in signals}
        self._taken_ids = [*earlier._taken_ids, *(key for key in received if key not in waiting)][-_TAKEN_IDS:]
        for at, _, entry in sorted(earlier._upcoming):
            if entry.kind == "signal" and not is_answer(entry.name):
                self.arrive(copy.copy(entry), at)

    def deferred_names(self) -> list[str]:
        return [step.name for step in self.deferred]

    async def append(self, settle: Any) -> Refusal | None:
        steps = [record.step for record in settle.records]
        # A spawn reserves one log entry for the broker's confirmation, and one for each child's outcome.
        reserved = self._reserved + sum(2 + len(step.spawn.messages) if step.HasField("spawn") else 1 for step in steps)
        size = self._size + sum(step.ByteSize() for step in steps)
        if reserved > LOG_ENTRIES or size > LOG_LEN:
            return Refusal("StepLogFull", f"a step log holds {LOG_ENTRIES} entries and {LOG_LEN} bytes")
        self._reserved, self._size = reserved, size
        for output in (emitted.output for emitted in settle.emits):
            if output.begin:
                self.output[output.part] = []
            self.output[output.part] += map(loads, output.chunks)
        for step in steps:
            self._record(step)
        return None

    async def read(self, after: int) -> Any:
        with self._lock:
            return ReadStepsResponse(entries=self.entries[after:], len=len(self.entries), now=self.now)

    async def schema(self, topic: str, choice: SchemaChoice, lookup: Lookup) -> TaskSchema:
        return TaskSchema(None)

    def allow(self, duration_s: float) -> None:
        """Does nothing, because a delivery in a test has no time limit."""

    def arrive(self, entry: Any, at: int) -> None:
        """Appends a signal or an outcome once the clock has reached `at`."""
        if at <= self.now:
            self._add(entry)
        else:
            heapq.heappush(self._upcoming, (at, next(self._order), entry))

    def answer(self, answer: Answer) -> None:
        """Sends an answer at its time, or once its question has been asked."""
        if ready := self._answers.add(answer, self.entries):
            self.arrive(ready.entry, ready.at)

    def resume(self, parked: Parked, wait: StepWait) -> bool:
        """Advances the simulated clock until the parked task can resume. Returns False if it never can."""
        deadline = self.now + parked.timeout_ms if parked.timeout_ms else None
        seen, outcomes = wait.seen, 0
        while True:
            kinds = [entry.kind for entry in self.entries[seen:]]
            seen, outcomes = seen + len(kinds), outcomes + kinds.count("outcome")
            if "signal" in kinds or 0 < wait.outcomes <= outcomes:
                return True
            if not self._upcoming or (deadline is not None and self._upcoming[0][0] > deadline):
                self.now = deadline or self.now
                return deadline is not None
            self.now = self._upcoming[0][0]
            while self._upcoming and self._upcoming[0][0] == self.now:
                self._add(heapq.heappop(self._upcoming)[-1])

    def _record(self, step: Any) -> None:
        entry = entry_for(step)
        entry.attempt, self.retry_base = self.attempt, self.attempt - 1
        self._add(entry)
        if (question := question_in(entry)) and (answer := self._answers.match(question)):
            self.arrive(answer.entry, answer.at)
        if step.tag == "spawn" and self.on_spawn:
            self.on_spawn(step.spawn)
        if step.withdraws:
            self.deferred = [deferred for deferred in self.deferred if deferred.name not in step.withdraws]
        elif step.spawn.on:
            self.deferred.append(step)
        elif (messages := step.spawn.messages) and not step.spawn.is_successor:
            ids = [f"{entry.topic}@{next(self._child_offsets)}" for _ in messages]
            self._add(StepEntry(kind="spawned", index=entry.index, name=entry.name, children=ids))
            self.unstarted += [Spawned(entry, number, ids[number], message) for number, message in enumerate(messages)]

    def _add(self, entry: Any) -> None:
        if entry.id and (entry.name, entry.id) in self._taken_ids:
            return
        with self._lock:
            entry.position, entry.at = len(self.entries) + 1, self.now
            self.entries.append(entry)
            if entry.kind in ("signal", "outcome"):
                self._size += entry.ByteSize()
