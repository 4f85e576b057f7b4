"""Deploys and crashes that would repeat a payment or change its amount, and the strict steps that guard against them."""

import threading
import unittest
from contextlib import suppress
from unittest.mock import ANY

from danube_tasks import StepFailed, StepRefused, step, worker, workflow
from danube_tasks._steps.entries import json_step
from danube_tasks._steps.fingerprint import fingerprint_of
from danube_tasks._steps.log import entry_for
from danube_tasks._steps.replay import Replay
from danube_tasks._steps.strict import START_VALUE
from danube_tasks.testing import Held, Parked, TestContext
from support import soon
from test_holding import Crash, quiet_for, skipping

OTHER_ARGUMENTS = "would call the strict step `pay` with other arguments than it has recorded"
TAKEN_OVER = "would call the strict step `pay` with another function than it has recorded"
UNDER_OLD_KEY = "; accepting runs it under its old key"
OTHER_FUNCTION = "would replay `quote` with another function, and no longer asks for the patch `cents`"


def quote(euros):
    return euros


def quote_cents(euros):
    return 100 * euros


def note(*arguments):
    return None


class Person:
    def __init__(self, name):
        self.name = name

    def greet(self, *arguments):
        return self.name

    @step(strict=True)
    def pay(self, euros):
        return euros


class Connection:
    def __init__(self, name):
        self.name = name
        self.lock = threading.Lock()


class Deploying(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.enterContext(quiet_for(0.02))
        self.begin()

    def begin(self):
        self.ctx = TestContext()
        self.paid = []
        self.crashes = 0

    async def pay(self, *arguments):
        self.paid.append(arguments[-1] if arguments else None)
        if self.crashes:
            self.crashes -= 1
            raise Crash

    def strict(self, *arguments, name="pay", **options):
        return lambda ctx: ctx.step(name, step(strict=True, **options)(self.pay), *arguments)

    def plain(self, *arguments, name="pay"):
        return lambda ctx: ctx.step(name, self.pay, *arguments)

    async def deploy(self, *calls):
        """Runs a workflow that makes these calls, and waits for each text. Returns the reason if it is held."""

        async def handler(ctx):
            for call in calls:
                await (ctx.wait(call) if isinstance(call, str) else call(ctx))

        try:
            with suppress(Crash):
                await soon(self.ctx.run(workflow("orders")(handler)))
        except Held as held:
            return held.reason
        except Parked:
            pass
        return None

    async def wait_after(self, *calls):
        """Begins a task that makes these calls, and then has the signal for its wait."""
        self.begin()
        self.assertIsNone(await self.deploy(*calls, "go"))
        self.ctx.signal("go")


def other(ctx):
    return ctx.step("other", note, "other")


def submit(ctx):
    return ctx.submit_with_ack("payments", 12)


class StrictSteps(Deploying):
    def tags(self):
        return [entry.tag for entry in self.ctx._store.entries]

    async def test_only_a_strict_step_records_its_start(self):
        await self.deploy(lambda ctx: ctx.step("pay", Person("a").pay, 12), other)
        self.assertEqual(self.tags(), ["again", "step", "step"])
        self.assertEqual(self.ctx.steps[0].value, {"tag": "step", "start": True, "inputs": ANY, "listed_by": "python"})

    async def test_without_retries_it_runs_at_most_once(self):
        self.crashes = 1
        await self.deploy(self.strict(12, retries=0))
        with self.assertRaises(StepFailed) as raised:
            await self.deploy(self.strict(12, retries=0))
        self.assertEqual(raised.exception.type, "StepInterrupted")
        self.assertEqual(self.paid, [12])

    async def test_each_interruption_uses_a_try_even_in_code_without_the_option(self):
        self.crashes = 10
        await self.deploy(self.strict(12, retries=2))
        with self.assertRaises(StepFailed) as raised:
            for _ in range(10):
                await self.deploy(lambda ctx: ctx.step("pay", step(retries=2)(self.pay), 12))
        self.assertEqual(raised.exception.tries, 3)
        self.assertEqual(self.tags(), ["again", "try", "again", "try", "again", "step", "failed"])
        self.assertEqual(self.paid, [12] * 3)

    async def test_an_interrupted_step_is_seen_by_a_rename_and_a_patch(self):
        async def patched(ctx):
            await self.strict(12, name="pay_card" if await ctx.patched("rename") else "pay")(ctx)

        self.crashes = 1
        await self.deploy(self.strict(12))
        self.assertEqual(await self.deploy(self.strict(12, name="pay_card")), skipping("pay_card", "pay"))
        self.assertEqual(await self.deploy(self.strict(13)), OTHER_ARGUMENTS + UNDER_OLD_KEY)
        self.assertIsNone(await self.deploy(patched))
        self.assertEqual({entry.name for entry in self.ctx.steps}, {"pay", "rename", "changed inputs"})

    async def test_other_arguments_hold_until_they_are_accepted(self):
        for changed in (self.strict(13), self.plain(13), self.strict(), self.strict(12, "EUR")):
            await self.wait_after(self.strict(12))
            self.assertEqual(await self.deploy(changed, "go", other), OTHER_ARGUMENTS)
            self.ctx.accept(OTHER_ARGUMENTS)
            self.assertIsNone(await self.deploy(changed, "go", other))
            self.assertEqual(self.paid, [12])

    async def test_a_step_that_becomes_strict_may_lose_an_argument_but_gets_no_other_value(self):
        await self.wait_after(self.plain("noon", 12))
        self.assertEqual(await self.deploy(self.strict(13), "go"), OTHER_ARGUMENTS)
        self.assertIsNone(await self.deploy(self.strict(12), "go"))

    async def test_a_skipped_step_holds_each_new_effect_until_it_is_accepted(self):
        effects = {
            "other": other,
            "child": lambda ctx: ctx.spawn("child", "parts"),
            "later": lambda ctx: ctx.defer("later", "parts"),
            "submit_with_ack": submit,
            "continue_with": lambda ctx: ctx.continue_with(None),
        }
        for name, effect in effects.items():
            await self.wait_after(self.strict(12))
            self.assertEqual(await self.deploy("go", effect), skipping(name, "pay"))
            self.ctx.accept(skipping(name, "pay"))
            self.assertIsNone(await self.deploy("go", effect))

    async def test_a_moved_step_and_a_renamed_function_hold_nothing(self):
        await self.wait_after(self.strict(12))
        self.assertIsNone(await self.deploy("go", lambda ctx: ctx.step("pay", step(strict=True)(note), 12), other))

    async def test_a_successor_needs_no_second_acceptance(self):
        await self.deploy(self.strict(12))
        reason = "would return, but has not reached its recorded `pay`"
        self.assertEqual(await self.deploy(lambda ctx: ctx.continue_with(None)), reason)
        self.ctx.accept(reason)
        self.assertIsNone(await self.deploy(lambda ctx: ctx.continue_with(None)))

    async def test_it_does_not_run_again_after_another_function_has_taken_its_result(self):
        await self.wait_after(self.strict(12))
        self.assertEqual(await self.deploy(lambda ctx: ctx.step("pay", note, 12), "go", self.strict(12, "EUR")), TAKEN_OVER)
        self.assertEqual(self.paid, [12])

    def test_another_function_holds_if_its_name_has_gained_or_lost_a_place(self):
        for listed, names, is_held in (
            (["pay"], ["pay", "pay"], True),
            (["pay", "pay"], ["pay"], True),
            (["pay"], ["pay", "{}"], True),
            (["pay"], ["pay", "ship"], False),
        ):
            replay = Replay()
            replay.path.renames.names = tuple(names)
            entries = [json_step("again", "step names", {"names": listed, "language": "python"})]
            entries += [json_step("again", "pay", START_VALUE), json_step("step", "pay", None)]
            for index, entry in enumerate(map(entry_for, entries)):
                entry.index, entry.position, entry.attempt = index, index + 1, 1
                entry.fingerprint = fingerprint_of([12], target="charge") if index else ""
                replay.add(entry)
            call = replay.path.ask("step", "pay", fingerprint_of([12], target="note"), -1)
            replay.path.compare(call, False, bool)
            self.assertEqual(replay.path.later_hold(), TAKEN_OVER if is_held else None)

    async def test_a_replay_test_interrupts_nothing(self):
        @workflow("orders")
        def fulfil(ctx):
            return ctx.step("quote", step(strict=True, retries=0)(quote), 12)

        self.assertEqual(await TestContext().run(fulfil, replay=True), 12)

    async def test_it_needs_a_workflow(self):
        @worker("orders")
        async def fulfil(ctx):
            await self.strict(12)(ctx)

        with self.assertRaisesRegex(StepRefused, "needs a workflow"):
            await self.ctx.run(fulfil)
        self.assertEqual(self.paid, [])
        self.assertRaises(TypeError, step, strict="no")

    async def test_a_retry_frees_only_a_start_without_a_result(self):
        self.crashes = 1
        await self.deploy(self.strict(12, retries=0), self.strict(5, name="tip"))
        self.ctx._store.entries[0].attempt = 0
        self.assertIsNone(await self.deploy(self.strict(12, retries=0), "go"))
        self.assertEqual(self.paid, [12, 12])

        await self.wait_after(self.strict(12))
        self.ctx._store.entries[0].attempt = 0
        self.assertEqual(await self.deploy(self.plain(13), "go"), OTHER_ARGUMENTS)
        self.assertEqual(await self.deploy("go", other), skipping("other", "pay"))


class Patches(Deploying):
    def charging(self, price):
        async def call(ctx):
            euros = await price(ctx)
            await ctx.wait("go")
            await ctx.step("pay", self.pay, euros)

        return call

    def versions(self, in_euros=quote, in_cents=quote_cents):
        async def before(ctx):
            return await ctx.step("quote", in_euros, 12)

        async def after(ctx):
            return await ctx.step("quote", in_cents, 12) / 100

        async def patched(ctx):
            return await (after if await ctx.patched("cents") else before)(ctx)

        return map(self.charging, (before, patched, after))

    async def test_a_rollback_does_not_reinterpret_a_value(self):
        before, patched, after = self.versions()
        await self.deploy(patched)
        self.ctx.signal("go")
        self.assertEqual(await self.deploy(before), OTHER_FUNCTION)
        self.assertIsNone(await self.deploy(after))
        self.assertEqual(self.paid, [12])

    async def test_nor_does_a_condition_that_is_removed_too_early(self):
        before, patched, after = self.versions()
        await self.deploy(other, before)
        await self.deploy(other, patched)
        self.ctx.signal("go")
        self.assertEqual(await self.deploy(other, after), OTHER_FUNCTION)
        self.assertIsNone(await self.deploy(other, before))
        self.assertEqual(self.paid, [12])

    async def wait_with_answer_without_place(self, call):
        """Begins a task whose log has a false answer as release 0.3.0 writes it."""
        self.begin()
        await self.deploy(call, other, "go")
        await self.deploy(call, lambda ctx: ctx.patched("cents"), other, "go")
        self.ctx._store.entries[-1].fingerprint = ""
        self.ctx.signal("go")

    async def test_an_answer_without_a_place_holds_only_a_strict_step(self):
        def quoting(function, is_strict=False):
            return lambda ctx: ctx.step("quote", step(strict=is_strict)(function), 12)

        await self.wait_with_answer_without_place(quoting(quote, True))
        self.assertEqual(await self.deploy(quoting(note, True), other, "go"), OTHER_FUNCTION)
        for calls, warning in (
            ((quoting(note), other, "go"), "no longer asks for the patch `cents`"),
            ((other, "go", self.plain(5)), "has skipped its recorded `quote`"),
        ):
            await self.wait_with_answer_without_place(quoting(quote))
            with self.assertLogs("danube_tasks") as logs:
                self.assertIsNone(await self.deploy(*calls))
            self.assertIn(warning, logs.output[0])

    async def test_another_step_may_change_its_function_after_a_rollback(self):
        before, patched, _ = self.versions()
        await self.deploy(other, before)
        await self.deploy(other, patched)
        self.ctx.signal("go")
        self.assertIsNone(await self.deploy(lambda ctx: ctx.step("other", quote, "other"), before))

    async def test_a_later_step_is_held_if_it_is_strict_and_else_gets_a_warning(self):
        def quoting(function, is_strict):
            return lambda ctx: ctx.step("quote", step(strict=is_strict)(function), 12)

        await self.wait_after(lambda ctx: ctx.patched("cents"), other, quoting(quote_cents, True))
        self.assertEqual(await self.deploy(other, quoting(quote, True), "go"), OTHER_FUNCTION)
        self.assertEqual(await self.deploy(other, quoting(lambda euros: euros, True), "go"), OTHER_FUNCTION)
        await self.wait_after(lambda ctx: ctx.patched("cents"), other, quoting(quote_cents, False))
        with self.assertLogs("danube_tasks") as logs:
            self.assertIsNone(await self.deploy(other, quoting(quote, False), "go"))
        self.assertIn("no longer asks for the patch `cents`", logs.output[0])

    async def test_other_arguments_alone_get_a_warning_that_names_the_patch(self):
        await self.wait_after(lambda ctx: ctx.patched("cents"), lambda ctx: ctx.step("quote", quote, 1200))
        with self.assertLogs("danube_tasks") as logs:
            self.assertIsNone(await self.deploy(lambda ctx: ctx.step("quote", quote, 12), "go"))
        self.assertIn("no longer asks for the patch `cents`", "".join(logs.output))

    async def test_an_anonymous_function_gets_a_warning(self):
        before, patched, _ = self.versions(lambda euros: quote(euros), lambda euros: quote_cents(euros))
        await self.deploy(patched)
        self.ctx.signal("go")
        with self.assertLogs("danube_tasks") as logs:
            self.assertIsNone(await self.deploy(before))
        self.assertEqual(sum("no longer asks for the patch `cents`" in line for line in logs.output), 1)

    async def test_a_step_that_an_unasked_false_answer_has_kept_cannot_be_skipped(self):
        async def patched(ctx):
            if not await ctx.patched("later"):
                await self.plain(12)(ctx)

        await self.deploy(self.plain(12), "go")
        await self.deploy(patched, "go")
        self.ctx.signal("go")
        self.assertEqual(await self.deploy("go", other), skipping("other", "pay"))
        self.assertEqual(await self.deploy("go", submit), skipping("submit_with_ack", "pay"))
        self.assertIsNone(await self.deploy(patched, "go", other))


class CallsWithOneName(Deploying):
    def test_the_context_is_no_part_of_a_fingerprint(self):
        self.assertEqual(fingerprint_of([self.ctx, Person("a")], {"ctx": self.ctx}), fingerprint_of([Person("a")]))
        self.assertEqual(fingerprint_of([self.ctx]), fingerprint_of([]))

    async def test_the_context_hides_no_change_of_order(self):
        def paying(name):
            return lambda ctx: ctx.step("pay", self.pay, ctx, Person(name))

        await self.deploy(paying("a"))
        self.ctx.attempt += 1
        self.assertIn("would confuse the calls of `pay`", await self.deploy(paying("b"), paying("a")))
        self.assertEqual(len(self.paid), 1)

    async def test_strict_calls_may_share_a_client_or_differ_in_data_or_name(self):
        strict = step(strict=True)
        client = Person("shared")

        @workflow("orders")
        async def fulfil(ctx):
            for name in "ab":
                await ctx.step("equal", strict(client.greet), ctx, client, {"euros": [12.5]})
                await ctx.step("data", strict(Person(name).greet), Person(name), name)
                await ctx.step("attributes", strict(note), Person(name))
                await ctx.step("equal data", strict(Person("same").greet), Person("same"), 12)
                await ctx.step(f"name {name}", strict(Person(name).greet), 12)
            return "paid"

        self.assertEqual(await self.ctx.run(fulfil, replay=True), "paid")

    async def test_recorded_calls_that_become_strict_are_not_refused(self):
        await self.wait_after(self.plain(Person("a"), 12), self.plain(Person("b"), 12))
        self.assertIsNone(await self.deploy(self.strict(Person("a"), 12), self.strict(Person("b"), 12), "go"))

    async def test_exchanged_functions_are_confused(self):
        reason = "would confuse the calls of `pay`, whose functions were recorded in another order"
        for arguments in ((), (12,)):
            paying = self.plain(*arguments)

            def noting(ctx, arguments=arguments):
                return ctx.step("pay", note, *arguments)

            for recorded in ([paying], [paying, noting]):
                self.begin()
                await self.deploy(*recorded)
                self.assertEqual(await self.deploy(noting, paying), reason)
                self.assertIsNone(await self.deploy(noting, noting))
                self.assertEqual(len(self.paid), 1)


class StepsThatBecomeTasks(Deploying):
    async def test_a_call_of_another_kind_with_the_same_name_is_held(self):
        def spawn(ctx):
            return ctx.spawn("pay", "payments", 12)

        def defer(ctx):
            return ctx.defer("pay", "payments", 12)

        for old, new, kind in ((self.plain(12), spawn, "step"), (self.plain(12), defer, "step"), (spawn, self.plain(), "spawn")):
            await self.wait_after(old)
            reason = f"would run `pay`, but has not reached its recorded {kind} `pay`"
            self.assertEqual(await self.deploy("go", new), reason)
            self.ctx.accept(reason)
            self.assertIsNone(await self.deploy("go", new))

    async def test_a_submit_in_the_place_of_a_step_is_held(self):
        await self.wait_after(other, self.plain(12))
        reason = skipping("submit_with_ack", "pay")
        self.assertEqual(await self.deploy(other, submit, "go"), reason)
        self.assertEqual(self.ctx.submitted, [])
        self.ctx.accept(reason)
        self.assertIsNone(await self.deploy(other, submit, "go"))

    async def test_a_submit_before_a_step_that_is_reached_is_not(self):
        await self.wait_after(submit, self.plain(12))
        with self.assertNoLogs("danube_tasks"):
            self.assertIsNone(await self.deploy(submit, self.plain(12), "go"))

    async def test_any_other_task_after_a_skipped_step_gets_a_warning(self):
        for new in (submit, lambda ctx: ctx.spawn("child", "payments"), lambda ctx: ctx.defer("later", "payments")):
            await self.wait_after(self.plain(12))
            with self.assertLogs("danube_tasks") as logs:
                self.assertIsNone(await self.deploy("go", new))
            self.assertIn("has skipped its recorded `pay`", logs.output[0])
