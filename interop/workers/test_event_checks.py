"""Each check of the seeded test of events fails on the fault that it is meant to find, and on nothing that is allowed."""

import unittest
from dataclasses import replace
from typing import Any

from events.checks import CHECKS, violations
from events.history import Entry, History, Position, Record
from events.plan import Consumer, Subscription

SHARED = Subscription("billing", "shared")
EXCLUSIVE = Subscription("billing", "exclusive")
KEY_SHARED = Subscription("billing", "key_shared")
CONCURRENT = replace(EXCLUSIVE, consumers=(Consumer("python", "handler", False, {"concurrency": 4}),))
ORDERED = replace(SHARED, is_ordered=True)
ORDERED_HANDLERS = replace(ORDERED, has_handlers=True)
WITHOUT_RETRIES = replace(SHARED, retries=0)
FILTERED = replace(SHARED, kinds=("paid",))


def at(offset: int) -> Position:
    return Position("orders", offset)


#: The first and the last event have the same key.
LOG = [Entry(at(0), 0, "ann", "paid"), Entry(at(1), 1, "bob", "viewed"), Entry(at(2), 2, "ann", "paid")]


def saw(offset: int, fate: str = "ok", attempt: int = 1, pid: int = 1) -> list[Record]:
    return [Record("saw", at(offset), pid, attempt, offset % len(LOG), fate)]


def done(*offsets: int, attempt: int = 1, pid: int = 1) -> list[Record]:
    return [record for offset in offsets for record in [*saw(offset, "ok", attempt, pid), Record("done", at(offset), pid)]]


def acked(offset: int, is_confirmed: bool = True) -> list[Record]:
    return [Record("acked", at(offset), pid=1, is_confirmed=is_confirmed)]


def blocks(offset: int) -> list[Record]:
    return [*saw(offset, "nack"), Record("nacked", at(offset), pid=1, attempt=1, is_confirmed=True)]


def seek(offset: int) -> list[Record]:
    return [Record("seek", at(offset)), Record("sought", at(offset))]


def history(subscription: Subscription, records: list[Record], log: list[Entry] = LOG, **fields: Any) -> History:
    return History(subscription, {0, 1, 2}, log, records, **fields)


def with_replay(subscription: str) -> list[Entry]:
    return [*LOG, Entry(at(3), 0, "ann", "paid", replayed_for=subscription)]


def moved(*numbers: int) -> History:
    """Returns a history in which the key of the event 0 has moved before the event 20."""
    log = [Entry(Position(f"orders-part-{number}", 0), number, "ann", "paid") for number in (0, 20)]
    positions = {entry.number: entry.position for entry in log}
    records = [Record(what, positions[number], 1, 1, number) for number in numbers for what in ("saw", "done")]
    return History(KEY_SHARED, {0, 20}, log, records)


OUTAGE = [Record("outage"), Record("recovered")]
SECOND_LAUNCH = [Record("launched", pid=2)]
RELEASE = [Record("release", at(0))]
HELD_ACROSS_SEEK = [*saw(0, "hold"), *seek(2), Record("done", at(0), 1)]
DEAD = {at(0)}

ALLOWED = {
    "any order when shared": history(SHARED, done(2, 0, 1)),
    "a declared concurrency": history(CONCURRENT, saw(0, "nack") + done(1, 2) + done(0, attempt=2)),
    "another key overtakes": history(KEY_SHARED, saw(0, "nack") + done(1) + done(0, attempt=2) + done(2)),
    "a key moves": moved(0, 20),
    "a suffix is repeated": history(ORDERED, done(0, 1) + OUTAGE + done(0, 1, 2)),
    "a seek repeats": history(ORDERED, done(0) + acked(0) + done(1, 2) + seek(0) + done(0, 1, 2)),
    "a seek skips": history(ORDERED, HELD_ACROSS_SEEK + acked(0, False) + done(2)),
    "a buffer before the seek is known": history(SHARED, HELD_ACROSS_SEEK + done(1, pid=2) + acked(0, False) + done(2)),
    "an expired lease runs late": history(ORDERED_HANDLERS, done(0, attempt=2, pid=2) + done(1, 2, pid=2) + done(0)),
    "a delivery in hand at an outage": history(ORDERED, OUTAGE + done(0, 1, 2, pid=2) + done(0)),
    "a newcomer after a seek": history(ORDERED, OUTAGE + done(0, 1, 2) + seek(0) + done(0, 1) + SECOND_LAUNCH + done(2, pid=2)),
    "another's delivery at a block": history(WITHOUT_RETRIES, blocks(0) + done(1, pid=2) + RELEASE + done(0, 2)),
    "a filter": history(FILTERED, done(0, 2)),
    "a replay": history(
        ORDERED, saw(0, "crash") + done(1, 2, 3), with_replay("billing"), dead_letters=DEAD, replayed=DEAD, types={"shared"}
    ),
    "another's replay": history(SHARED, done(0, 1, 2), with_replay("mailer")),
    "a failure lost in an outage": history(SHARED, saw(0, "raise") + OUTAGE + saw(0, "raise") + done(0, 1, 2)),
    "a busy exclusive subscription": history(EXCLUSIVE, [Record("refused"), *done(0, 1, 2)]),
}

FAULTS = [
    ("missed", history(SHARED, done(0, 2))),
    ("missed", history(SHARED, done(0, 2) + saw(1, "nack"))),
    ("missed", history(SHARED, done(0, 1), LOG[:2])),
    ("missed", history(SHARED, done(0, 1, 2, 3))),
    ("missed", history(SHARED, done(0, 1, 2) + seek(1) + done(1))),
    ("missed", history(SHARED, done(0, 1, 2), with_replay("billing"))),
    ("overtaken", history(ORDERED, saw(0, "nack") + done(1) + done(0, attempt=2) + done(1, 2))),
    ("overtaken", history(ORDERED, saw(0) + done(1, pid=2) + [Record("done", at(0), 1)] + done(2))),
    ("overtaken", history(KEY_SHARED, saw(0, "nack") + done(2) + done(0, attempt=2) + done(1, 2))),
    ("overtaken", history(EXCLUSIVE, saw(0, "nack") + done(1) + done(0, attempt=2) + done(1, 2))),
    ("overtaken", history(replace(CONCURRENT, is_audit_log=True), done(1, 0, 1, 2))),
    ("overtaken_in_former_partition", moved(20, 0)),
    ("reordered", history(ORDERED, done(0, 1) + OUTAGE + done(0, 2))),
    ("reordered", history(ORDERED, done(0, 1, 2) + seek(0) + done(1, 0, 2))),
    ("reordered", history(ORDERED, OUTAGE + done(0, 1, 2) + SECOND_LAUNCH + done(0, pid=2))),
    ("reordered", history(ORDERED, done(0, 1, 2, pid=2) + done(0))),
    ("reordered", history(ORDERED, saw(0, "nack") + done(1) + saw(0, "nack", 2) + done(2), dead_letters=DEAD)),
    ("repeated", history(SHARED, done(0) + acked(0) + OUTAGE + done(0, 1, 2))),
    ("repeated", history(SHARED, done(0) + acked(0) + OUTAGE + done(0, 1, 2, pid=2))),
    ("after_block", history(WITHOUT_RETRIES, blocks(0) + done(1) + RELEASE + done(0, 2))),
    ("after_block", history(SHARED, [Record("published", number=2), *done(2, pid=2), *RELEASE, *done(0, 1)])),
    ("after_seek", history(SHARED, HELD_ACROSS_SEEK + acked(0, False) + done(1, 2))),
    ("unseen_dead_letter", history(SHARED, done(1, 2), dead_letters=DEAD)),
    ("healthy_dead_letter", history(SHARED, done(0, 1, 2), dead_letters=DEAD)),
    ("uncounted_failure", history(SHARED, saw(0, "raise") * 2 + done(0, 1, 2))),
    ("uncounted_failure", history(SHARED, saw(0, "crash") * 3 + done(0, 1, 2))),
    ("replay", history(SHARED, done(0, 1, 2, 3), with_replay("mailer"))),
    ("replay", history(SHARED, saw(0, "nack") + done(1, 2), dead_letters=DEAD, replayed=DEAD)),
    ("filtered", history(FILTERED, done(0, 1, 2))),
    ("type_kept", history(KEY_SHARED, done(0, 1, 2), types={"shared"})),
    ("type_kept", history(KEY_SHARED, [Record("refused"), *done(0, 1, 2)])),
]


class Checks(unittest.TestCase):
    def test_allowed_histories_pass(self) -> None:
        for name, allowed in ALLOWED.items():
            with self.subTest(name):
                self.assertEqual(violations(allowed), {})

    def test_each_fault_fails_its_check_and_no_other(self) -> None:
        for number, (check, faulty) in enumerate(FAULTS):
            with self.subTest(f"{number} {check}"):
                self.assertEqual(list(violations(faulty)), [check])

    def test_each_check_has_a_fault(self) -> None:
        self.assertEqual({check for check, _ in FAULTS}, set(CHECKS))
