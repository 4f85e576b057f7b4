"""Signals that a wait has skipped, and the branches that a park leaves behind."""

import asyncio
import unittest
from contextlib import suppress
from unittest import mock

from danube_tasks import worker, workflow
from danube_tasks.testing import Parked, TestContext


def amounts(kind, count=1, decorator=workflow):
    return decorator("jobs")(lambda ctx: [ctx.wait("amount", value_type=kind) for _ in range(count)])


class SkippedSignals(unittest.TestCase):
    def skipping(self, decorator=workflow):
        ctx = TestContext(signals={"amount": 12.5})
        for _ in range(2):
            with self.assertLogs("danube_tasks"), self.assertRaises(Parked):
                ctx.run_sync(amounts(int, decorator=decorator))
        self.assertEqual([entry.name for entry in ctx.steps].count("skipped signal"), 1)
        return ctx

    def test_a_correction_replaces_a_signal_that_fits_after_a_deploy(self):
        for decorator in (workflow, worker):
            ctx = self.skipping(decorator)
            ctx.signal("amount", 13)
            ctx.signal("amount", 14, after="1d")
            with self.assertLogs("danube_tasks") as logs:
                self.assertEqual(ctx.run_sync(amounts(float, 2, decorator), replay=True), [13, 14])
            self.assertIn("a later one replaces it", logs.output[0])

    def test_without_a_correction_it_is_taken_with_a_warning(self):
        ctx = self.skipping()
        ctx.signal("amount", "no number")
        with self.assertLogs("danube_tasks") as logs:
            self.assertEqual(ctx.run_sync(amounts(float)), [12.5])
        self.assertIn('takes a signal "amount" that it has skipped before', logs.output[0])

    def test_bad_signals_do_not_fill_the_log(self):
        ctx = TestContext()
        for value in [*["text"] * 110, 1]:
            ctx.signal("amount", value)
        with self.assertLogs("danube_tasks"):
            self.assertEqual(ctx.run_sync(amounts(int)), [1])
        self.assertEqual([entry.name for entry in ctx.steps].count("skipped signal"), 100)


async def notify():
    await asyncio.sleep(3_600)


class BusyBranches(unittest.TestCase):
    def park(self, handler):
        with suppress(Parked, BaseExceptionGroup):
            TestContext().run_sync(workflow("jobs")(handler))

    def test_a_park_names_the_branch_that_it_abandons(self):
        async def gathered(ctx):
            await asyncio.gather(ctx.wait("approved"), notify())

        async def in_group(ctx):
            async with asyncio.TaskGroup() as group:
                group.create_task(ctx.wait("approved"))
                group.create_task(notify())

        async def around_wait(ctx):
            async with asyncio.TaskGroup() as group:
                group.create_task(notify())
                await ctx.wait("approved")

        for handler in (gathered, in_group, around_wait):
            with self.subTest(handler.__name__), self.assertLogs("danube_tasks") as logs:
                self.park(handler)
            self.assertIn("parks and abandons `notify`", logs.output[0])

    def test_a_branch_that_waits_for_another_is_not_busy(self):
        async def handler(ctx):
            async def nested():
                await asyncio.gather(ctx.wait("a"), ctx.sleep("b", "1d"))

            await asyncio.gather(nested(), asyncio.Event().wait())

        with self.assertNoLogs("danube_tasks"):
            self.park(handler)

    def test_a_late_branch_is_awaited_on_an_event_loop_that_hides_its_callbacks(self):
        async def side(ctx):
            for _ in range(1_000):
                await asyncio.sleep(0)
            return await ctx.step("side", int)

        async def handler(ctx):
            branch = asyncio.create_task(side(ctx))
            return [await ctx.wait("go"), await branch]

        ctx = TestContext(signals={"go": 2})
        with self.assertLogs("danube_tasks"):
            ctx.run_sync(workflow("jobs")(side))
        with mock.patch("danube_tasks._steps.loop_tasks._ready_handles", return_value=None):
            self.assertEqual(ctx.run_sync(workflow("jobs")(handler)), [2, 0])
