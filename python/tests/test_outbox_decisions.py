"""The relay's decisions, against a model of a table and a broker."""

import io
import random
import unittest
from collections import Counter
from contextlib import redirect_stderr

from danube_tasks import _cli
from danube_tasks.outbox._messages import message_of
from danube_tasks.outbox._plan import Numbering, Polls, backoff_s
from danube_tasks.outbox._progress import Answer, Failure, Progress, requests_of
from danube_tasks.outbox._store import Batch, Row, Stamp, Stored

INVALID, EXHAUSTED, PRECONDITION, UNAVAILABLE = 3, 8, 9, 14
RATE_LIMIT = Failure(EXHAUSTED, "the topic is at its max_publish_rate")


class World:
    """One topic with two partitions. The rows are numbers, and the broker refuses the multiples of 7."""

    def __init__(self, seed: int, forgets: bool) -> None:
        self.random, self.forgets = random.Random(seed), forgets
        self.waiting = list(range(1, 30))
        self.numbering = Numbering()
        self.stamp: Stamp | None = None
        self.stamped: dict[int, int] = {}
        self.is_taken_over = False
        self.refused: list[int] = []
        self.stored = Counter[int]()
        self.numbers: list[dict[int, int]] = [{}, {}]

    def claim(self) -> Progress:
        [want] = self.numbering.wants(["topic"])
        rows, self.waiting = self.waiting[:5], self.waiting[5:]
        self.stamp = Stamp(self.numbering.producer, "topic", want.first, want.first + len(rows) - 1)
        self.numbering.use(Batch(self.stamp, "", 0))
        self.stamped, self.is_taken_over = dict(enumerate(rows, want.first)), False
        return Progress(self.stamp, is_taken_over=False)

    def publish(self, rows: dict[int, int]) -> list[Answer]:
        faults = [self.random.choice(["limit", "before", "after", "", "", ""]) for _ in self.numbers]
        return [self.store(sequence, row, faults[sequence % 2]) for sequence, row in rows.items()]

    def store(self, sequence: int, row: int, fault: str) -> Answer:
        numbers = self.numbers[sequence % 2]
        if fault in ("limit", "before"):
            return RATE_LIMIT if fault == "limit" else Failure(UNAVAILABLE, "")
        if row % 7 == 0:
            return Failure(INVALID, "invalid")
        if sequence > max(numbers, default=0):
            numbers[sequence] = row
            self.stored[row] += 1
        elif sequence not in numbers or self.forgets:
            return Failure(PRECONDITION, "")
        return Failure(0, "") if fault else Stored(str(numbers[sequence]))

    def finish(self, progress: Progress) -> bool:
        """Returns whether the relay is done with its batch."""
        if not (ending := progress.ending()):
            return progress.stamp != self.stamp
        if ending.stamp == self.stamp:
            if ending.needs_first_claim and self.is_taken_over:
                progress.lose_first_claim()
                return False
            for sequence, row in self.stamped.items():
                if sequence in ending.stored:
                    assert ending.stored[sequence].task == str(row)
                else:
                    (self.refused if sequence in ending.refused else self.waiting).append(row)
            self.stamp = None
        return True

    def run(self) -> None:
        # Each relay has its batch's rows as it has read them, and its next step: a publish, or else a finish.
        relays: list[tuple[Progress, dict[int, int], bool]] = []
        for _ in range(10_000):
            if not self.stamp:
                if not self.waiting:
                    return
                relays.append((self.claim(), self.stamped, True))
            elif not relays or self.random.random() < 0.05:
                self.is_taken_over = True
                relays.append((Progress(self.stamp, is_taken_over=True), self.stamped, True))
            progress, rows, publishes = relays.pop(self.random.randrange(len(relays)))
            if publishes:
                progress.record(list(rows), self.publish(rows))
            is_killed = self.random.random() < 0.05
            if not is_killed and (publishes or not self.finish(progress)):
                relays.append((progress, rows, not publishes))
        raise AssertionError("the table is never drained")


class Simulation(unittest.TestCase):
    def check(self, forgets: bool) -> list[World]:
        worlds = [World(seed, forgets) for seed in range(300)]
        for world in worlds:
            world.run()
            self.assertEqual(sorted(world.refused), [7, 14, 21, 28])
            self.assertEqual(sorted([*world.stored, *world.refused]), list(range(1, 30)))
        return worlds

    def test_kills_takeovers_limits_and_lost_answers_store_each_row_once(self) -> None:
        self.assertEqual({count for world in self.check(forgets=False) for count in world.stored.values()}, {1})

    def test_a_broker_that_recognizes_no_repeat_loses_no_row(self) -> None:
        self.assertTrue(any(max(world.stored.values()) > 1 for world in self.check(forgets=True)))


class Decisions(unittest.TestCase):
    def test_a_request_has_no_gaps(self) -> None:
        self.assertEqual(requests_of([2, 3, 5, 7, 8]), [[2, 3], [5], [7, 8]])

    def test_the_backoff_grows_to_five_seconds(self) -> None:
        self.assertEqual([backoff_s(failures) for failures in (1, 2, 8, 10**6)], [0.05, 0.1, 5, 5])

    def test_polls_are_frequent_from_an_insert_until_its_row_is_found(self) -> None:
        polls = Polls(0.1)
        polls.begin(0)
        polls.inserted(0, rows=1)
        moments = []
        for _ in range(14):
            moments.append(polls.due)
            polls.begin(polls.due)
        self.assertEqual([round(1000 * moment) for moment in moments[:4]], [2, 4, 6, 9])
        self.assertAlmostEqual(moments[-1] - moments[-2], 0.1)
        polls.inserted(1, rows=1)
        polls.found(1)
        polls.begin(1)
        self.assertEqual(polls.due, 1.1)

    def test_polls_are_frequent_for_two_seconds_after_a_relayed_row_unless_they_are_slow(self) -> None:
        polls = Polls(0.1)
        polls.begin(0)
        polls.relayed(0.01)
        self.assertAlmostEqual(polls.due, 0.014)
        for now, listing_s, interval_s in (0.5, 0.001, 0.004), (1, 0.01, 0.03), (1.5, 0.4, 0.1), (2, 0, 0.004), (2.1, 0, 0.1):
            polls.listed(listing_s)
            polls.begin(now)
            self.assertAlmostEqual(polls.due - now, interval_s)


class Hints(unittest.TestCase):
    def test_only_a_valid_full_name_is_suggested(self) -> None:
        row = Row(1, "ticket", None, "{}", b"", 0, None, None, None)
        with self.assertRaisesRegex(ValueError, "write '/default/jobs'$"):
            message_of("jobs", row, None)
        for topic in "bad name", "", "a//b", "x" * 400:
            with self.subTest(topic), self.assertRaisesRegex(ValueError, "write /namespace/topic, with letters"):
                message_of(topic, row, None)

    def test_a_module_is_not_taken_for_the_database(self) -> None:
        for arguments in ["--outbox", "app.py"], ["mail", "--outbox", "app.tasks:send"], ["mail", "--outbox", "ann:secret@db"]:
            with self.subTest(arguments), redirect_stderr(io.StringIO()) as output:
                self.assertRaises(SystemExit, _cli._parser().parse_args, ["worker", *arguments])
                self.assertIn("name the modules first", output.getvalue())
                self.assertNotIn("secret", output.getvalue())
        for database in [], ["postgresql://db/app"], ["dbname=app"]:
            self.assertEqual(_cli._parser().parse_args(["worker", "app.py", "--outbox", *database]).outbox, "".join(database))

    def test_a_misplaced_database_is_not_repeated(self) -> None:
        for database in "postgresql://ann:secret@127.0.0.1/shop", "host=127.0.0.1 password=secret":
            for arguments in [], ["status"], ["status", "--url"], ["retry"]:
                with self.subTest(arguments), redirect_stderr(io.StringIO()) as output:
                    self.assertRaises(SystemExit, _cli._parser().parse_args, ["outbox", *arguments, database])
                    self.assertNotIn("secret", output.getvalue())
            with self.assertRaisesRegex(_cli.UsageError, "takes the broker's address"):
                _cli._client(_cli._parser().parse_args(["outbox", "relay", "--url", database]))
