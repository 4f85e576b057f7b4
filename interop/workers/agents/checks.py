"""Judges a round by what its handlers have written to a file and what its readers have seen, never by the step log."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

#: The state of a task after each end that `defer` can name.
STATES = {"done": "done", "failed": "dead_lettered", "cancelled": "cancelled"}
#: A release adds a step at each of these places, in front of that step.
PATCHED_PLACES = {"prepare": "plan", "review": "answer"}


@dataclass(frozen=True)
class Record:
    what: str
    """`task`: a handler has begun. `ran`: the function of a step has begun. `got`: a step, join or wait has returned.

    `asked`: a question has passed on its signal.
    """
    task: str
    delivery: str
    name: str
    value: Any


@dataclass(frozen=True)
class Event:
    kind: str
    part: str = ""
    text: str = ""
    """The chunks, or the state at the `end`."""


@dataclass
class Round:
    number: int
    children: int
    task: str = ""
    records: list[Record] = field(default_factory=list)
    """In the order in which they were written, by any worker."""
    signals: dict[str, str] = field(default_factory=dict)
    result: dict[str, Any] | None = None
    readers: dict[str, list[Event]] = field(default_factory=dict)
    is_workflow: bool = False
    sandbox: str = ""
    """A second task, which only defers tasks and waits for its end."""
    sandbox_end: str = "done"
    records_before_end: int = 0
    """How many records there were before the sandbox was ended."""
    is_renamed: bool = False
    was_held: bool = False
    answers: dict[str, bool] = field(default_factory=dict)
    """The first answer to each question. Each differs from the one before it."""

    @property
    def deferred(self) -> dict[str, str]:
        """The deferred tasks that must run, and what each must be told."""
        return {
            "deferred: agent done": f"{self.task} done",
            f"deferred: sandbox {self.sandbox_end}": f"{self.sandbox} {STATES[self.sandbox_end]}",
        }

    def recorded(self, what: str, name: str) -> list[Record]:
        return [record for record in self.records if (record.what, record.name) == (what, name)]


def violations(played: Round) -> Iterator[str]:
    yield from _repeated_steps(played)
    yield from _doubled_tasks(played)
    yield from _wrong_deploys(played)
    if played.result is None:
        yield "stranded: the agent has no result"
        return
    yield from _wrong_deferred_tasks(played)
    yield from _wrong_values(played, played.result)
    yield from _wrong_answers(played, played.result)
    yield from _wrong_output(played, played.result)


def _repeated_steps(played: Round) -> Iterator[str]:
    """A worker that has lost its lease may still run a step that its successor has recorded, but must get no further."""
    first: dict[str, Any] = {}
    late: set[tuple[str, str]] = set()
    for record in played.records:
        if record.what == "ran" and record.name in first:
            late.add((record.delivery, record.name))
        elif record.what == "got":
            if (record.delivery, record.name) in late:
                yield f"step ran again: {record}"
            if first.setdefault(record.name, record.value) != record.value:
                yield f"value changed: {record} was {first[record.name]!r}"


def _doubled_tasks(played: Round) -> Iterator[str]:
    ids: dict[str, set[str]] = defaultdict(set)
    for record in played.records:
        ids[record.name if record.what == "task" else "agent"].add(record.task)
    for name, tasks in ids.items():
        if len(tasks) > 1:
            yield f"doubled: {name} ran as {sorted(tasks)}"


def _wrong_deploys(played: Round) -> Iterator[str]:
    if played.was_held and not played.is_renamed:
        yield "needless hold: no release has renamed a step of this round"
    # A step that has run and not returned may or may not be recorded, so `patched` may then give either answer.
    seen: set[tuple[str, str]] = set()
    for record in played.records:
        if record.name.startswith("patched: ") and (record.what, record.name) not in seen:
            following = PATCHED_PLACES[record.name.split()[1]]
            if record.value and ("got", following) in seen:
                yield f"wrong patch: {record} came after the step {following}"
            if not record.value and ("ran", following) not in seen:
                yield f"wrong patch: {record} came before the step {following}"
        seen.add((record.what, record.name))


def _wrong_deferred_tasks(played: Round) -> Iterator[str]:
    has_answered = False
    for number, record in enumerate(played.records):
        has_answered = has_answered or (record.what, record.name) == ("got", "answer")
        if not record.name.startswith("deferred: "):
            continue
        may_have_ended = has_answered if record.name == "deferred: agent done" else number >= played.records_before_end
        if record.value != played.deferred.get(record.name):
            yield f"wrong deferred task: {record}, instead of {played.deferred}"
        elif not may_have_ended:
            yield f"early deferred task: {record}"
    for name in played.deferred:
        if not played.recorded("task", name):
            yield f"lost deferred task: {name} has not run"


def _wrong_values(played: Round, result: dict[str, Any]) -> Iterator[str]:
    values = result["values"]
    for name in (f"child {number}" for number in range(played.children)):
        if values.get(name) not in [record.value for record in played.recorded("task", name)]:
            yield f"wrong outcome: {name} has never returned {values.get(name)!r}"
    for name, sent in played.signals.items():
        if values.get(name) != sent:
            yield f"wrong signal: {name} was {sent!r}, not {values.get(name)!r}"
    senders = {record.value for record in played.recorded("task", "successor")}
    if senders != {result["delivery"]}:
        yield f"wrong successor: delivery {result['delivery']} was acknowledged, and {sorted(senders)} have published"


def _wrong_answers(played: Round, result: dict[str, Any]) -> Iterator[str]:
    for name, answer in played.answers.items():
        if result["values"].get(name) is not answer:
            yield f"wrong answer: {name} was answered {answer}, not {result['values'].get(name)}"
    asked = {(record.name, record.value) for record in played.records if record.what == "asked"}
    if not len(asked) == len({signal for _, signal in asked}) == len(played.answers):
        yield f"wrong question: each of {list(played.answers)} needs one signal of its own, not {sorted(asked)}"


def _wrong_output(played: Round, result: dict[str, Any]) -> Iterator[str]:
    expected = {"draft": result["values"]["draft"], "answer": result["values"]["answer"], "main": result["main"]}
    for reader, events in played.readers.items():
        parts: dict[str, str] = {}
        for event in events:
            if event.kind == "begin":
                parts[event.part] = ""
            elif event.kind == "chunks":
                parts[event.part] = parts.get(event.part, "(no begin) ") + event.text
        if parts != expected:
            yield f"wrong text: reader {reader} has {parts}, and the result {expected}"
        if [event for event in events if event.kind in ("gap", "end")] != [Event("end", text="done")]:
            yield f"wrong end: reader {reader} has seen {events}"
    # Output that one reader has seen and a failover has taken back need not change the final text.
    if len({tuple(events) for events in played.readers.values()}) > 1:
        yield f"readers differ: {played.readers}"
