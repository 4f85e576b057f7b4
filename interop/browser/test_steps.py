"""The steps, the live output and the signal form on a task's page."""

import asyncio
import logging
import pathlib
import sys

from browser_case import BrowserCase
from playwright.async_api import expect
from scene import HOSTILE

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "python" / "src"))

from danube_tasks import Client, Context, PermanentError, worker  # noqa: E402

# The workers fail on purpose.
logging.getLogger("danube_tasks").setLevel(logging.CRITICAL)

# Notes the state of the Approve button at the moment when the second question appears.
NOTE_NEW_BUTTON = """() => new MutationObserver(() => {
  if (document.querySelector(".because").textContent.includes("9000")) {
    window.wasDisabled ??= document.querySelector(".why button").disabled;
  }
}).observe(document.getElementById("live"), { childList: true })"""


class Steps(BrowserCase):
    async def test_a_question_that_takes_the_place_of_another_is_not_approved_at_once(self) -> None:
        @worker("refunds")
        async def refund(ctx: Context[None]) -> str:
            if not ctx.resumed:
                await ctx.park("Refund 20 EUR?", yes_or_no=True)
            if ctx.answer:
                await ctx.park("Refund 9000 EUR?", yes_or_no=True)
            return "rejected"

        client = await self.enterAsyncContext(Client(self.broker.url))
        await self.enterAsyncContext(client.working(refund))
        task = await client.submit(refund, None)
        page = self.page
        await page.goto(f"/tasks?id={task}")
        await expect(page.locator(".because")).to_contain_text("Refund 20 EUR?")
        await page.evaluate(NOTE_NEW_BUTTON)
        await client.resume(task, True)
        await expect(page.locator(".because")).to_contain_text("Refund 9000 EUR?")
        self.assertIs(await page.evaluate("window.wasDisabled"), True)
        await self.press("Reject")
        self.assertEqual(await client.result(task, timeout=60), "rejected")

    async def test_a_task_is_followed_from_its_fan_out_to_its_signal(self) -> None:
        may_answer, may_emit, may_fail = asyncio.Event(), asyncio.Event(), asyncio.Event()

        @worker("search", concurrency=8)
        async def search(ctx: Context[int]) -> str:
            await may_answer.wait()
            if ctx.data == 6:
                raise PermanentError("the source is gone")
            return f"answer {ctx.data}"

        @worker("research", retries=1, backoff=0.05)
        async def research(ctx: Context[str]) -> str:
            async def write() -> str:
                await may_emit.wait()
                if ctx.attempt == 1:
                    await ctx.emit(f"first draft {HOSTILE}\u202e")
                    await may_fail.wait()
                    raise ConnectionError("the model is down")
                await ctx.emit("The Danube begins in the Black Forest.")
                return "text " * 100

            await ctx.step("plan", lambda: [HOSTILE])
            await ctx.join(await ctx.spawn_many("ask", search, range(8)), return_errors=True)
            await ctx.step("write", write)
            signal = await ctx.wait_any(["approval", "veto"], timeout="3d")
            return f"{signal.name} is {signal.value!r}"

        client = await self.enterAsyncContext(Client(self.broker.url))
        await self.enterAsyncContext(client.working(search, research))
        for event in (may_answer, may_emit, may_fail):
            self.addCleanup(event.set)
        task = await client.submit(research, "the Danube")
        page = self.page
        await page.goto(f"/tasks?id={task}")
        await expect(page.locator(".because")).to_contain_text('waiting for 8 children of "ask"')
        await expect(page.locator(".because .chip.calm")).to_contain_text("parked")
        await expect(page.locator("main").get_by_role("button")).to_have_text(["Cancel …"])

        await page.evaluate("window.isSamePage = true")
        may_answer.set()
        may_emit.set()
        text = page.locator("#output samp")
        await expect(text).to_have_text(f"first draft {HOSTILE}\\u{{202e}}")
        self.assertEqual(await page.locator("main script, main img").count(), 0)
        may_fail.set()
        await expect(text).to_have_text("The Danube begins in the Black Forest.")
        await expect(page.get_by_role("combobox", name="Signal").locator("option")).to_have_text(["approval", "veto"])
        await expect(text).to_have_text("The Danube begins in the Black Forest.")
        self.assertTrue(await page.evaluate("window.isSamePage"))
        await expect(page.locator("main").get_by_role("button")).to_have_text(["Cancel …", "Send"])
        await expect(page.locator(".timeline .step")).to_have_text(
            ["Step plan", "Spawn ask", "Join ask failed", "Step write", "Timer approval|veto"]
        )
        await expect(page.locator(".timeline")).to_contain_text("8 children on /default/search: 1 dead-lettered, 7 done")
        await expect(page.locator(".children li").first).to_contain_text("the source is gone")
        await expect(page.locator(".children a").first).to_have_text("/default/search@6")
        await self.inspect("task-steps")

        await page.get_by_role("combobox", name="Signal").select_option("veto")
        await page.get_by_label("Value").fill("No")
        await self.press("Send")
        await expect(page.get_by_role("alert")).to_contain_text("not JSON")
        await page.get_by_label("Value").fill("no")
        await self.press("Signal")
        self.assertEqual(await client.result(task, timeout=60), "veto is False")
        await expect(page.locator(".because")).to_contain_text("done")
        await expect(text).to_have_text("The Danube begins in the Black Forest.")
