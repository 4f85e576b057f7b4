"""Judges a round by what its handlers have written to a file and what its readers have seen, never by the step log."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Record:
    what: str
    """`task`: a handler has begun. `ran`: the function of a step has begun. `got`: a step, join or wait has returned."""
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

    def recorded(self, what: str, name: str) -> list[Record]:
        return [record for record in self.records if (record.what, record.name) == (what, name)]


def violations(played: Round) -> Iterator[str]:
    yield from _repeated_steps(played)
    yield from _doubled_tasks(played)
    if played.result is None:
        yield "stranded: the agent has no result"
        return
    yield from _wrong_values(played, played.result)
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
