"""With `on_error="hold"`, an error of the handler's own code holds its task, and every other failure still ends it."""

import asyncio
import itertools
import unittest
from contextlib import suppress
from dataclasses import replace

from danube_tasks import InvalidPayload, PermanentError, StepFailed, StepRefused, step, worker, workflow
from danube_tasks.testing import Held, Parked, TestContext

REASON = "would fail with KeyError: 'customer'"


def text() -> str:
    return "receipt"


def number() -> int:
    return 12


def order(then, charge=text, on_error="hold"):
    """Returns a workflow that arms a refund, charges, and calls `then`."""

    @workflow("orders", on_error=on_error)
    async def fulfil(ctx):
        await ctx.defer("refund", "refunds", on=["failed"])
        await ctx.step("charge", charge)
        return await then(ctx)

    return fulfil


def raising(error):
    async def then(ctx):
        raise error

    return then


async def bug(ctx):
    return {}["customer"]


async def fix(ctx):
    return "shipped"


class ErrorHolds(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        self.ctx = TestContext(is_last_attempt=True)

    async def held(self, flow, **options):
        with self.assertRaises(Held) as raised:
            await self.ctx.run(flow, **options)
        self.assertEqual(self.ctx.submitted, [])
        return raised.exception

    async def assert_fails(self, flow, kind):
        with self.assertRaises(kind):
            await self.ctx.run(flow)
        self.assertEqual([task.topic for task in self.ctx.submitted], ["refunds"])

    async def test_a_bug_holds_the_task_until_a_fix(self):
        held = await self.held(order(bug), replay=True)
        self.assertEqual(held.reason, REASON)
        self.assertIsInstance(held.__cause__, KeyError)
        await self.held(order(bug))
        self.assertEqual([entry.name for entry in self.ctx.steps], ["refund", "charge", "held on error"])
        self.assertEqual((await self.ctx.run(order(fix)), self.ctx.submitted), ("shipped", []))

    async def test_a_def_handler_is_held_too(self):
        @workflow("orders", on_error="hold")
        def fulfil(ctx):
            ctx.step("charge", text)
            return {}["customer"]

        self.assertEqual((await self.held(fulfil)).reason, REASON)

    async def test_a_refusal_holds_the_task_until_a_fix_or_an_acceptance(self):
        refused = order(lambda ctx: ctx.step("", number))
        self.ctx = TestContext()
        self.assertRegex((await self.held(refused)).reason, "^would fail with StepRefused: .* a name has")
        self.assertEqual(await self.ctx.run(order(fix)), "shipped")
        self.ctx = TestContext()
        self.ctx.accept((await self.held(refused)).reason)
        await self.assert_fails(refused, StepRefused)

    async def test_a_step_with_a_refusal_inside_runs_again_only_after_a_fix(self):
        fee = step(strict=True)(number)
        runs = []

        def indirect():
            runs.append("indirect")
            return fee()

        def blocking(function):
            @workflow("orders", on_error="hold")
            def fulfil(ctx):
                ctx.step("charge", text)
                return ctx.step("fee", function)

            return fulfil

        for flow in (blocking, lambda function: order(lambda ctx: ctx.step("fee", function))):
            self.ctx = TestContext()
            runs.clear()
            for _ in range(3):
                self.assertRegex((await self.held(flow(indirect), replay=True)).reason, "StepRefused: .* indirectly")
            self.assertEqual((await self.ctx.run(flow(fee)), runs, self.ctx.submitted), (12, ["indirect"], []))

    async def test_a_refusal_inside_a_strict_step_holds_the_task_and_is_final(self):
        @step(strict=True)
        async def nesting(ctx):
            await ctx.sleep("inner", 1)

        await self.held(order(lambda ctx: ctx.step("fee", nesting, ctx)))
        held = await self.held(order(lambda ctx: ctx.step("fee", step(strict=True)(lambda ctx: 12), ctx)))
        self.assertRegex(held.reason, "^would fail with StepFailed: .*StepRefused")

    async def test_the_default_fails_the_task(self):
        await self.assert_fails(order(bug, on_error="fail"), KeyError)

    async def test_an_earlier_attempt_is_retried(self):
        with self.assertRaises(KeyError):
            await TestContext().run(order(bug))

    async def test_accepting_fails_the_task_even_if_the_message_has_changed(self):
        numbers = itertools.count()

        async def varying(ctx):
            raise KeyError(next(numbers))

        self.ctx.accept((await self.held(order(varying))).reason)
        await self.assert_fails(order(varying), KeyError)

    async def test_the_retries_that_a_hold_renews_delay_neither_the_next_hold_nor_an_acceptance(self):
        await self.held(order(bug))
        self.ctx.is_last_attempt = False
        self.ctx.accept((await self.held(order(bug))).reason)
        await self.assert_fails(order(bug), KeyError)

    async def test_an_acceptance_covers_neither_another_error_nor_a_later_one(self):
        async def later(ctx):
            await ctx.step("ship", text)
            await bug(ctx)

        self.ctx.accept((await self.held(order(bug))).reason)
        await self.held(order(raising(TypeError())))
        await self.held(order(later))

    async def test_an_error_before_recorded_calls_needs_only_one_acceptance(self):
        await self.held(order(bug))
        broken = workflow("orders", on_error="hold")(bug)
        with self.assertLogs("danube_tasks"):
            self.ctx.accept((await self.held(broken)).reason)
        await self.assert_fails(broken, KeyError)

    async def test_a_permanent_error_fails_the_task(self):
        def decline():
            raise PermanentError("declined")

        cases = [
            (order(raising(PermanentError("fraud"))), PermanentError),
            (order(raising(InvalidPayload("no address"))), InvalidPayload),
            (order(raising(ExceptionGroup("both", [KeyError(), PermanentError()]))), ExceptionGroup),
            (order(fix, charge=decline), StepFailed),
        ]
        for flow, kind in cases:
            with self.subTest(kind):
                self.setUp()
                await self.assert_fails(flow, kind)

    async def test_an_error_before_the_first_entry_fails_the_task_unless_it_is_a_successor(self):
        broken = workflow("orders", on_error="hold")(bug)
        with self.assertRaises(KeyError):
            await self.ctx.run(broken)
        first = TestContext()
        await first.run(workflow("orders")(lambda ctx: ctx.continue_with(1)))
        self.ctx = first.successor
        self.ctx.is_last_attempt = True
        await self.held(broken)

    async def test_a_recorded_value_that_does_not_fit_holds_the_task_at_once(self):
        self.ctx = TestContext()

        async def begin(ctx):
            await ctx.defer("refund", "refunds", on=["failed"])
            await ctx.step("charge", text)
            await ctx.park("ship?")

        with suppress(Parked):
            await self.ctx.run(workflow("orders")(begin))
        reason = (await self.held(order(fix, charge=number))).reason
        self.assertRegex(reason, '^would fail with InvalidPayload: the value of step "charge" does not fit')
        self.ctx.accept(reason)
        await self.assert_fails(order(fix, charge=number), InvalidPayload)

    async def test_awaiting_something_cancelled_is_a_bug(self):
        async def awaits_cancelled(ctx):
            future = asyncio.get_running_loop().create_future()
            future.cancel()
            await future

        self.assertEqual((await self.held(order(awaits_cancelled))).reason, "would fail with CancelledError: no message")

    async def test_a_cancellation_of_the_handler_is_no_bug(self):
        async def is_interrupted(ctx):
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

        with self.assertRaises(asyncio.CancelledError):
            await asyncio.create_task(self.ctx.run(order(is_interrupted)))

    async def test_an_assertion_fails_the_test(self):
        await self.assert_fails(order(raising(AssertionError())), AssertionError)

    async def test_the_reason_is_one_line_that_the_broker_takes(self):
        reason = (await self.held(order(raising(ValueError("a\n\ud800" + "\U0001f4b8" * 5_000))))).reason
        self.assertTrue(reason.startswith("would fail with ValueError: a \\ud800"))
        self.assertLessEqual(len(reason.encode()), 1_024)

    def test_the_option_is_checked(self):
        with self.assertRaisesRegex(ValueError, 'write "fail" or "hold"'):
            workflow("orders", on_error="park")
        with self.assertRaisesRegex(ValueError, "needs a @workflow"):
            replace(worker("orders")(fix), on_error="hold")
        self.assertEqual(workflow("orders")(fix).on_error, "fail")
