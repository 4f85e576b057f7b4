"""Typed submits: what the id is, and what only Python knows at run time. `interop/workers` has the rules for both packages."""

import copy
import inspect
import json
import marshal
import pickle
import sqlite3
import unittest
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import patch

import yaml
from danube_tasks import (
    Context,
    InvalidPayload,
    PermanentError,
    Queue,
    RequestFailed,
    Retry,
    SyncClient,
    TaskFailed,
    TaskId,
    _task_id,
    worker,
)
from danube_tasks._workers.outcome import of_exception
from danube_tasks.testing import TestContext, sync_local_broker
from pydantic import BaseModel


@dataclass
class Email:
    to: str


@dataclass
class Receipt:
    host: str


@dataclass
class Note:
    task: TaskId[Receipt]


class NoteModel(BaseModel):
    task: TaskId[Receipt]


emails = Queue[Email, Receipt]("emails")


@worker("emails", concurrency=8 / 2)
async def send(ctx: Context[Email]) -> "Receipt":
    return Receipt(ctx.data.to.partition("@")[2])


@worker("notes")
async def read_note(ctx: Context[Note]) -> str:
    return (await ctx.client.result(ctx.data.task)).host


@worker("models")
async def read_model(ctx: Context[NoteModel]) -> str:
    return (await ctx.client.result(ctx.data.task)).host


@worker("unstored", store_result=False)
def unstored(ctx: Context[None]) -> Receipt:
    return Receipt("")


@dataclass
class Bounce:
    host: str


def bounce(ctx: Context[None]) -> Receipt | Bounce:
    return Bounce("example.org")


ambiguous = worker(Queue[None, Receipt | Bounce]("ambiguous"))(bounce)
by_name = worker("by-name")(bounce)


@worker("bytes")
async def forward(ctx: Context[Any]) -> Any:
    if isinstance(ctx.data, bytes):
        return list(ctx.data)
    return await ctx.client.submit("bytes", b"\xff", attributes=dict(ctx.attributes))


class WithBroker(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        broker = cls.enterClassContext(sync_local_broker())
        cls.client = cls.enterClassContext(SyncClient(broker.url, timeout=90))
        cls.enterClassContext(cls.client.working(send, read_note, read_model, unstored, forward, ambiguous, by_name))

    def result(self, task, **options):
        return self.client.result(task, timeout=90, **options)

    def test_a_result_has_the_type_of_its_worker_or_queue(self):
        receipt = Receipt("example.org")
        for target in (send, emails):
            task = self.client.submit(target, Email("ann@example.org"))
            stored = json.loads(json.dumps(task))
            self.assertEqual([self.result(each) for each in (task, copy.deepcopy(task), TaskId(stored, target))], [receipt] * 3)
            self.assertEqual([self.result(stored), self.result(task, result_type=dict)], [{"host": "example.org"}] * 2)
            self.assertEqual(self.client.request(target, Email("ann@example.org"), timeout=90), receipt)

    def test_an_id_is_a_plain_str(self):
        task = self.client.submit(send, Email("ann@example.org"))
        self.assertIs(type(task), str)
        for form in (pickle, marshal, json):
            self.assertEqual(form.loads(form.dumps({task: task})), {task: task})
        self.assertEqual(yaml.safe_load(yaml.safe_dump(task)), task)
        with closing(sqlite3.connect(":memory:")) as database:
            self.assertEqual(database.execute("select ?", (task,)).fetchone(), (task,))

    def test_an_id_keeps_its_type_in_an_annotated_field(self):
        task = self.client.submit(send, Email("ann@example.org"))
        for reader, note in ((read_note, Note(task)), (read_model, NoteModel(task=task))):
            self.assertEqual(self.result(self.client.submit(reader, note)), "example.org")

    def test_a_result_that_was_not_stored_is_not_passed_off_as_typed(self):
        with self.assertRaisesRegex(InvalidPayload, "is done, but has no Receipt"):
            self.result(self.client.submit(unstored))

    def test_the_worker_of_a_queue_refuses_a_result_that_would_arrive_as_something_else(self):
        with self.assertRaisesRegex(TaskFailed, "is done, but .* result is a Bounce, and would arrive as a Receipt"):
            self.result(self.client.submit(ambiguous))
        with self.assertRaisesRegex(RequestFailed, "result is a Bounce"):
            self.client.request(ambiguous, timeout=90)
        self.assertEqual(self.result(self.client.submit("by-name")), {"host": "example.org"})

    def test_the_default_concurrency_is_one_and_counts_as_undeclared(self):
        self.assertEqual(inspect.signature(worker).parameters["concurrency"].default, 1)
        self.assertEqual((by_name.concurrency, by_name._declares_concurrency), (1, False))
        self.assertTrue(worker("jobs", concurrency=1)(bounce)._declares_concurrency)

    def test_a_schedule_is_checked(self):
        with self.assertRaises(InvalidPayload):
            self.client.schedule(send, "daily", 5, every="1d")
        self.client.schedule(send, "daily", Email("ann@example.org"), every="1d")
        self.client.unschedule(send, "daily")

    def test_the_client_of_a_handler_drops_a_stale_content_type(self):
        self.assertEqual(self.result(self.result(self.client.submit(forward, 1))), [255])

    def test_whole_numbers_may_be_floats(self):
        self.assertLessEqual(len(self.client.tasks("emails", limit=2 / 2)), 1)
        self.client.publish("numbers", 7)
        with self.client.subscribe("numbers", "reader", prefetch=4 / 2, start=0.0) as messages:
            self.assertEqual(messages.receive(timeout=90).data, 7)
        self.assertRaises(ValueError, worker, "jobs", concurrency=5 / 2)


class WithoutBroker(unittest.IsolatedAsyncioTestCase):
    def test_only_ids_in_use_are_remembered(self):
        kept = [TaskId(f"emails@{number}", emails) for number in range(10)]
        for number in range(10_000):
            TaskId(f"emails@{number}", emails)
        self.assertLess(len(_task_id._table.entries), 2_000)
        self.assertEqual({_task_id.expected_of(task).result_type() for task in kept}, {Receipt})

    def test_without_reference_counts_the_latest_ids_are_remembered(self):
        with patch.multiple(_task_id, sys=object(), _KEPT_UNCOUNTED=10, _table=_task_id._Table()):
            tasks = [TaskId(f"emails@{number}", emails) for number in range(1_024)]
            self.assertEqual([_task_id.expected_of(task).result_type() for task in tasks[-11:]], [Any] + [Receipt] * 10)

    def test_a_replaced_concurrency_counts_as_declared(self):
        workers = (unstored, replace(unstored, retries=1), replace(unstored, concurrency=2))
        self.assertEqual([each._declares_concurrency for each in workers], [False, False, True])

    async def test_a_test_context_takes_workers_and_queues(self):
        ctx = TestContext(replies={send: {"host": "a"}}, is_last_attempt=True)
        self.assertEqual((await ctx.request(emails, Email("b")), ctx.is_last_attempt), (Receipt("a"), True))
        for wrong in (None, Receipt("a"), Email(5), b"bytes"):
            with self.assertRaises(InvalidPayload):
                await ctx.submit(send, wrong)
        self.assertEqual([task.topic for task in ctx.submitted], ["/default/emails"])

    async def test_a_queue_needs_its_types_and_gives_them_to_its_handler(self):
        self.assertEqual(worker(emails)(lambda ctx: ctx.data)(TestContext({"to": "a"})), Email("a"))
        with self.assertRaisesRegex(TypeError, r"write Queue\[Data, Result\]"):
            await TestContext().submit(Queue("emails"), 1)
        self.assertRaisesRegex(ValueError, "another subscription", worker, emails, subscription="other")

    def test_the_delay_of_a_retry(self):
        self.assertEqual([Retry(delay=each).delay for each in (timedelta(minutes=2), " 120 ", -1, None)], [120, 120, 0, None])
        self.assertGreater(Retry(delay=datetime.now(UTC) + timedelta(days=2)).delay, 86_400)
        self.assertEqual(Retry(delay="9" * 30).delay, 365 * 86_400)
        self.assertEqual(pickle.loads(pickle.dumps(Retry("busy", delay=5))).delay, 5)
        self.assertRaisesRegex(TypeError, r"write Retry\(delay=30\)", Retry, 30)

    def test_a_group_has_the_longest_delay_and_reports_other_errors(self):
        def outcome(*errors):
            failure = of_exception(ExceptionGroup("", errors))
            return failure.type, failure.delay_ms, failure.is_retry, failure.is_permanent

        self.assertEqual(outcome(Retry(delay=1), Retry(), Retry(delay=2)), ("Retry", 2_000, True, False))
        self.assertEqual(outcome(Retry(delay=1), KeyError()), ("KeyError", 1_000, False, False))
        self.assertEqual(outcome(Retry(), PermanentError()), ("PermanentError", 0, False, True))
