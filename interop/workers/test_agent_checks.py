"""Each check of the soak for steps fails on the fault that it is meant to find."""

import unittest
from collections.abc import Callable
from dataclasses import replace

from agents.checks import Event, Record, Round, violations

AFTER_AGENT = Record("task", "children@7", "", "deferred: agent done", "agents@0 done")
AFTER_SANDBOX = Record("task", "children@8", "", "deferred: sandbox failed", "agents@1 dead_lettered")


def by_agent(what: str, delivery: str, name: str, value: str | bool | None = None) -> Record:
    return Record(what, "agents@0", delivery, name, value)


def healthy_round() -> Round:
    """The step runs three times: on a worker that dies, on the next, and late on one that was frozen."""
    records = [
        by_agent("ran", "killed", "draft"),
        by_agent("ran", "second", "draft"),
        by_agent("got", "second", "draft", "a"),
        by_agent("ran", "frozen", "draft"),
        Record("task", "children@0", "", "child 0", "lost"),
        Record("task", "children@0", "", "child 0", "answer"),
        by_agent("got", "last", "draft", "a"),
        by_agent("got", "last", "patched: review 1", True),
        by_agent("ran", "last", "answer"),
        by_agent("got", "last", "answer", "b"),
        by_agent("got", "last", "patched: review 1", True),
        by_agent("got", "last", "patched: review 2", False),
        by_agent("asked", "second", "refund 0", "signal a"),
        by_agent("asked", "last", "refund 0", "signal a"),
        AFTER_AGENT,
        AFTER_SANDBOX,
        AFTER_SANDBOX,
        Record("task", "children@1", "", "successor", "last"),
    ]
    events = []
    for part, text in [("draft", "x"), ("draft", "a"), ("answer", "b"), ("main", "c")]:
        events += [Event("begin", part), Event("chunks", part, text)]
    events.append(Event("end", text="done"))
    values = {"draft": "a", "answer": "b", "child 0": "answer", "hint": "go", "refund 0": False}
    result = {"values": values, "main": "c", "delivery": "last"}
    played = Round(0, 1, "agents@0", records, {"hint": "go"}, result, {"one": events, "other": list(events)})
    played.answers = {"refund 0": False}
    return replace(played, sandbox="agents@1", sandbox_end="failed", records_before_end=3, is_renamed=True, was_held=True)


def without(lost: Record) -> Callable[[Round], Round]:
    return lambda played: replace(played, records=[record for record in played.records if record != lost])


def with_records(*records: Record) -> Callable[[Round], Round]:
    return lambda played: replace(played, records=[*played.records, *records])


def with_reader(change: Callable[[list[Event]], list[Event]]) -> Callable[[Round], Round]:
    return lambda played: replace(played, readers={"one": change(played.readers["one"])})


FAULTS: list[tuple[str, Callable[[Round], Round]]] = [
    ("step ran again", with_records(by_agent("ran", "next", "draft"), by_agent("got", "next", "draft", "a"))),
    ("value changed", with_records(by_agent("got", "next", "draft", "z"))),
    ("doubled", with_records(Record("task", "children@2", "", "child 0", "twin"))),
    ("doubled", with_records(Record("task", "children@2", "", "successor", "last"))),
    ("doubled", with_records(replace(AFTER_SANDBOX, task="children@9"))),
    ("lost deferred task", without(AFTER_AGENT)),
    ("lost deferred task", without(AFTER_SANDBOX)),
    ("wrong deferred task", with_records(replace(AFTER_AGENT, name="deferred: agent failed"))),
    ("wrong deferred task", with_records(replace(AFTER_SANDBOX, value="agents@1 cancelled"))),
    ("early deferred task", lambda played: replace(played, records=[AFTER_AGENT, *played.records])),
    ("early deferred task", lambda played: replace(played, records=[AFTER_SANDBOX, *played.records])),
    ("needless hold", lambda played: replace(played, is_renamed=False)),
    ("wrong patch", with_records(by_agent("got", "next", "patched: review 3", True))),
    ("wrong patch", with_records(by_agent("got", "next", "patched: prepare 1", False))),
    ("value changed", with_records(by_agent("got", "next", "patched: review 1", False))),
    ("stranded", lambda played: replace(played, result=None)),
    ("wrong outcome", lambda played: replace(played, children=2)),
    ("wrong signal", lambda played: replace(played, signals={"hint": "stop"})),
    ("wrong answer", lambda played: replace(played, answers={"refund 0": True})),
    ("wrong question", with_records(by_agent("asked", "next", "refund 0", "signal b"))),
    ("wrong question", with_records(by_agent("asked", "last", "refund 1", "signal a"))),
    ("wrong successor", lambda played: replace(played, records=played.records[:-1])),
    ("wrong successor", with_records(Record("task", "children@1", "", "successor", "frozen"))),
    ("wrong text", with_reader(lambda events: events[:4] + events[3:])),
    ("wrong text", with_reader(lambda events: events[:2] + events[3:])),
    ("wrong end", with_reader(lambda events: events[:-1])),
    ("wrong end", with_reader(lambda events: [Event("gap"), *events])),
    ("readers differ", lambda played: replace(played, readers={**played.readers, "late": played.readers["one"][2:]})),
]


class Checks(unittest.TestCase):
    def test_repeats_that_the_guarantees_allow_pass(self) -> None:
        self.assertEqual(list(violations(healthy_round())), [])

    def test_each_fault_fails_its_own_check(self) -> None:
        for expected, damage in FAULTS:
            with self.subTest(expected):
                self.assertEqual([found.partition(":")[0] for found in violations(damage(healthy_round()))], [expected])
