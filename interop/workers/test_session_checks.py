"""Each check of the soak's sessions fails on the fault that it is meant to find."""

import unittest
from dataclasses import replace

from agents.session_checks import REQUIRED, Note, Session, events, violations


def applied(task, chain, position, message):
    return Note("applied", task, chain, position, {"id": message, "answer": "yes"})


NOTES = [
    Note("began", "q@0", "q@0", 0, {"name": "chat", "opener": "ann/0"}),
    applied("q@0", "q@0", 0, "ann/0"),
    Note("left", "q@0", "q@0", 1, "continue"),
    Note("began", "q@1", "q@0", 1, {"name": "chat", "opener": "ann/0"}),
    applied("q@1", "q@0", 1, "ann/1"),
    applied("q@1", "q@0", 2, "ann/2"),
    Note("left", "q@1", "q@0", 3, "end"),
    Note("began", "q@2", "q@2", 0, {"name": "chat", "opener": "bob/0"}),
    Note("deferred", "q@3", "q@0", 0, "q@1 done"),
    applied("q@2", "q@2", 0, "bob/0"),
    Note("left", "q@2", "q@2", 1, "end"),
    Note("deferred", "q@4", "q@2", 0, "q@2 done"),
]
HEALTHY = Session("chat", NOTES, {"ann/0": 0, "ann/1": 2, "ann/2": 3, "bob/0": 6}, {"q@0": "q@1", "q@2": "q@2"})


def spliced(start, end, *notes):
    return replace(HEALTHY, notes=[*NOTES[:start], *notes, *NOTES[end:]])


FAULTS = [
    ("replay differs", spliced(5, 5, applied("q@1", "q@0", 1, "ann/2"))),
    ("replay differs", spliced(3, 3, replace(NOTES[2], position=2))),
    ("applied twice", spliced(10, 10, applied("q@2", "q@2", 1, "ann/2"))),
    ("not accepted", spliced(10, 10, applied("q@2", "q@2", 1, "eve/0"))),
    ("out of order", spliced(4, 6, applied("q@1", "q@0", 1, "ann/2"), applied("q@1", "q@0", 2, "ann/1"))),
    ("lost messages", spliced(5, 6)),
    ("two unfinished tasks", spliced(6, 8, NOTES[7], NOTES[6])),
    ("two unfinished tasks", replace(HEALTHY, listed_together={"q@1", "q@2"})),
    ("wrong successor", spliced(3, 4, replace(NOTES[3], position=0))),
    ("wrong name", replace(HEALTHY, name="other")),
    ("wrong start", spliced(7, 8, replace(NOTES[7], value=NOTES[0].value))),
    ("stranded", spliced(10, 12, replace(NOTES[10], value="continue"))),
    ("wrong result", replace(HEALTHY, results={"q@0": "q@2", "q@2": "q@2"})),
    ("wrong deferred tasks", spliced(8, 9)),
    ("wrong deferred tasks", spliced(8, 8, replace(NOTES[8], task="q@5"))),
    ("wrong deferred tasks", spliced(8, 9, replace(NOTES[8], value="q@0 done"))),
    ("early deferred task", spliced(3, 3, NOTES[8])),
]


class Checks(unittest.TestCase):
    def test_late_replays_pass(self):
        self.assertEqual(list(violations(spliced(10, 10, *NOTES[:9]))), [])

    def test_each_fault_fails_its_own_check(self):
        for expected, session in FAULTS:
            with self.subTest(expected):
                self.assertEqual({found.partition(":")[0] for found in violations(session)}, {expected})

    def test_a_message_counts_as_left_over_only_if_it_came_before_the_end(self):
        late = replace(HEALTHY, accepted={**HEALTHY.accepted, "ann/1": 3, "bob/0": 7})
        self.assertEqual([events(HEALTHY)[name] for name in REQUIRED], [1, 2, 1, 1])
        self.assertEqual([events(late)[name] for name in REQUIRED], [1, 2, 0, 0])
