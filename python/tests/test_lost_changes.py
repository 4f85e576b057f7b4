"""Strict steps that take their item from state which a replay does not restore."""

import queue
import threading
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, cached_property, partial
from itertools import count
from unittest.mock import Mock
from uuid import uuid4

from danube_tasks import StepFailed, step, workflow
from danube_tasks._steps import strict_calls
from danube_tasks.testing import Held, Parked, TestContext
from support import soon
from test_holding import Crash
from test_lookalikes import Batch, Cursor, Gateway
from test_payments import Deploying

LOST_CHANGES = (
    "would run the strict step `{}` without the changes that a replayed step has made to its inputs; "
    "pass a step its item, and make changes outside it"
)
PAID = []
CRASHES = []


def charge(name):
    PAID.append(name)
    if name in CRASHES:
        CRASHES.remove(name)
        raise Crash


@dataclass
class Order:
    to: str
    is_paid: bool = False
    lock: object = None

    def charge(self, _):
        charge(self.to)
        self.is_paid = True


@dataclass
class Client:
    token: str | None = None

    @cached_property
    def session(self):
        return threading.Lock()

    def charge(self, *_):
        with self.session:
            self.token = self.token or uuid4().hex


@dataclass
class Fake:
    charges: list

    def check(self, *_):
        return len(self.charges)

    def capture(self, euros):
        self.charges.append(euros)


client = cache(Client)
FAKE = Fake([])


def of_queue(names):
    pending = queue.Queue()
    for name in names:
        pending.put(name)
    return pending.get_nowait


def of_counter(names):
    position = 0

    def take():
        nonlocal position
        position += 1
        return names[position - 1]

    return take


def of_paid_list(names):
    done = []

    def take():
        done.append(next(name for name in names if name not in done))
        return done[-1]

    return take


# Each makes a function that returns the next name.
REMOVING = {
    "a list": lambda names: lambda: names.pop(0),
    "a bound method of a deque": lambda names: deque(names).popleft,
    "a list in a dict": lambda names: partial(lambda order: order["to"].pop(0), {"to": names}),
    "an instance": lambda names: Batch(names).take,
    "an opaque instance": lambda names: Batch(names, threading.Lock()).take,
    "a queue": of_queue,
    "an iterator": lambda names: partial(next, iter(names)),
    "a generator": lambda names: partial(next, (name for name in names)),
}
COUNTING = {
    "a counter": of_counter,
    "a list of the paid ones": of_paid_list,
    "an instance with a position": lambda names: Cursor(names).take,
    "an opaque instance with a position": lambda names: Cursor(names, threading.Lock()).take,
}


class LostChanges(Deploying):
    def begin(self):
        super().begin()
        PAID.clear()
        CRASHES.clear()
        strict_calls._warn.cache_clear()

    def handler_for(self, make_calls, options):
        async def handler(ctx):
            for name, function, *arguments in make_calls(ctx):
                with suppress(StepFailed):
                    await ctx.step(name, step(strict=True, **options)(function), *arguments)
                await ctx.wait("go")

        return handler

    async def deliver(self, make_calls, signals=1, **options):
        """Runs a workflow that waits after each call, and makes the calls anew. Returns the reason if it is held."""
        for _ in range(signals):
            self.ctx.signal("go")
        try:
            with suppress(Crash):
                await soon(self.ctx.run(workflow("orders")(self.handler_for(make_calls, options))))
        except Held as held:
            return held.reason
        except Parked:
            pass
        return None

    def calls_of(self, make, *calls):
        def make_calls(_):
            take = make(["a", "b", "c"])
            functions = {"card": lambda *_: charge(take()), "wire": lambda *_: [charge(take()), "wire"]}
            return [(name, functions[function], *arguments) for name, function, *arguments in calls]

        return make_calls

    async def assert_held(self, make_calls, name):
        self.begin()
        self.assertIsNone(await self.deliver(make_calls, signals=0))
        for signals in (1, 0):
            self.assertEqual(await self.deliver(make_calls, signals), LOST_CHANGES.format(name))
        self.assertEqual(PAID, ["a"])

    async def test_any_call_is_held_that_would_remove_an_item_again(self):
        for way, make in REMOVING.items():
            for second in (("pay", "card", 12), ("pay", "card", 13), ("other", "wire")):
                with self.subTest(way, second=second):
                    await self.assert_held(self.calls_of(make, ("pay", "card", 12), second), second[0])

    async def test_a_lost_position_holds_a_call_that_nothing_else_tells_apart(self):
        for way, make in COUNTING.items():
            for calls in ([("pay", "card", 12)] * 2, [("pay 1", "card"), ("pay 2", "card")]):
                with self.subTest(way, calls=calls):
                    await self.assert_held(self.calls_of(make, *calls), calls[1][0])

    async def test_the_item_may_come_from_an_argument_or_the_data_of_the_task(self):
        def of_argument(_):
            return [("pay", lambda names: charge(names.pop(0)), ["a", "b"])] * 2

        await self.assert_held(of_argument, "pay")
        self.begin()
        self.ctx = TestContext(["a", "b"])

        def of_data(ctx):
            return [(f"pay {number}", lambda _: charge(ctx.data.pop(0)), number) for number in (1, 2)]

        await self.deliver(of_data, signals=0)
        self.assertEqual(await self.deliver(of_data), LOST_CHANGES.format("pay 2"))
        self.assertEqual(PAID, ["a"])

    async def test_a_lost_change_of_the_handlers_data_holds_any_strict_call(self):
        def of_receiver(_):
            order = Order("a")
            yield "card", order.charge, "card"
            if not order.is_paid:
                yield "wire", charge, "a"

        def of_argument(_):
            order = {"to": "a"}
            yield "card", lambda order: order.update(receipt=charge(order["to"])), order
            if "receipt" not in order:
                yield "wire", charge, "a"

        def of_variable(_):
            due = 2

            def deposit():
                nonlocal due
                due -= 1
                charge("a")

            yield "card", deposit
            yield "wire", charge, due * "a"

        def with_an_opaque_field(_):
            order = Order("a", lock=threading.Lock())
            yield "card", order.charge, "card"
            yield "wire", charge, "a"

        for calls in (of_receiver, of_argument, of_variable, with_an_opaque_field):
            with self.subTest(calls.__name__):
                await self.assert_held(calls, "wire")

    async def test_unless_the_handler_makes_that_change_too(self):
        def calls(_):
            order = Order("a")
            yield "card", order.charge, "card"
            order.is_paid = True
            yield "fee", charge, "b"

        for signals in (0, 1, 1):
            self.assertIsNone(await self.deliver(calls, signals))
        self.assertEqual(PAID, ["a", "b"])

    async def test_a_global_client_may_lose_its_state_in_a_restart(self):
        def calls(_):
            return [("pay", client().charge, 12), ("pay", client().charge, 12), ("close", client().charge)]

        for is_logged_in in (False, True):
            self.begin()
            client.cache_clear()
            if is_logged_in:
                client().charge()
            for signals in (0, 1, 1, 1):
                self.assertIsNone(await self.deliver(calls, signals))
                client.cache_clear()

    async def test_a_row_a_proxy_and_a_global_fake_hold_nothing(self):
        class Row:
            pk = 1

            def __init__(self):
                self._state = {}

            def load(self):
                self._state["customer"] = "a"

        class Meta(type):
            def __getattr__(cls, name):
                raise KeyError(name)

        class Unreadable(metaclass=Meta):
            pass

        def calls(_):
            return [
                ("load", Row.load, Row()),
                ("check", FAKE.check, Unreadable(), 12),
                ("pay", FAKE.capture, 12),
                ("fee", charge, "b"),
            ]

        for signals in (0, 1, 1, 1):
            self.assertIsNone(await self.deliver(calls, signals))
        self.assertEqual(PAID, ["b"])

    async def test_a_crash_in_any_call_repeats_no_item_under_another_key(self):
        for way, make in {**REMOVING, **COUNTING}.items():
            for crash_at, retries, paid in (("a", 0, "a"), ("b", 0, "ab"), ("b", 1, "ab")):
                with self.subTest(way, crash_at=crash_at, retries=retries):
                    self.begin()
                    CRASHES.append(crash_at)
                    calls = self.calls_of(make, *[("pay", "card")] * 3)
                    self.assertIsNone(await self.deliver(calls, signals=3, retries=retries))
                    self.assertEqual(await self.deliver(calls, signals=0, retries=retries), LOST_CHANGES.format("pay"))
                    self.assertEqual(PAID, list(paid))

    async def test_the_first_run_warns_and_is_not_held(self):
        with self.assertLogs("danube_tasks") as logs:
            self.assertIsNone(await self.deliver(self.calls_of(REMOVING["a list"], *[("pay", "card")] * 3), signals=3))
        self.assertIn("which a replay does not restore", logs.output[0])
        self.assertEqual(PAID, ["a", "b", "c"])

    async def test_an_object_that_outlasts_the_delivery_holds_nothing(self):
        for make in (REMOVING["an opaque instance"], COUNTING["an instance with a position"]):
            self.begin()
            take = make(["a", "b", "c"])
            for signals in (0, 1, 1):
                self.assertIsNone(await self.deliver(self.calls_of(lambda _, take=take: take, *[("pay", "card")] * 3), signals))
            self.assertEqual(PAID, ["a", "b", "c"])

    async def test_nor_does_a_new_client_in_each_delivery(self):
        class Pooled(Gateway):
            def __init__(self):
                super().__init__()
                self._idle = [threading.Lock(), threading.Lock()]
                self._ids = count()

            def charge(self, order):
                super().charge(order)
                self._idle.pop()
                return next(self._ids)

        def with_ids(_):
            pooled = Pooled()
            return [("pay", pooled.charge, "order 1"), ("pay", pooled.charge, "order 2"), ("back", pooled.refund, "order 1")]

        def instalments(_):
            pooled = Pooled()
            return [(f"pay {month}", pooled.charge, 12) for month in (1, 2)]

        def mocked(_):
            return [("pay", lambda client: client(), Mock(side_effect=[1, 2]))] * 2

        for calls in (with_ids, instalments, mocked):
            with self.subTest(calls.__name__):
                self.begin()
                for signals in (0, 1, 1):
                    self.assertIsNone(await self.deliver(calls, signals))


class BlockingLostChanges(LostChanges):
    """The same cases in a `def` handler."""

    def handler_for(self, make_calls, options):
        def handler(ctx):
            for name, function, *arguments in make_calls(ctx):
                with suppress(StepFailed):
                    ctx.step(name, step(strict=True, **options)(function), *arguments)
                ctx.wait("go")

        return handler
