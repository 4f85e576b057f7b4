"""No wait looks completed when its task parks, and `race` has the same winner in every run."""

import asyncio
import gc
import re
import unittest

from danube_tasks import worker, workflow
from danube_tasks.testing import Parked, TestContext
from support import HOME, soon


async def waited(call):
    await asyncio.wait([asyncio.ensure_future(call)])


async def gathered(call):
    await asyncio.gather(call, return_exceptions=True)


async def grouped(call):
    async with asyncio.TaskGroup() as group:
        group.create_task(call)


async def limited(call):
    await soon(asyncio.shield(call))


async def completed(call):
    for ended in asyncio.as_completed([call]):
        await ended


class Parking(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)

    async def check_invisible(self, decorator, outer, inner):
        events = []

        async def branch(ctx):
            await inner(ctx.sleep("nap", 1))
            events.append("inner")

        async def handler(ctx):
            try:
                await outer(branch(ctx))
                events.append("outer")
            finally:
                events.append("finally")

        await soon(TestContext().run(decorator("jobs")(handler)))
        self.assertEqual(events, ["finally", "inner", "outer", "finally"], (decorator, outer, inner))

    async def test_a_park_passes_through_any_two_combinators(self):
        forms = (waited, gathered, grouped, limited, completed)
        # The futures of earlier tests may log when they are collected.
        gc.collect()
        with self.assertNoLogs("asyncio"):
            for decorator in (worker, workflow):
                await asyncio.gather(*(self.check_invisible(decorator, outer, inner) for outer in forms for inner in forms))

    async def test_a_park_reaches_a_workflow_that_does_not_await_its_branch(self):
        async def polled(call):
            branch = asyncio.create_task(call)
            while not branch.done():
                await asyncio.sleep(0.01)

        async def late(call):
            branch = asyncio.create_task(call)
            await asyncio.sleep(0.3)
            await asyncio.wait([branch])

        await asyncio.gather(*(self.check_invisible(workflow, outer, waited) for outer in (polled, late)))

    async def test_a_race_in_a_loop(self):
        async def handler(ctx):
            return [await ctx.race(ctx.wait("go"), ctx.sleep("nap", 10)) for _ in range(3)]

        def blocking(ctx):
            return [ctx.race(lambda c: c.wait("go"), lambda c: c.sleep("nap", 10)) for _ in range(3)]

        for function in (handler, blocking):
            ctx = TestContext()
            ctx.signal("go", 7, after=15)
            self.assertEqual(await soon(ctx.run(workflow("jobs")(function))), [(1, None), (0, 7), (1, None)])

    async def test_a_wait_that_loses_leaves_its_signal(self):
        async def handler(ctx):
            winners = []
            for _ in range(2):
                winners.append(await ctx.race(ctx.wait("a"), ctx.wait("b")))
                await ctx.sleep("nap", 1)
            return winners, await ctx.wait("b", timeout=1, default="none")

        for replay in (False, True):
            ctx = TestContext(signals={"a": 1, "b": 2})
            self.assertEqual(await soon(ctx.run(workflow("jobs")(handler), replay=replay)), ([(0, 1), (1, 2)], "none"))


class Guide(unittest.IsolatedAsyncioTestCase):
    async def test_the_example_refunds_only_after_a_yes(self):
        page = (HOME.parent / "docs/tasks/parking.md").read_text()
        scope = {}
        exec(re.search(r"```python file=refunds.py\n(.*?)```", page, re.DOTALL)[1], scope)
        refund = scope["refund"]
        with self.assertRaisesRegex(Parked, "Refund 120 EUR"):
            await refund(TestContext(120))
        for answer, result in ((True, "refunded"), (False, "declined"), ("no", "declined")):
            self.assertEqual(await refund(TestContext(120, answer=answer)), result)
