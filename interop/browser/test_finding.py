"""Finding the tasks that wait for a person, paging through lists, and reading whole values."""

import json
import pathlib
import sys

from browser_case import BrowserCase
from playwright.async_api import expect
from scene import HOSTILE

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "python" / "src"))

from danube_tasks import Client, Context, worker, workflow  # noqa: E402


class Finding(BrowserCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.client = await self.enterAsyncContext(Client(self.broker.url))
        self.main = self.page.locator("main")

    async def download(self) -> bytes:
        response = await self.page.request.get(await self.page.get_by_role("link", name="Download").get_attribute("href"))
        self.assertEqual(response.headers["content-type"], "application/octet-stream")
        self.assertIn("attachment", response.headers["content-disposition"])
        return await response.body()

    async def test_approvals_are_found_behind_sleepers(self) -> None:
        @worker("orders")
        async def order(ctx: Context[str]) -> None:
            if ctx.data == "sleep":
                await ctx.sleep("cool off", "3d")
            elif ctx.data == "join":
                await ctx.join(await ctx.spawn_many("ship", "unattended", [1]))
            elif ctx.data == "ask":
                await ctx.park("Refund 120 EUR?")
            else:
                await ctx.wait(ctx.data)

        await self.ctl("topics", "create", "unattended", "--intent", "task_queue")
        await self.enterAsyncContext(self.client.working(order))
        tasks = [await self.client.submit(order, kind) for kind in ["sleep"] * 6 + ["join", "ask", "approval", HOSTILE]]
        listed = self.page.locator("tbody th a")
        await self.page.goto("/tasks?state=parked&limit=4")
        await expect(self.tab("Parked")).to_have_text("Parked 10")
        await expect(self.tab("Needs input")).to_have_text("Needs input 3")
        await expect(self.main).to_contain_text("The list is cut short after 4 tasks.")
        for link, page in [("Page through all", tasks[:4]), ("Next", tasks[4:8]), ("Next", tasks[8:])]:
            await self.follow(link)
            await expect(listed).to_have_text(page)
        await expect(self.main).to_contain_text("This is the last page.")

        await self.open_tab("Needs input")
        await expect(listed).to_have_text(tasks[7:])
        await expect(self.main).not_to_contain_text("cut short")
        await self.inspect("tasks-needing-input")
        await self.open_tab("Done")
        for signal, waiting in [("approval", [tasks[8]]), ("approv", []), (HOSTILE, [tasks[9]])]:
            await self.page.get_by_label("Awaited signal").fill(signal)
            await self.press("Search")
            await expect(listed).to_have_text(waiting)
        await self.page.goto("/tasks?queue=orders&cursor=x")
        await expect(self.page.get_by_role("alert")).to_contain_text("cursor must be")

    async def test_whole_values_are_shown_and_downloaded(self) -> None:
        plan = {"id": 2**64 + 1, "notes": [HOSTILE] * 10}
        answer = f"\n{HOSTILE}\n" + "The Danube begins in the Black Forest. " * 300
        picture = bytes(range(256)) * 8192

        @worker("writers")
        async def write(ctx: Context[int]) -> str:
            return answer

        @workflow("agents")
        async def agent(ctx: Context[None]) -> str:
            await ctx.step("plan", lambda: plan)
            await ctx.step("screenshot", lambda: picture)
            await ctx.join(await ctx.spawn_many("draft", write, [1]))
            for number in range(50):
                await ctx.step(f"check {number}", int)
            await ctx.wait("review")
            return answer

        await self.enterAsyncContext(self.client.working(write, agent))
        task = await self.client.submit(agent)
        await self.client.signal(task, "review", {"score": 0.1})
        await self.client.result(task, timeout=60)
        await self.page.goto(f"/tasks?id={task}")
        await self.follow("Show all steps")
        timeline = self.page.url
        shown = self.main.locator("pre.payload, pre.dump")

        async def open_value(step: str) -> None:
            await self.page.goto(timeline)
            await self.page.locator(".timeline > li", has_text=step).get_by_role("link", name="Whole value").click()
            await self.page.wait_for_url("**/tasks/value?*")

        await self.follow("Whole result")
        await expect(shown).to_have_js_property("textContent", answer)
        await open_value("Spawn draft")
        self.assertEqual(await shown.text_content(), answer)
        await open_value("Signal review")
        self.assertEqual(await shown.text_content(), '{\n  "score": 0.1\n}')
        await open_value("Step plan")
        self.assertEqual(await shown.text_content(), json.dumps(plan, indent=2))
        self.assertEqual(json.loads(await self.download()), plan)
        await self.inspect("step-value")

        await open_value("Step screenshot")
        await self.follow("Last")
        await expect(self.main).to_contain_text("Part 128 of 128")
        await expect(shown).to_contain_text("1ffff0  f0 f1")
        self.assertTrue(await self.download() == picture)
        for query, status in [("", 400), (f"id={task}&position=x", 400), (f"id={task}&position=999", 404)]:
            self.assertEqual((await self.page.request.get(f"/tasks/value?{query}")).status, status, query)
