"""Which member of a union reads a value."""

import unittest
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Any, TypedDict

from danube_tasks import Context, InvalidPayload, StepFailed, SyncClient, worker, workflow
from danube_tasks._values.codec import decode, encode
from danube_tasks.testing import TestContext, sync_local_broker
from pydantic import BaseModel
from support import JOBS, Case, soon


@dataclass
class Email:
    to: str
    subject: str = ""
    body: str = ""


@dataclass
class Sms:
    to: str
    text: str = ""


class Order(TypedDict):
    id: int


@dataclass
class Ping:
    pass


class Filter(TypedDict, total=False):
    to: str


@dataclass
class Charge:
    amount: int


@dataclass
class Refund:
    amount: int


class Opened(BaseModel):
    door: int


class Closed(BaseModel):
    door: int


@dataclass
class Ledger:
    days: dict[int, list[Charge | Refund]]


Event = Charge | Refund | Opened | Closed | Ledger


@worker("events")
def show(ctx: Context[Event]) -> str:
    return repr(ctx.data)


class Unions(unittest.IsolatedAsyncioTestCase):
    def check(self, sent: Any, kind: Any, expected: Any) -> None:
        self.assertEqual(repr(decode(*encode(sent), kind)), repr(expected))

    def test_the_member_that_would_have_written_a_value_reads_it(self):
        for value, kind in ((Sms("a"), Email | Sms), (Ping(), Order | Ping), (1.0, Decimal | float), (1, Decimal | int)):
            self.check(value, kind, value)

    def test_the_first_member_that_writes_an_empty_object_reads_it(self):
        self.check(Filter(), Filter | Ping, {})
        self.check(Filter(), Ping | Filter, Ping())
        self.check(Filter(), Order | Filter | Ping, {})

    def test_a_class_without_fields_is_labelled_beside_a_typed_dict_without_required_keys(self):
        @worker("reports")
        def report(ctx: Context[Filter | Ping]) -> str:
            return repr(ctx.data)

        self.assertEqual([report(TestContext(sent)) for sent in (Filter(), Ping())], ["{}", "Ping()"])

    def test_a_whole_number_of_seconds_is_read_by_the_member_that_writes_a_float(self):
        for kind in (int | timedelta, timedelta | int):
            self.check(timedelta(seconds=30), kind, timedelta(seconds=30))
            self.check(30.0, kind, timedelta(seconds=30))
            self.check(30, kind, 30)

    def test_otherwise_the_first_member_that_can_reads_it(self):
        self.check({"to": "a"}, Email | Sms, Email("a"))
        self.check({"to": "a"}, Sms | Email, Sms("a"))
        self.check({"to": "a"}, Email | dict[str, str], Email("a"))
        self.check(1, Decimal | float, Decimal(1))
        self.check(1, float | Decimal, 1.0)

    def test_a_later_field_does_not_change_the_member(self):
        self.check({"id": 1, "later": 2}, Order | Ping, {"id": 1})
        self.check({"amount": 1, "later": 2}, Ping | Charge, Charge(1))
        self.check({"to": "a", "text": "b", "later": 2}, Email | Sms, Sms("a", "b"))

    async def test_a_typed_submit_and_a_step_of_a_workflow_refuse_the_second_of_two_lookalikes(self):
        def book(entry: Any) -> Ledger:
            return Ledger({1: [entry]})

        @workflow("books")
        async def keep(ctx: Context[Charge | Refund]):
            return await ctx.step("book", book, ctx.data)

        with self.assertRaises(InvalidPayload):
            await TestContext().submit(show, Refund(5))
        self.assertEqual(await keep(TestContext(Charge(5))), book(Charge(5)))
        with self.assertRaisesRegex(StepFailed, "a Refund would arrive as a Charge"):
            await keep(TestContext(Refund(5)))

    async def test_a_step_of_a_plain_worker_completes_with_a_warning(self):
        @dataclass
        class Credit:
            amount: int

        def book() -> Charge | Credit:
            return Credit(5)

        with self.assertLogs("danube_tasks") as logs:
            self.assertEqual(await TestContext().step("book", book), Charge(5))
        self.assertIn("could be a Credit", logs.output[0])

    async def test_a_step_log_is_read_as_by_version_0_2(self):
        for stored, kind, expected in (
            (1, Decimal | float, 1.0),
            (1, Decimal | timedelta, timedelta(seconds=1)),
            ({"to": "a"}, Email | Sms, Sms("a")),
        ):

            def load(value: Any) -> kind:
                return value

            self.assertEqual(repr(await TestContext().step("load", load, stored)), repr(expected))

    def test_a_copied_label_does_not_count_for_the_same_json(self):
        copied = TestContext(Refund(5)).attributes
        self.assertEqual(show(TestContext({"amount": 5}, attributes=copied)), "Charge(amount=5)")
        # What `ctx.submit` sends in TypeScript and in version 0.2.
        below = {**copied, "x-danube-parent-msg-id": "/default/events@0"}
        self.assertEqual(show(TestContext(encode(Charge(5))[0], attributes=below)), "Charge(amount=5)")

    def test_an_attribute_of_the_application_stays(self):
        for data in (Refund(5), Sms("a")):
            self.assertEqual(TestContext(data, attributes={"x-payload-classes": "own"}).attributes["x-payload-classes"], "own")

    def test_only_lookalikes_get_a_label_and_it_counts_only_for_its_payload(self):
        self.assertNotIn("x-payload-classes", TestContext(Sms("a")).attributes)
        passed_on = TestContext(Refund(5)).attributes
        self.assertEqual(show(TestContext(Charge(5), attributes=passed_on)), "Charge(amount=5)")
        for label in (passed_on["x-payload-classes"], "{", "[]", "{}"):
            self.assertEqual(show(TestContext({"amount": 6}, attributes={"x-payload-classes": label})), "Charge(amount=6)")

    def test_a_reader_that_has_to_guess_warns_once(self):
        @dataclass
        class Fee:
            amount: int

        with self.assertLogs("danube_tasks") as logs:
            self.check([{"amount": 1}] * 2, list[Fee | Refund], [Fee(1)] * 2)
        self.assertRegex("\n".join(logs.output), "^.*read as a Fee, but could be a Refund.*$")


class Labels(Case):
    async def test_a_label_makes_no_message_too_large(self):
        await self.broker.ctl("topics", "create", "/default/events", "--intent", "task_queue")
        await self.broker.ctl("topics", "configure", "/default/events", "--limit", "max_message_size=900")
        ledger = Ledger({1: [Charge(5)] * 30})

        @worker(JOBS, retries=0)
        async def send(ctx):
            await ctx.submit("events", ledger)
            await ctx.submit("events", ledger, task_name="named")
            await ctx.client.publish("events", ledger)
            await ctx.client.schedule("events", "daily", ledger, every="1d")
            await ctx.spawn("child", "events", ledger)
            await ctx.submit_with_ack("events", ledger)
            return await ctx.request("events", ledger, timeout=90)

        async with self.client.working(send, show):
            self.assertEqual(await soon(self.client.result(await self.client.submit(JOBS))), repr(ledger))

    async def test_the_subtasks_of_a_workflow_keep_their_class(self):
        @workflow(JOBS)
        async def send(ctx):
            spawned = await ctx.join(await ctx.spawn("child", "events", Refund(5)))
            return [spawned, await ctx.request("events", Refund(5), timeout=90)]

        async with self.client.working(send, show):
            self.assertEqual(await soon(self.client.result(await self.client.submit(JOBS))), [repr(Refund(5))] * 2)


class WithBroker(unittest.TestCase):
    def test_lookalikes_keep_their_class_in_a_queue_that_is_named_by_text(self):
        with sync_local_broker() as broker, SyncClient(broker.url, timeout=90) as client, client.working(show):
            for event in (Charge(5), Refund(5), Closed(door=1), Ledger({1: [Refund(5), Charge(5), Refund(5)]})):
                self.assertEqual(client.result(client.submit("events", event), timeout=90), repr(event))
            with client.subscribe("news", "reader", data_type=Event) as messages:
                client.publish("news", Refund(5))
                self.assertEqual(messages.receive(timeout=90).data, Refund(5))
