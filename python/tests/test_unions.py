"""Which member of a union reads a value."""

import unittest
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, TypedDict

from danube_tasks import Context, InvalidPayload, StepFailed, SyncClient, worker
from danube_tasks._values.codec import decode, encode
from danube_tasks.testing import TestContext, sync_local_broker
from pydantic import BaseModel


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

    async def test_a_typed_submit_and_a_step_refuse_the_second_of_two_lookalikes(self):
        def book(entry: Any) -> Ledger:
            return Ledger({1: [entry]})

        ctx = TestContext()
        with self.assertRaises(InvalidPayload):
            await ctx.submit(show, Refund(5))
        self.assertEqual(await ctx.step("charge", book, Charge(5)), book(Charge(5)))
        with self.assertRaisesRegex(StepFailed, "a Refund would arrive as a Charge"):
            await ctx.step("refund", book, Refund(5))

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


class WithBroker(unittest.TestCase):
    def test_lookalikes_keep_their_class_in_a_queue_that_is_named_by_text(self):
        with sync_local_broker() as broker, SyncClient(broker.url, timeout=90) as client, client.working(show):
            for event in (Charge(5), Refund(5), Closed(door=1), Ledger({1: [Refund(5), Charge(5), Refund(5)]})):
                self.assertEqual(client.result(client.submit("events", event), timeout=90), repr(event))
            with client.subscribe("news", "reader", data_type=Event) as messages:
                client.publish("news", Refund(5))
                self.assertEqual(messages.receive(timeout=90).data, Refund(5))
