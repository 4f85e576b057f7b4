"""Races, caught errors and delays of durable handlers give the same result in every run."""

import asyncio
import unittest
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from danube_tasks import Context, SyncContext, worker
from danube_tasks.testing import TestContext
from support import soon


@worker("child")
def child(ctx: SyncContext[str]) -> None:
    ctx.sleep("work", ctx.data)


async def race(cancels: bool = False, **calls: Awaitable[Any]) -> list[str]:
    tasks = {asyncio.ensure_future(call): name for name, call in calls.items()}
    done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in pending:
        task.add_done_callback(lambda task: task.cancelled() or task.exception())
        if cancels:
            task.cancel()
    # This raises if the task has parked.
    await asyncio.gather(*done)
    return [tasks[task] for task in done]


class Order(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)

    def run_handler(self, handler: Any, ctx: TestContext | None = None) -> Any:
        return soon((ctx or TestContext()).run(worker("jobs")(handler)))

    async def test_each_kind_of_call_keeps_its_win(self) -> None:
        async def check(first: str) -> None:
            after = {name: "1h" if name == first else "2h" for name in ("join", "wait", "sleep")}
            winners = []

            async def handler(ctx: Context) -> None:
                one = await ctx.spawn("one", child, after["join"])
                winners.extend(await race(join=ctx.join(one), wait=ctx.wait("go"), sleep=ctx.sleep("nap", after["sleep"])))
                await ctx.sleep("later", "1d")

            ctx = TestContext(workers=[child])
            ctx.signal("go", after=after["wait"])
            await self.run_handler(handler, ctx)
            self.assertEqual(winners, [first] * 3)

        await asyncio.gather(*map(check, ("join", "wait", "sleep")))

    async def test_a_step_keeps_its_win_and_unused_entries_hold_back_nothing(self) -> None:
        winners = []

        async def handler(ctx: Context) -> None:
            if ctx.deliveries == 1:
                await ctx.step("removed", int)
            decided = asyncio.Event()
            winners.extend(await race(slow=ctx.step("slow", decided.wait), fast=ctx.step("fast", int)))
            decided.set()
            await ctx.sleep("later", 1)

        await self.run_handler(handler)
        self.assertEqual(winners, ["fast", "fast"])

    async def test_a_sleep_that_ends_during_a_step_wins_in_the_first_run_too(self) -> None:
        winners = []

        async def handler(ctx: Context) -> None:
            async def slow() -> None:
                while not ctx.steps:
                    await asyncio.sleep(0.001)
                ctx._store.now += 2_000

            winners.extend(await race(step=ctx.step("slow", slow), sleep=ctx.sleep("nap", 1)))
            await ctx.sleep("later", 1)

        await self.run_handler(handler)
        self.assertEqual(winners, ["sleep", "sleep"])

    async def test_a_cancelled_wait_takes_no_signal_in_a_replay(self) -> None:
        async def handler(ctx: Context) -> Any:
            return await race(cancels=True, wait=ctx.wait("go"), sleep=ctx.sleep("nap", 1)), await ctx.wait_any(["go", "stop"])

        ctx = TestContext()
        ctx.signal("go", 7, after=2)
        self.assertEqual(await self.run_handler(handler, ctx), (["sleep"], ("go", 7)))

    async def test_a_step_after_a_caught_error_has_its_own_name_and_key(self) -> None:
        keys = {}

        async def handler(ctx: Context) -> list[str]:
            current = {}

            def send() -> str:
                keys[current["item"]] = ctx.step_key
                if current["item"] == "bad":
                    raise ConnectionError
                return current["item"]

            sent = []
            for item in ("bad", "good"):
                current["item"] = item
                with suppress(ConnectionError):
                    sent.append(await ctx.step("send", send))
            await ctx.sleep("later", 1)
            return sent

        self.assertEqual(await self.run_handler(handler, ctx := TestContext()), ["good"])
        self.assertNotEqual(keys["bad"], keys["good"])
        self.assertEqual([entry.name for entry in ctx.steps], ["send#2", "later"])

    async def test_a_child_starts_after_its_delay(self) -> None:
        async def handler(ctx: Context) -> None:
            await ctx.sleep("first", "1d")
            await ctx.join(await ctx.spawn("one", child, "1h", delay="2h"))

        await self.run_handler(handler, ctx := TestContext(workers=[child]))
        self.assertEqual(ctx.elapsed, 27 * 3_600)
