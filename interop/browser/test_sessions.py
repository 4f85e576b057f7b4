"""Named tasks and their successors."""

import logging
import pathlib
import sys

from browser_case import BrowserCase
from playwright.async_api import expect
from scene import HOSTILE

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "python" / "src"))

from danube_tasks import Client, Context, workflow  # noqa: E402

# A signal is left on purpose.
logging.getLogger("danube_tasks").setLevel(logging.CRITICAL)

NAME = f"a/b@17 %2F {HOSTILE}"


@workflow("chat")
async def chat(ctx: Context[int]) -> None:
    if ctx.data == 0:
        await ctx.defer("release", "cleanup", "the sandbox", on="done")
    await ctx.wait("message")
    if ctx.data == 0:
        return await ctx.continue_with(1)


class Sessions(BrowserCase):
    async def search(self, text: str) -> None:
        await self.page.goto("/tasks")
        await self.page.get_by_label("Task ID, name or tree").fill(text)
        await self.press("Search")

    async def test_a_session_is_found_by_its_name_and_followed_to_its_first_task(self) -> None:
        client = await self.enterAsyncContext(Client(self.broker.url))
        first = await client.submit(chat, 0, task_name=NAME)
        for name in ["message", "message", HOSTILE]:
            await client.signal(chat.named(NAME), name, "hello")
        async with client.working(chat):
            await client.result(first, timeout=60)
        page = self.page
        steps = page.locator(".timeline > li:has(.step)")
        for text in [f"chat@name:{NAME}", NAME]:
            await self.search(text)
            await expect(page.get_by_role("heading", level=1)).to_have_text(f"/default/chat@name:{NAME}")
        await expect(page.locator(".notice.warn")).to_contain_text(f'without taking these signals: 1 "{HOSTILE}"')
        await expect(steps.filter(has_text="Took over")).to_contain_text(str(first))
        await expect(steps.filter(has_text="inherited")).to_contain_text("started")
        await page.evaluate("window.dispatchEvent(new Event('pagehide'))")
        await self.inspect("session")

        await self.follow(str(first))
        await expect(steps).to_contain_text(["passed on", "Continued as /default/chat@1"])
        await self.follow(NAME)
        await expect(page.locator(".facts").first).to_contain_text("First task")

        await client.submit("orders", 0, task_name=NAME)
        await self.search(NAME)
        await expect(self.row(NAME[:10])).to_have_count(2)
        await self.inspect("tasks-named")
