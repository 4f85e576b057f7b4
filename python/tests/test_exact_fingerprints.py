"""A strict step compares all data in its arguments, and nothing else."""

import socket
import unittest
from dataclasses import dataclass
from typing import Any
from unittest.mock import Mock

from danube_tasks._steps.exact import exact_fingerprint_of
from test_payments import OTHER_ARGUMENTS, Connection, Deploying, other

# The TypeScript package has the same values and fingerprint in its test.
SHARED = [20.0, -0.0, 19.99, {"\uffff": [1e21, 1e-5, 1.5e-7, None, True], "😀": {2, 10}, "é": b"ab"}]
SHARED_FINGERPRINT = "620aa2e3ee844b82@9350872d:49e165d0bca10798bd7baacdc2cfc7"


class Money:
    def __init__(self, amount):
        self._amount = amount


@dataclass
class Order:
    euros: int
    other: Any


def exact(*arguments):
    return exact_fingerprint_of(arguments, {}, "pay").fingerprint


def invoice(middle):
    return {"lines": [{"id": number, "euros": middle if number == 400 else 10} for number in range(800)]}


class Fingerprints(unittest.TestCase):
    def test_both_packages_agree(self):
        self.assertEqual(exact(*SHARED, Money(100)), SHARED_FINGERPRINT)
        self.assertEqual(exact(20.0, Money([3.0])), exact(20, Money([3])))

    def test_an_opaque_object_is_left_out_whole(self):
        cycle = Money(None)
        cycle._amount = [cycle, Connection("a")]
        with socket.socket() as unconnected:
            for value in (Connection("a"), Money({"in": [Connection("a")]}), Money(other), cycle, unconnected, Mock(), object()):
                with self.subTest(value):
                    self.assertEqual(exact(value, 12), exact(12))
                    self.assertEqual(exact(Order(12, value)), exact(Order(12, None)))

    def test_a_value_that_contains_itself_is_data(self):
        orders = [Order(12, None), Order(13, None)]
        for order in orders:
            order.other = order
        self.assertNotEqual(exact(orders[0]), exact(orders[1]))


class Deploys(Deploying):
    async def test_changed_data_holds_the_task_with_or_without_the_option(self):
        reason = OTHER_ARGUMENTS + " (number 2 of those that are compared)"
        for make in (invoice, Money, lambda euros: Money([Money(euros)])):
            await self.wait_after(self.strict("ann", make(10)))
            for call in (self.strict, self.plain):
                self.assertEqual(await self.deploy(call("ann", make(99)), "go"), reason)
            self.assertIsNone(await self.deploy(self.strict("ann", make(10)), "go"))
            self.assertEqual(len(self.paid), 1)

    async def test_calls_with_other_data_are_no_lookalikes(self):
        self.assertIsNone(await self.deploy(*(self.strict("ann", make(euros)) for make in (invoice, Money) for euros in (1, 2))))
        self.assertEqual(len(self.paid), 4)

    async def test_a_step_may_gain_or_lose_the_option(self):
        arguments = (20.0, Money(100), invoice(10))
        for before, after in ((self.plain, self.strict), (self.strict, self.plain)):
            for crashes in (0, 1):
                self.begin()
                self.crashes = crashes
                await self.deploy(before(*arguments), "go")
                self.assertIsNone(await self.deploy(after(*arguments), "go"))
                self.ctx.signal("go")
                for call in (before, after):
                    self.assertIsNone(await self.deploy(call(*arguments), "go", other, "end"))
                self.assertEqual(len(self.paid), 1 + crashes)

    async def test_a_step_that_changes_its_arguments_gets_a_warning(self):
        gateway = Money(0)

        async def count(gateway):
            gateway._amount += 1

        self.pay = count
        with self.assertLogs("danube_tasks") as logs:
            await self.deploy(self.strict(gateway, name="count"))
        self.assertIn('"count" has changed its own arguments', logs.output[0])
