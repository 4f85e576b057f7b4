"""Strict calls of one name that differ only in a closure, a receiver or an opaque object."""

import json
import logging
import threading
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, cached_property, partial, wraps
from unittest.mock import patch

from danube_tasks import step, workflow
from danube_tasks._steps import strict_calls
from danube_tasks.testing import Held, Parked, TestContext
from support import soon
from test_holding import Crash
from test_payments import OTHER_ARGUMENTS, Connection, Deploying, Person, note, other

OTHER_CLOSURE = "would call the strict step `pay` with another closure or object than it has recorded"
UNKNOWN_ORDER = (
    "would rely on the order of the calls of the strict step `pay`, which differ only in a closure or object; "
    "pass a named function, and add an id to its arguments"
)
REPEATED = "is repeated with equal arguments"
OTHER_NAME = "is repeated under another name with equal arguments"
SHARED_STATE = "shares a closure or object with a replayed call"
strict = step(strict=True)


class Account:
    """An opaque object without public data. Its name is a private string or number, or in a list, which no digest covers."""

    def __init__(self, name):
        self._name = name
        self._lock = threading.Lock()

    def __str__(self):
        return chr(self._name) if isinstance(self._name, int) else "".join(self._name)


class Batch:
    def __init__(self, names, lock=None):
        self._names = names
        self._lock = lock

    def take(self, *_):
        return self._names.pop(0)


class Cursor(Batch):
    def __init__(self, names, lock=None):
        super().__init__(names, lock)
        self.position = 0

    def take(self, *_):
        self.position += 1
        return self._names[self.position - 1]


class Gateway:
    """An opaque client with a private counter."""

    def __init__(self):
        self._requests = 0
        self._lock = threading.Lock()

    def charge(self, order):
        self._requests += 1

    def refund(self, order):
        self._requests += 1


class Wallet:
    """An instance that its method changes."""

    def __init__(self, name):
        self.name = name
        self.calls = 0

    @strict
    def pay(self, *_):
        self.calls += 1
        return self.name


@dataclass
class Item:
    to: str


def counted(function):
    calls = 0
    totals = {}

    @wraps(function)
    def wrapper(*arguments):
        nonlocal calls
        calls += 1
        totals[arguments] = calls
        return function(*arguments)

    return wrapper


class Lookalikes(Deploying):
    def charge(self, name):
        self.paid.append(str(name))
        if str(name) == self.crash_at:
            self.crash_at = None
            raise Crash
        return str(name)

    def begin(self):
        super().begin()
        self.crash_at = None
        strict_calls._warn.cache_clear()

    def handler_for(self, calls):
        async def handler(ctx):
            return [await (ctx.wait(call) if isinstance(call, str) else call(ctx)) for call in calls]

        return handler

    async def deploy(self, *calls):
        try:
            with suppress(Crash):
                await soon(self.ctx.run(workflow("orders")(self.handler_for(calls))))
        except Held as held:
            return held.reason
        except Parked:
            pass
        return None

    def ways(self):
        """Returns, for each place of a hidden input, a function that makes the arguments of `ctx.step` for a name."""

        def of_dict(item):
            return (strict(lambda: self.charge(item["to"])),)

        def of_record(item):
            return (strict(lambda: self.charge(item.to)),)

        def of_instance(person):
            return (strict(lambda: self.charge(person.greet())),)

        def nested(name):
            def pay():
                return self.charge(name)

            return (strict(lambda: pay()),)

        def default(name):
            def pay(to=name):
                return self.charge(to)

            return (strict(pay),)

        def by_name(owner, *_):
            return self.charge(owner.name)

        class Payee(Person):
            pay = strict(by_name)

        connect = cache(Connection)
        open_account = cache(Account)
        return {
            "closure": lambda name: (strict(lambda: self.charge(name)),),
            "captured dict": lambda name: of_dict({"to": name}),
            "captured record": lambda name: of_record(Item(name)),
            "captured function": nested,
            "default": default,
            "number in the code": lambda name: (
                strict({"a": lambda: self.charge(chr(97)), "b": lambda: self.charge(chr(98))}.get(name, self.third)),
            ),
            "receiver": lambda name: (Payee(name).pay, 12),
            "opaque argument": lambda name: (strict(by_name), connect(name), 12),
            "private string": lambda name: (strict(lambda to, _: self.charge(to)), open_account(name), 12),
            "private number": lambda name: (strict(lambda to, _: self.charge(to)), open_account(ord(name)), 12),
            "captured instance": lambda name: of_instance(Person(name)),
            "decorated closure": lambda name: (strict(counted(lambda: self.charge(name))),),
            "partial": lambda name: (partial(strict(by_name), connect(name)), 12),
        }

    def third(self):
        return self.charge("c")

    def loop(self, names, way="closure"):
        make = self.ways()[way] if isinstance(way, str) else way
        return [lambda ctx, name=name: ctx.step("pay", *make(name)) for name in names]

    async def test_an_unchanged_loop_is_not_held_by_any_replay(self):
        for way in self.ways():
            with self.subTest(way), self.assertLogs("danube_tasks") as logs:
                self.begin()
                fulfil = workflow("orders")(self.handler_for(self.loop("abac", way)))
                self.assertEqual(await self.ctx.run(fulfil, replay=True), list("abac"))
                self.assertEqual(self.paid, list("abac"))
                self.assertIn(REPEATED, "".join(logs.output))

    async def test_nor_after_a_crash(self):
        for way in self.ways():
            with self.subTest(way):
                self.begin()
                self.crash_at = "b"
                for _ in range(2):
                    self.assertIsNone(await self.deploy(*self.loop("abc", way)))
                self.assertEqual(self.paid, list("abbc"))

    async def test_another_order_is_held_until_a_rollback(self):
        for way in self.ways():
            for recorded, edited in (("a", "ba"), ("ab", "ba"), ("ab", "aab"), ("ab", "aa")):
                with self.subTest(way, recorded=recorded, edited=edited):
                    self.begin()
                    await self.deploy(*self.loop(recorded, way))
                    for _ in range(2):
                        self.assertEqual(await self.deploy(*self.loop(edited, way), "go"), OTHER_CLOSURE)
                    self.assertIsNone(await self.deploy(*self.loop(recorded, way), "go"))
                    self.assertEqual(self.paid, list(recorded))

    async def test_it_is_held_in_code_that_has_lost_the_option(self):
        def plain(name):
            return (Person(name).greet,)

        await self.deploy(*self.loop("a", lambda name: (strict(Person(name).greet),)))
        self.assertEqual(await self.deploy(*self.loop("ba", plain), "go"), OTHER_CLOSURE)
        self.assertNotIn("pay#2", [entry.name for entry in self.ctx.steps])

    async def test_the_first_call_does_not_run_under_the_key_of_another_item(self):
        for way in (
            "closure",
            "captured dict",
            "captured record",
            "default",
            "receiver",
            "captured instance",
            "decorated closure",
        ):
            with self.subTest(way):
                self.begin()
                self.crash_at = "a"
                await self.deploy(*self.loop("ab", way))
                self.assertEqual(await self.deploy(*self.loop("ba", way)), OTHER_CLOSURE)
                self.assertEqual(self.paid, ["a"])

    async def test_no_later_step_runs_with_the_value_of_another_receiver(self):
        for way in ("receiver", lambda name: (Wallet(name).pay,)):
            with self.subTest(way):
                self.begin()
                await self.wait_after(*self.loop("a", way))
                self.assertEqual(await self.deploy(*self.loop("b", way), "go", other), OTHER_CLOSURE)

    async def test_a_single_call_with_another_client_gets_a_warning(self):
        ways = {**self.ways(), "changing receiver": lambda name: (Wallet(name).pay, 12)}
        for way in ("changing receiver", "opaque argument", "private string", "private number"):

            def single(name, way=way):
                return lambda ctx: ctx.step(f"{type(self).__name__} {way}", *ways[way](name))

            with self.subTest(way):
                self.begin()
                await self.wait_after(single("a"))
                with self.assertLogs("danube_tasks") as logs:
                    self.assertIsNone(await self.deploy(single("b"), "go"))
                self.assertIn("is replayed with other data", logs.output[0])

    async def test_a_step_that_changes_what_a_replay_must_keep_gets_a_warning(self):
        with self.assertLogs("danube_tasks") as logs:
            await self.deploy(lambda ctx: ctx.step(type(self).__name__, Wallet("a").pay))
        self.assertIn("has changed the data in its closure or object", logs.output[0])

    async def warnings_of(self, make_calls):
        """Runs a task that is replayed after each step. Each delivery makes its calls anew."""
        self.begin()

        async def handler(ctx):
            for name, function, *arguments in make_calls():
                await ctx.step(name, strict(function), *arguments)

        with patch.object(strict_calls.log, "warning") as warning:
            await self.ctx.run(workflow("orders")(handler), replay=True)
        return "".join(call.args[0] for call in warning.call_args_list)

    async def test_a_position_that_only_arguments_or_functions_may_override_gets_a_warning(self):
        def with_amounts():
            cursor = Cursor(["a", "b"], threading.Lock())
            return [("pay", cursor.take, amount) for amount in (12, 13)]

        def of_two_functions():
            cursor = Cursor(["a", "b"], threading.Lock())
            return [("card", lambda: cursor.take()), ("wire", lambda: cursor.take().upper())]

        def deep_in_an_opaque_object():
            service = Batch(Cursor(["a", "b"], threading.Lock()), threading.Lock())
            return [("pay", lambda held, _: held._names.take(), service, amount) for amount in (12, 13)]

        for calls in (with_amounts, of_two_functions, deep_in_an_opaque_object):
            with self.subTest(calls.__name__):
                self.assertIn(SHARED_STATE, await self.warnings_of(calls))

    async def test_calls_that_only_their_names_identify_get_one_warning(self):
        for arguments in ((), (12,)):
            with self.subTest(arguments):
                calls = [(f"pay {number}", note, *arguments) for number in range(3)]
                self.assertEqual((await self.warnings_of(calls.copy)).count(OTHER_NAME), 1)

    async def test_calls_that_their_arguments_identify_get_no_warning(self):
        gateway = Gateway()

        def with_data():
            order = {"euros": 12}
            return [(f"pay {name}", lambda name=name: note(order, name)) for name in "ab"]

        for calls in (
            lambda: [("charge", gateway.charge, "order 1"), ("refund", gateway.refund, "order 1")],
            lambda: [("pay", note, name) for name in "ab"],
            lambda: [(f"pay {month}", note, 12, month) for month in (1, 2)],
            with_data,
        ):
            self.assertEqual(await self.warnings_of(calls), "")

    async def test_the_state_of_a_decorator_or_a_client_holds_nothing(self):
        for function in (strict(counted(note)), Wallet("shop").pay):
            self.begin()
            calls = self.loop("ab", lambda name, function=function: (function, name))
            await self.ctx.run(workflow("orders")(self.handler_for(calls)), replay=True)

    async def test_an_acceptance_covers_one_order(self):
        await self.wait_after(*self.loop("abc"))
        self.ctx.accept(await self.deploy(*self.loop("bac"), "go", other, "end"))
        for _ in range(2):
            self.assertIsNone(await self.deploy(*self.loop("bac"), "go", other, "end"))
        self.ctx.signal("end")
        self.assertEqual(await self.deploy(*self.loop("cab"), "go", other, "end"), OTHER_CLOSURE)

    async def test_a_shared_list_that_the_steps_change_holds_nothing(self):
        ledger = []

        def appending(name):
            return (strict(lambda: ledger.append(name)),)

        await self.ctx.run(workflow("orders")(self.handler_for(self.loop("abc", appending))), replay=True)
        self.assertEqual(ledger, list("abc"))

    async def test_a_logger_or_a_reference_to_the_parent_hides_no_data(self):
        class Invoice:
            def __init__(self, name):
                self.name = name
                self.log = logging.getLogger(__name__)

        def with_lines(name):
            order = Item(name)
            order.to = [Item(order), name]
            return (strict(lambda order: self.charge(order.to[1])), order)

        def by_name(owner, *_):
            return self.charge(owner.name)

        for way, reason in (
            (lambda name: (strict(by_name), Invoice(name), 12), OTHER_CLOSURE),
            (lambda name: (strict(by_name), Connection(name)), OTHER_CLOSURE),
            (with_lines, OTHER_ARGUMENTS),
        ):
            await self.wait_after(*self.loop("a", way))
            self.assertEqual(await self.deploy(*self.loop("b", way), "go", other), reason)
            self.assertIsNone(await self.deploy(*self.loop("a", way), "go", other))

    async def test_a_long_list_is_compared_in_full(self):
        def indexing(names):
            return self.loop([50], lambda at: (strict(lambda: self.charge(names[at])),))

        names = list(map(str, range(100)))
        await self.wait_after(*indexing(names))
        names[50], names[51] = names[51], names[50]
        self.assertEqual(await self.deploy(*indexing(names), "go", other), OTHER_CLOSURE)
        self.assertIsNone(await self.deploy(*indexing(list(map(str, range(100)))), "go", other))

    async def test_a_cached_property_is_no_part_of_an_argument(self):
        class Order(Person):
            @cached_property
            def total(self):
                return 12

        @workflow("orders")
        async def fulfil(ctx):
            order = Order("a")
            await ctx.step("quote", lambda: order.total)
            await ctx.step("pay", strict(note), order)

        for _ in range(2):
            await self.ctx.run(fulfil)
        self.assertEqual([entry.name for entry in self.ctx.steps], ["quote", "pay", "pay"])

    async def test_a_list_into_which_the_calls_index_is_compared(self):
        def indexing(names):
            return self.loop((0, 1), lambda at: (strict(lambda: self.charge(names[at])),))

        await self.deploy(*indexing(["a", "b"])[:1])
        self.assertEqual(await self.deploy(*indexing(["b", "a"])), OTHER_CLOSURE)
        self.assertIsNone(await self.deploy(*indexing(["a", "b"])))
        self.assertEqual(self.paid, ["a", "b"])

    async def test_the_variables_around_a_handler_are_no_inputs(self):
        calls = 0
        state = {"runs": 0}
        outcomes = ["ok", "ok", "ok"]

        def count():
            nonlocal calls
            calls += 1
            state["runs"] += 1

        @strict
        def pay(euros):
            count()
            return outcomes.pop(), calls, state["runs"]

        @workflow("orders")
        async def fulfil(ctx):
            await ctx.step("pay", pay, 12)
            await ctx.step("pay", pay, 12)
            await ctx.step("tip", strict(lambda: [pay(1), calls]))

        await self.ctx.run(fulfil, replay=True)
        self.assertEqual(calls, 3)
        self.assertEqual({entry.name for entry in self.ctx.steps}, {"pay", "pay#2", "tip"})

    async def test_objects_without_public_data_run_in_one_delivery_and_hold_a_replay(self):
        calls = self.loop("ab", lambda name: (strict(self.charge), Account([name])))
        await self.wait_after(*calls)
        self.assertEqual(await self.deploy(*calls, "go"), UNKNOWN_ORDER)
        self.ctx.accept(UNKNOWN_ORDER)
        self.assertIsNone(await self.deploy(*calls, "go"))
        self.assertEqual(self.paid, ["a", "b"])

    async def test_starts_without_digests_hold_a_replay(self):
        of_typescript = {"tag": "step", "start": True, "code": "0123456789abcdef"}
        await self.wait_after(*self.loop("ab"))
        for entry in self.ctx._store.entries:
            if entry.tag == "again":
                entry.value = json.dumps(of_typescript).encode()
        self.assertEqual(await self.deploy(*self.loop("ab"), "go"), UNKNOWN_ORDER)

    async def test_used_keys_hold_only_another_order(self):
        await self.deploy(*self.loop("ab"))
        used = [entry for entry in self.ctx._store.entries if entry.tag == "again" and entry.name.startswith("pay")]
        self.begin()
        for index, entry in enumerate(used):
            fields = {name: value for name, value in json.loads(entry.value).items() if name not in ("tag", "start")}
            entry.value = json.dumps({**fields, "used_key": True}).encode()
            entry.index, entry.position = index, index + 1
            self.ctx._store.entries.append(entry)
        for _ in range(2):
            self.assertEqual(await self.deploy(*self.loop("ba")), OTHER_CLOSURE)
        self.assertIsNone(await self.deploy(*self.loop("ab")))
        self.assertEqual(self.paid, ["a", "b"])

    async def test_calls_that_were_recorded_as_ordinary_hold_a_further_one(self):
        await self.deploy(*self.loop("ab", lambda name: (lambda: self.charge(name),)))
        self.assertEqual(await self.deploy(*self.loop("abc"), "go"), UNKNOWN_ORDER)
        self.assertIsNone(await self.deploy(*self.loop("ab"), "go"))

    async def test_a_deploy_that_adds_ids_needs_one_acceptance(self):
        await self.wait_after(*self.loop("ab"))
        fixed = self.loop("ab", lambda name: (strict(note), name))
        self.assertEqual(await self.deploy(*fixed, "go"), OTHER_ARGUMENTS)
        self.ctx.accept(OTHER_ARGUMENTS)
        self.assertIsNone(await self.deploy(*fixed, "go"))

    async def test_the_loop_variable_of_a_handler_is_compared(self):
        self.ctx = TestContext(["a", "b", "c"])

        @workflow("orders")
        async def fulfil(ctx):
            for item in ctx.data:
                await ctx.step("pay", strict(lambda: self.charge(item)))  # noqa: B023
                await ctx.sleep("pause", "1h")

        await self.ctx.run(fulfil, replay=True)
        self.assertEqual(self.paid, list("abc"))


class BlockingLookalikes(Lookalikes):
    """The same cases in a `def` handler."""

    def handler_for(self, calls):
        def handler(ctx):
            return [ctx.wait(call) if isinstance(call, str) else call(ctx) for call in calls]

        return handler
