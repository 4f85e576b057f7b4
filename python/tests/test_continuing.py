"""The rules of `should_continue` and `continue_with`, without a broker. test_sessions.py has one."""

import asyncio
import threading
import unittest
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from unittest import mock

from danube_tasks import Context, InvalidPayload, StepRefused, SyncContext, named, worker, workflow
from danube_tasks._check.report import Kind
from danube_tasks._steps.continuing import LONG_ENTRIES, LONG_LEN
from danube_tasks.testing import Held, Parked, TestContext
from support import PATIENCE_S
from test_check import begun_by, findings


def run(handler, ctx=None, decorator=workflow, **options):
    ctx = ctx or TestContext()
    ctx.run_sync(decorator("jobs")(handler), **options)
    return ctx


def with_messages(count, data=None):
    ctx = TestContext(data)
    for number in range(count):
        ctx.signal("message", number)
    return ctx


def signals_of(ctx):
    return [entry.value for entry in ctx.steps if entry.kind == "signal"]


def collect(ctx, asks=True):
    seen = []
    while True:
        seen.append(ctx.wait("message"))
        if asks and ctx.should_continue():
            return ctx.continue_with(seen)


class ShouldContinue(unittest.TestCase):
    def test_waiting_signals_do_not_count_and_only_the_first_yes_is_recorded(self):
        ctx = run(collect, with_messages(200), replay=True)
        self.assertEqual(ctx.successor.data, list(range(LONG_ENTRIES)))
        self.assertEqual(signals_of(ctx.successor), list(range(LONG_ENTRIES, 200)))
        self.assertEqual([entry.tag for entry in ctx.steps if entry.tag not in ("", "wait")], ["long", "continue"])

    def test_large_values_and_children_count(self):
        for call in (lambda ctx: ctx.step("a", bytes, LONG_LEN), lambda ctx: ctx.spawn_many("a", "other", range(LONG_ENTRIES))):

            def handler(ctx, call=call):
                self.assertFalse(ctx.should_continue())
                call(ctx)
                self.assertTrue(ctx.should_continue())

            run(handler)

    def test_a_deploy_that_adds_it_loses_no_recorded_turn(self):
        for decorator in (workflow, worker):
            ctx = with_messages(2 * LONG_ENTRIES)
            with self.assertRaises(Parked):
                run(partial(collect, asks=False), ctx, decorator)
            ctx.signal("message", "last")
            successor = run(collect, ctx, decorator).successor
            self.assertEqual([*successor.data, *signals_of(successor)], [*range(2 * LONG_ENTRIES), "last"])

    def test_a_replay_with_another_branch_gets_the_same_answers(self):
        runs = []

        async def handler(ctx):
            async def ask():
                answers = []
                for _ in range(LONG_ENTRIES):
                    await ctx.step("turn", int)
                    answers.append(await ctx.should_continue())
                runs.append(answers)

            async def fill():
                for _ in range(LONG_ENTRIES):
                    await ctx.step("fill", int)

            await asyncio.gather(ask(), fill())
            await ctx.sleep("pause", 1)

        run(handler)
        first, replayed = runs
        self.assertEqual(first, replayed)
        self.assertTrue(first[-1])

    def test_a_log_that_nears_its_limit_warns_once_for_each_interval(self):
        def handler(ctx):
            for _ in range(43):
                ctx.wait("message")

        ctx = TestContext()
        for number in range(43):
            ctx.signal("message", after=1 + number)
        with mock.patch("danube_tasks._steps.usage.LOG_ENTRIES", 150), self.assertLogs("danube_tasks") as logs:
            run(handler, ctx)
        self.assertEqual(len(logs.output), 2)
        self.assertRegex(logs.output[0], r"nearly full \(80 %\).*continue_with")


@dataclass
class Count:
    left: int


class ContinueWith(unittest.TestCase):
    def refused(self, handler, text, error=StepRefused):
        ctx = TestContext(Count(1))
        with self.assertRaisesRegex(error, text):
            run(handler, ctx)
        self.assertIsNone(ctx.successor)

    def test_the_successor_has_the_name_the_clock_the_deferrals_and_the_ids(self):
        def handler(ctx: SyncContext[Count]):
            ctx.emit(ctx.wait("message"))
            if ctx.data.left:
                ctx.defer("clean", "cleaning")
                return ctx.continue_with(Count(0))

        first = TestContext(Count(1), task_name="ann")
        first.signal("message", "one", id="1", after=10)
        first.signal("message", "repeat", id="1", after=20)
        first.signal("message", "two", after=30)
        second = run(handler, first).successor
        self.assertEqual((second.data, second.task_name, first.submitted), (Count(0), "ann", []))
        self.assertNotEqual(second.idempotency_key, first.idempotency_key)
        run(handler, second)
        self.assertEqual((first.output, second.output, second.elapsed), ({"main": ["one"]}, {"main@1": ["two"]}, 30))
        self.assertEqual([task.topic for task in second.submitted], ["cleaning"])

    def test_a_join_follows_the_chain(self):
        child = workflow("child")(lambda ctx: ctx.continue_with(ctx.data - 1) if ctx.data else "zero")
        parent = workflow("parent")(lambda ctx: ctx.join(ctx.spawn("count", child, 3)))
        self.assertEqual(TestContext(workers=[child]).run_sync(parent), "zero")

    def test_a_missing_return_or_await_at_the_end_is_harmless(self):
        async def without_return(ctx):
            await ctx.continue_with(1)

        async def without_await(ctx):
            return ctx.continue_with(1)

        self.assertEqual([run(handler).successor.data for handler in (without_return, without_await)], [1, 1])

    def test_a_handler_that_goes_on_fails(self):
        def handler(then, ctx):
            ctx.continue_with(1)
            with suppress(StepRefused):
                return then(ctx)

        self.refused(partial(handler, lambda ctx: ctx.wait("message")), 'goes on with "message"')
        self.refused(partial(handler, lambda ctx: ctx.continue_with(2)), "goes on")
        self.refused(partial(handler, lambda ctx: ctx.park("why")), "parks")
        self.refused(partial(handler, lambda ctx: "result"), "also returns a str")

    def test_bad_data_fails_this_task_and_not_the_next(self):
        async def handler(ctx: Context[Count]):
            return await ctx.continue_with("text")

        self.refused(handler, "not a valid Count", InvalidPayload)
        self.refused(lambda ctx: ctx.continue_with(bytes(4 << 20)), "StepTooLarge")

    def test_another_branch_must_end_or_be_cancelled(self):
        branches = []

        async def handler(cancels, ctx):
            has_stepped = asyncio.Event()

            async def side():
                await ctx.step("side", int)
                has_stepped.set()
                await asyncio.Event().wait()

            branches.append(asyncio.create_task(side()))
            await has_stepped.wait()
            try:
                return await ctx.continue_with(1)
            finally:
                if cancels:
                    branches[-1].cancel()

        self.refused(partial(handler, False), "another branch")
        self.assertEqual(run(partial(handler, True)).successor.data, 1)

    def test_a_thread_in_a_step_is_such_a_branch(self):
        def handler(ctx):
            has_begun = threading.Event()

            def until_the_end():
                has_begun.set()
                while not ctx._steps._branches._has_ended:
                    threading.Event().wait(0.01)

            threading.Thread(target=ctx.step, args=("side", until_the_end)).start()
            has_begun.wait(PATIENCE_S)
            return ctx.continue_with(1)

        self.refused(handler, "another branch")

    def test_code_that_skips_a_recorded_step_is_held(self):
        ctx = TestContext()
        with self.assertRaises(Parked):
            run(lambda ctx: [ctx.step("charge", int), ctx.wait("go")], ctx)
        with self.assertRaisesRegex(Held, "has not reached its recorded `charge`"):
            run(lambda ctx: ctx.continue_with(1), ctx)
        self.assertIsNone(ctx.successor)

    def test_what_is_left_behind_is_logged(self):
        def handler(ctx):
            first, _ = ctx.spawn_many("fetch", "other", [1, 2])
            ctx.join(first)
            return ctx.continue_with(1)

        with self.assertLogs("danube_tasks") as logs:
            run(handler, TestContext(replies={"other": 1}, signals={"message": 1}))
            run(lambda ctx: ctx.wait("message"), with_messages(3))
        children, signals = logs.output
        self.assertIn('without having joined 1 child(ren) of "fetch"', children)
        self.assertIn('without having taken 2 signal(s): "message"', signals)

    def test_a_wait_that_has_lost_gives_its_signal_back(self):
        async def handler(ctx):
            winner = await ctx.race(ctx.wait("b"), ctx.wait("a"))
            await ctx.sleep("pause", 1)
            return await ctx.continue_with(winner.value)

        ctx = run(handler, TestContext(signals={"a": "first", "b": "second"}))
        self.assertEqual((ctx.successor.data, signals_of(ctx.successor)), ("first", ["second"]))
        self.assertEqual([entry.name for entry in ctx.steps if entry.tag == "unwait"], ["b"])


class LostSignals(unittest.TestCase):
    def session(self, wait, ctx):
        seen = []
        while (message := wait(ctx)) != "end":
            seen.append(ctx.step("apply", str, message))
        return seen

    def begun(self):
        ctx = with_messages(2)
        with self.assertRaises(Parked):
            run(partial(self.session, lambda ctx: ctx.wait("message")), ctx)
        ctx.signal("message", 2)
        ctx.signal("message", "end")
        return ctx

    def accept(self, wait, ctx, text):
        with self.assertRaisesRegex(Held, text) as held:
            run(partial(self.session, wait), ctx)
        ctx.accept(held.exception.reason)

    def test_a_changed_wait_for_the_same_signal_stays_held_until_it_is_patched(self):
        def changed(ctx):
            return ctx.wait_any(["message", "stop"]).value

        def patched(ctx):
            return changed(ctx) if ctx.patched("stop") else ctx.wait("message")

        ctx = self.begun()
        for text in ("has not reached", "accepting has no effect", "accepting has no effect"):
            self.accept(changed, ctx, text)
        self.assertEqual(ctx.run_sync(workflow("jobs")(partial(self.session, patched))), ["0", "1", "2"])

    def test_a_new_wait_for_another_signal_needs_a_second_acceptance(self):
        def added(ctx):
            ctx.wait("consent", timeout=1, default=None)
            return ctx.wait("message")

        ctx = self.begun()
        for text in ("has not reached", "new signal in `consent`, and may lose it"):
            self.accept(added, ctx, text)
        self.assertEqual(ctx.run_sync(workflow("jobs")(partial(self.session, added))), ["0", "1", "2"])

    def test_a_loser_that_has_consumed_a_signal_warns_unless_it_waits_for_the_next(self):
        async def handler(ctx):
            async def serve():
                while True:
                    await ctx.wait("message")
                    await ctx.sleep("work", ctx.data)

            await ctx.race(serve(), ctx.sleep("limit", 10))
            await ctx.sleep("pause", 1)

        with self.assertLogs("danube_tasks") as logs:
            run(handler, with_messages(1, data=20))
        (warning,) = logs.output
        self.assertIn('consumed a signal "message" in a branch that lost a race', warning)
        with self.assertNoLogs("danube_tasks"):
            run(handler, with_messages(1, data=1))

    def test_only_a_named_task_that_succeeds_says_that_signals_go_on(self):
        def handler(ctx):
            if ctx.wait("fails"):
                raise InvalidPayload("bad")

        for name, fails, goes_on in (("ann", False, True), ("ann", True, False), (None, False, False)):
            with self.assertLogs("danube_tasks") as logs, suppress(InvalidPayload):
                run(handler, TestContext(task_name=name, signals={"fails": fails, "message": 1}))
            self.assertEqual("those sent with `start` go to the next task" in logs.output[0], goes_on)


class Check(unittest.IsolatedAsyncioTestCase):
    async def test_a_check_replays_a_session_and_finds_a_misuse(self):
        def handler(result, ctx):
            ctx.wait("message")
            self.assertEqual(ctx.client.signal(named("other", "ann"), "message", start=None), "/default/other@0")
            ctx.submit("other", task_name="bo")
            ctx.should_continue()
            ctx.continue_with(ctx.task_name)
            return result

        waiting = await begun_by(collect)
        waiting.signal("message")
        self.assertEqual(await findings(waiting, partial(handler, None), "waiting"), [])
        self.assertEqual(await findings(waiting, partial(handler, 1), "waiting"), [(Kind.FAILS, "StepRefused")])
