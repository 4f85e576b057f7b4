"""The tries, failures, values and deferred tasks of workflows. Holding is in test_holding.py."""

import asyncio
import threading
import unittest
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from danube_tasks import Context, PermanentError, Queue, Retry, StepFailed, StepRefused, TaskFailed, step, worker, workflow
from danube_tasks.testing import TestContext
from support import PATIENCE_S, Case, soon, time_limits_wait_for


@dataclass
class Team:
    members: set[str]


def team() -> Team:
    return Team(set("hgfedcba"))


def provision():
    raise ConnectionError("503")


def run(handler, ctx=None, **options):
    return (ctx or TestContext()).run_sync(workflow("jobs", **options)(handler), replay=True)


class Tries(unittest.TestCase):
    def test_the_handler_sees_no_failed_try(self):
        errors = [ConnectionError(), ConnectionError(), Retry(delay="1h")]
        keys = set()

        def handler(ctx):
            def flaky():
                keys.add(ctx.step_key)
                if errors:
                    raise errors.pop(0)
                return "done"

            with suppress(Exception):
                return ctx.step("flaky", flaky)

        ctx = TestContext()
        self.assertEqual(run(handler, ctx, backoff=10), "done")
        self.assertEqual((ctx.elapsed, ctx.attempt, len(keys)), (10 + 20 + 3600, 1, 1))
        self.assertEqual([entry.tag for entry in ctx.steps], ["try", "try", "try", "step"])

    def test_the_nearest_options_apply(self):
        def declined():
            raise PermanentError

        def tries_of(function, **options):
            with self.assertRaises(StepFailed) as raised:
                run(lambda ctx: ctx.step("a", function), **options)
            return raised.exception.tries

        twice = step(retries=1)(provision)
        self.assertEqual(tries_of(provision), 6)
        self.assertEqual(tries_of(provision, retries=2), 3)
        self.assertEqual(tries_of(partial(twice), retries=2), 2)
        self.assertEqual(tries_of(step(backoff=0)(twice)), 2)
        self.assertEqual(tries_of(step(retries=0)(twice)), 1)
        self.assertEqual(tries_of(declined), 1)
        for options in ({"retries": -1}, {"timeout": 0}, {"backoff": "soon"}):
            self.assertRaises(ValueError, step, **options)

    def test_a_try_of_any_kind_times_out(self):
        released = threading.Event()
        self.addCleanup(released.set)

        async def hang():
            await asyncio.Event().wait()

        async def handler(function, ctx):
            await ctx.step("slow", function)

        def blocking(function, ctx):
            ctx.step("slow", function)

        for kind in (handler, blocking):
            for function in (hang, released.wait):
                with self.assertRaisesRegex(StepFailed, "TimeoutError: the step exceeded its time limit of 0.01 s"):
                    run(partial(kind, function), retries=1, timeout=0.01)

    def test_a_try_replaces_the_output_of_the_last(self):
        chunks = ["bad", "good"]

        @workflow("jobs", backoff=0)
        def handler(ctx):
            def write():
                ctx.emit(chunks.pop(0))
                if chunks:
                    raise ConnectionError

            ctx.step("write", write)

        ctx = TestContext()
        ctx.run_sync(handler)
        self.assertEqual((ctx.output, ctx.deliveries), ({"write": ["good"]}, 1))

    def test_the_log_names_the_failure_that_ends_the_task(self):
        def handler(ctx):
            with suppress(StepFailed):
                ctx.step("optional", provision)
            if ctx.data == "own":
                raise PermanentError
            try:
                ctx.step("provision", provision)
            except StepFailed:
                if ctx.data == "refund":
                    ctx.step("refund", int)
                raise PermanentError from None

        ends = {
            "own": ("handler", {}),
            "plain": ("provision", {"tag": "step", "is_continued": False}),
            "refund": ("provision", {"tag": "step", "is_continued": True}),
        }
        for data, end in ends.items():
            ctx = TestContext(data)
            self.assertRaises(PermanentError, run, handler, ctx, retries=0)
            self.assertEqual([(entry.name, entry.value) for entry in ctx.steps if entry.tag == "failed"], [end])


class Values(unittest.TestCase):
    def test_recorded_sets_are_sorted_and_can_be_sent_on(self):
        async def handler(ctx: Context[frozenset[int]]):
            found = await ctx.step("team", step(retries=0)(team))
            await ctx.spawn("next", Queue[Team, None]("teams"), found)
            return list(ctx.data), "".join(found.members), "".join(found.members - {"a"}), found == team()

        self.assertEqual(run(handler, TestContext([8, 1])), ([1, 8], "abcdefgh", "bcdefgh", True))

    def test_a_lambda_that_loses_its_type_is_reported(self):
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            run(lambda ctx: ctx.step("teams", lambda: [team()]))
        self.assertIn('step "teams" returns a Team, but the handler gets plain JSON data', logs.output[0])

    def test_lost_keys_and_optional_items_are_reported(self):
        for lost, value in (("dict with int keys", {7: "paid"}), ("Team", [None, team()])):
            with self.assertLogs("danube_tasks", "WARNING") as logs:
                run(lambda ctx, value=value: ctx.step("lookup", lambda: value))
            self.assertIn(f"returns a {lost},", logs.output[0])

    def test_children_cannot_share_a_dedup_key(self):
        ctx = TestContext()
        with self.assertRaisesRegex(StepRefused, "dedup key 'one'"):
            run(lambda ctx: ctx.spawn_many("all", "other", ["p", "q"], dedup="one"), ctx)
        self.assertEqual(ctx.submitted, [])

    def test_a_deferred_task_follows_its_ending(self):
        def handler(ctx):
            ctx.defer("close", "other", "close")
            ctx.defer("undo", "other", "undo", on="failed")
            if ctx.data:
                raise PermanentError

        for fails, expected in ((False, ["close"]), (True, ["close", "undo"])):
            ctx = TestContext(fails)
            with suppress(PermanentError):
                run(handler, ctx)
            self.assertEqual([submitted.data for submitted in ctx.submitted], expected)
        self.assertRaises(ValueError, run, lambda ctx: ctx.defer("a", "other", on=()))
        self.assertRaises(ValueError, run, lambda ctx: ctx.defer("a", "other", delay=1))


class WithBroker(Case):
    async def start(self, *workers):
        await soon(self.enterAsyncContext(self.client.working(*workers, grace=0)))

    async def test_a_failure_names_its_step_and_opens_at_its_code(self):
        async def handler(ctx):
            await ctx.step("provision", provision)

        for decorator in (worker, workflow):
            await self.start(decorator(decorator.__name__, retries=1, backoff=0.001)(handler))
            info = await self.until(await self.client.submit(decorator.__name__), "dead_lettered")
            self.assertEqual(info.error.step, "provision")
            self.assertIn(__file__, info.error.traceback.splitlines()[1])
            self.assertNotIn("danube_tasks/", info.error.traceback)

    async def test_the_entry_of_the_last_attempt_renews_no_retries(self):
        await self.start(workflow("jobs", retries=1, backoff=0.001)(lambda ctx: 1 / ctx.step("zero", int)))
        task = await self.client.submit("jobs")
        with self.assertRaisesRegex(TaskFailed, "ZeroDivisionError"):
            await soon(self.client.result(task))
        entries = [(entry.tag, entry.attempt) for entry in await self.client.steps(task)]
        self.assertEqual(entries, [("again", 1), ("step", 1), ("failed", 2)])

    async def test_a_step_may_have_a_longer_limit_than_its_workflow(self):
        has_begun = threading.Event()
        self.enterContext(time_limits_wait_for(lambda ctx: has_begun.is_set()))

        @step(timeout=PATIENCE_S)
        async def slow():
            has_begun.set()
            return await asyncio.sleep(0.7, "done")

        @workflow("jobs", timeout=0.5, retries=0)
        async def handler(ctx):
            return await ctx.step("slow", slow)

        await self.start(handler)
        self.assertEqual(await soon(self.client.result(await self.client.submit("jobs"))), "done")

    async def test_a_held_task_shows_it_and_its_cancellation_publishes_what_it_has_deferred(self):
        names = ["charge"]
        ends = asyncio.Queue()

        @worker("undo")
        async def undo(ctx):
            ends.put_nowait(ctx.parent_end)

        @workflow("jobs")
        def handler(ctx):
            ctx.defer("undo", undo)
            ctx.step(names[-1], names.append, "pay")
            ctx.wait("go")

        await self.start(handler, undo)
        task = await self.client.submit("jobs")
        self.assertIsNone((await self.until(task, "parked")).held_since)
        await self.client.signal(task, "go")
        async with asyncio.timeout(PATIENCE_S):
            while not (await self.client.get(task)).held_since:
                await asyncio.sleep(0.01)
        await self.client.cancel(task)
        self.assertEqual(await soon(ends.get()), (task, "cancelled"))

    async def test_a_submitted_task_has_the_tenant_but_no_routing_key(self):
        await self.start(workflow("jobs")(lambda ctx: ctx.submit("other")))
        await soon(self.client.result(await self.client.submit("jobs", key="acme", priority="urgent")))
        async with self.client.subscribe("other", "reader", start="earliest") as messages:
            message = await soon(anext(aiter(messages)))
        tenant = [message.attributes[f"x-danube-{name}"] for name in ("fairness-key", "priority")]
        self.assertEqual((tenant, message.key), (["acme", "urgent"], None))
