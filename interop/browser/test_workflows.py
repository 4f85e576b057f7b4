"""Failed, deferred and held workflows."""

import asyncio
import logging
import pathlib
import sys

from browser_case import BrowserCase
from playwright.async_api import expect
from scene import HOSTILE

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "python" / "src"))

from danube_tasks import Client, Context, PermanentError, StepFailed, worker, workflow  # noqa: E402

# The workflows fail on purpose.
logging.getLogger("danube_tasks").setLevel(logging.CRITICAL)


def recommend() -> None:
    raise PermanentError(f"no model {HOSTILE}")


class Workflows(BrowserCase):
    async def stop_updates(self) -> None:
        """Each recheck of a held task would replace the elements that are being inspected."""
        await self.page.evaluate("window.dispatchEvent(new Event('pagehide'))")

    async def test_a_failure_is_read_and_retried_from_the_step_that_was_undone(self) -> None:
        keys = []
        may_ship = asyncio.Event()

        async def ship() -> str:
            if len(keys) == 1:
                raise ConnectionError("the carrier is down")
            await may_ship.wait()
            return "shipped"

        @worker("stock")
        async def release(ctx: Context[str]) -> None:
            pass

        @workflow("orders", retries=1, backoff=0.05)
        async def order(ctx: Context[str]) -> str:
            try:
                await ctx.step("recommend", recommend)
            except StepFailed:
                await ctx.patched("quiet")
            await ctx.defer("release", release, ctx.data, on=("failed", "cancelled"))
            await ctx.step("reserve", lambda: keys.append(ctx.step_key))
            return await ctx.step("ship", ship)

        client = await self.enterAsyncContext(Client(self.broker.url))
        await self.enterAsyncContext(client.working(order, release))
        self.addCleanup(may_ship.set)
        task = await client.submit(order, "a lamp")
        page = self.page
        await page.goto("/tasks?state=failed")
        await expect(self.row("dead-lettered")).to_contain_text("in step ship")
        await self.follow(str(task))
        await expect(page.get_by_role("heading", name="Error in step")).to_contain_text("ship")
        await expect(page.locator(".traceback").first).to_contain_text("raise ConnectionError")
        await expect(page.locator(".traceback").first).not_to_contain_text("/danube_tasks/")
        steps = page.locator(".timeline > li:has(.step)")
        await expect(steps).to_contain_text(["tolerated", "new code", "started", "reserve", "try 1 failed", "try 2 failed"])
        await expect(steps.filter(has=page.locator(".error"))).to_contain_text("ended the task")
        await self.inspect("workflow-failed")

        await self.press("Retry")
        await expect(page.get_by_role("alert")).to_contain_text("earlier steps may have been undone")
        await page.get_by_label("From step").fill("reserve")
        await page.get_by_label("New key").fill("reserve")
        await self.press("Retry")
        await expect(page.locator(".notice.good")).to_contain_text("Runs again: reserve, ship.")
        # The end of the task reloads the page, which removes that notice.
        may_ship.set()
        self.assertEqual(await client.result(task, timeout=60), "shipped")
        self.assertEqual(len(set(keys)), 2)
        await self.wait_for_final_page()

        await page.goto("/tasks?state=done&queue=stock")
        await self.follow("/default/stock@0")
        await expect(page.locator(".facts")).to_contain_text(f"Deferred by{task}")

    async def test_held_tasks_are_found_from_the_overview_and_accepted(self) -> None:
        name = "charge"

        @workflow("orders")
        async def order(ctx: Context[int]) -> int:
            await ctx.step(name, lambda: "paid")
            await ctx.wait("shipped")
            return ctx.data

        client = await self.enterAsyncContext(Client(self.broker.url))
        await self.enterAsyncContext(client.working(order))
        tasks = [await client.submit(order, number) for number in range(3)]
        page = self.page
        await page.goto("/tasks")
        await expect(self.tab("Parked")).to_have_text("Parked 3")
        name = "charge_card"
        for task in tasks:
            await client.signal(task, "shipped")
        await expect(self.tab("Held")).to_have_text("Held 3")

        await page.goto("/topics/default/orders")
        await expect(page.locator("main")).to_contain_text("no longer matches the steps of 3 tasks")
        await page.goto("/")
        await expect(page.locator("main")).to_contain_text("3 of them held")
        await self.follow("Review the change")
        reason = "would run charge_card, but has not reached its recorded charge"
        await expect(page.locator(".notice.warn")).to_contain_text(f"3 tasks: {reason}")
        await self.stop_updates()
        await self.inspect("held-tasks")

        await self.follow(str(tasks[0]))
        await expect(page.locator(".because")).to_contain_text(reason)
        await self.stop_updates()
        await self.inspect("held-task")
        await self.press("Accept …")
        await self.press("Confirm")
        self.assertEqual(await client.result(tasks[0], timeout=60), 0)
        await self.wait_for_final_page()
        await expect(page.locator(".timeline")).to_contain_text("Change accepted")

        await page.goto("/tasks?state=held")
        await self.follow("Review in /default/orders")
        await self.press("Accept all with this reason")
        await self.press("Confirm")
        await expect(page.locator(".notice.good")).to_contain_text("2 tasks")
        self.assertEqual([await client.result(task, timeout=60) for task in tasks], [0, 1, 2])
