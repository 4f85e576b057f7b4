"""The earliest event wins `ctx.race`, and every replay has that winner, however late its branches are."""

import asyncio
import threading
import time
import unittest
from contextlib import suppress
from unittest import mock

from danube_tasks import LeaseLost, StepFailed, StepRefused, WaitTimeout, step, worker, workflow
from danube_tasks.testing import TestContext
from support import PATIENCE_S, soon


class Crash(BaseException):
    pass


class Races(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.ctx = TestContext()

    async def deliver(self, handler, decorator=workflow, **options):
        return await soon(self.ctx.run(decorator("jobs")(handler), **options))

    def without_patience(self):
        self.enterContext(mock.patch("danube_tasks._steps.late.REPLAY_QUIET_S", 0))

    async def test_a_signal_counts_by_its_time_if_no_worker_was_there(self):
        async def handler(ctx):
            return (await ctx.race(ctx.sleep("deadline", 10), ctx.wait("paid"))).index

        for after_s, winner in ((5, 1), (15, 0)):
            self.ctx = TestContext()
            with mock.patch.object(self.ctx._store, "resume", side_effect=Crash), suppress(Crash):
                await self.deliver(handler)
            self.ctx._store.now += 1000 * after_s
            self.ctx.signal("paid")
            self.ctx._store.now += 60_000
            self.assertEqual(await self.deliver(handler), winner)

    async def test_a_call_that_has_lost_cannot_race_again(self):
        async def handler(ctx):
            deadline = asyncio.ensure_future(ctx.sleep("deadline", 3))
            while (await ctx.race(ctx.wait("go"), deadline)).index == 0:
                pass

        self.ctx.signal("go", after=1)
        with self.assertRaisesRegex(StepRefused, "index 1 was cancelled, or has lost a race; make the call again"):
            await self.deliver(handler)
        self.assertEqual([entry.name for entry in self.ctx.steps if entry.tag == "race"], ["race"])

    async def test_the_first_signal_wins_and_the_other_stays(self):
        async def handler(ctx):
            winner = await ctx.race(ctx.wait("approve"), ctx.wait("reject"))
            return [winner.value, await ctx.wait("approve")]

        for replay in (False, True):
            self.ctx = TestContext(signals={"reject": "first", "approve": "second"})
            self.assertEqual(await self.deliver(handler, replay=replay), ["first", "second"])

    async def test_the_first_signal_wins_after_a_crash_before_the_result(self):
        async def handler(ctx):
            return (await ctx.race(ctx.wait("approve"), ctx.wait("reject"))).index

        self.ctx = TestContext(signals={"reject": 1, "approve": 2})
        await self.deliver(handler)
        self.assertEqual(self.ctx._store.entries.pop().tag, "unwait")
        self.assertEqual(self.ctx._store.entries.pop().tag, "race")
        self.assertEqual(await self.deliver(handler), 1)

    async def test_a_step_lets_an_earlier_signal_pass_on_a_busy_event_loop(self):
        async def keep_busy():
            while True:
                time.sleep(0.003)
                await asyncio.sleep(0)

        async def work():
            self.ctx.signal("stop")

        async def only_works(ctx):
            await ctx.step("work", work)

        async def handler(ctx):
            return (await ctx.race(ctx.step("work", work), ctx.wait("stop"))).index

        # This is the log of a run that has crashed before the wait recorded anything.
        await self.deliver(only_works)
        self.addCleanup(asyncio.create_task(keep_busy()).cancel)
        self.assertEqual(await self.deliver(handler), 1)

    async def test_a_late_winner_wins_again_in_any_place(self):
        def racing(late_s, order):
            async def handler(ctx):
                async def approval():
                    await asyncio.sleep(late_s)
                    value = await ctx.wait("ok")
                    await asyncio.sleep(late_s)
                    return value

                winner = await ctx.race(*[approval(), ctx.sleep("deadline", 10)][::order])
                await ctx.sleep("later", 20)
                return winner.value

            return handler

        self.ctx.signal("ok", "yes", after=5)
        self.assertEqual(await self.deliver(racing(0, 1)), "yes")
        self.without_patience()
        for order in (1, -1):
            self.assertEqual(await self.deliver(racing(0.05, order)), "yes")

    async def test_a_loser_gets_as_far_as_it_did(self):
        def racing(late_s):
            async def handler(ctx):
                async def approval():
                    await asyncio.sleep(late_s)
                    await ctx.wait("ok")

                await ctx.race(approval(), ctx.sleep("deadline", 10))
                return await ctx.wait("ok")

            return handler

        self.without_patience()
        for lateness in ((0, 0.05), (3600, 0)):
            self.ctx = TestContext()
            self.ctx.signal("ok", "yes", after=20)
            self.assertEqual([await self.deliver(racing(late_s)) for late_s in lateness], ["yes", "yes"])
            self.assertEqual([entry.tag for entry in self.ctx.steps].count("wait"), 1)

    async def test_a_race_without_durable_calls_is_recorded(self):
        def racing(*lengths_s):
            async def handler(ctx):
                return (await ctx.race(*map(asyncio.sleep, lengths_s))).index

            return handler

        self.assertEqual([await self.deliver(racing(3600, 0)), await self.deliver(racing(0, 0.02))], [1, 1])

    async def test_nested_races_in_a_loop(self):
        async def handler(ctx):
            return [(await ctx.race(ctx.sleep("idle", 10), ctx.race(ctx.wait("a"), ctx.wait("b")))).value for _ in range(3)]

        self.ctx.signal("b", "B", after=15)
        self.ctx.signal("a", "A", after=16)
        self.assertEqual(await self.deliver(handler, replay=True), [None, (1, "B"), (0, "A")])

    async def test_a_race_is_open_again_once_a_retry_drops_its_failure(self):
        async def handler(ctx):
            return (await ctx.race(ctx.wait("a", timeout=1), ctx.wait("b"))).index

        with self.assertRaises(WaitTimeout):
            await self.deliver(handler)
        for entry in self.ctx._store.entries:
            if entry.name == "a":
                entry.tag = "void"
        self.ctx.signal("b")
        self.assertEqual(await self.deliver(handler), 1)

    async def test_a_losing_step_starts_once(self):
        async def hang():
            starts.append(1)
            await asyncio.Event().wait()

        async def handler(ctx):
            await ctx.race(ctx.step("slow", hang), ctx.step("fast", asyncio.sleep, 0))
            await ctx.sleep("later", 1)

        for decorator in (worker, workflow):
            self.ctx = TestContext()
            starts = []
            await self.deliver(handler, decorator)
            self.assertEqual(starts, [1])

    async def test_a_try_that_has_timed_out_cannot_act(self):
        both = threading.Barrier(2, timeout=PATIENCE_S)
        seen = []

        def handler(ctx):
            @step(timeout=0.01, retries=0)
            def slow():
                both.wait()
                seen.append(ctx.cancelled)
                for act in (ctx.submit, ctx.request, ctx.progress):
                    with suppress(LeaseLost):
                        seen.append(act("other"))
                both.wait()

            with suppress(StepFailed):
                ctx.step("slow", slow)
            both.wait()
            both.wait()
            return ctx.cancelled

        self.assertEqual([await self.deliver(handler), seen], [False, [True]])
