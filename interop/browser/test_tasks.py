"""The Tasks section in a browser, with workers of the Python package."""

import asyncio
import logging
import os
import pathlib
import re
import sys
from urllib.parse import urlencode

from browser_case import BrowserCase
from playwright.async_api import expect
from scene import HOSTILE
from test_console import PHONE

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "python" / "src"))

from danube_tasks import Client, Context, worker  # noqa: E402

# The workers fail on purpose.
logging.getLogger("danube_tasks").setLevel(logging.CRITICAL)


class Tasks(BrowserCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.is_fixed = False
        self.release = asyncio.Event()

        @worker("emails", retries=1, backoff=0.05)
        async def send(ctx: Context) -> dict[str, str]:
            if not self.is_fixed:
                raise ValueError(ctx.data["error"])
            return {"receipt": HOSTILE}

        @worker("videos", concurrency=1)
        async def encode(ctx: Context) -> str:
            await ctx.progress("frame 40 of 100")
            await self.release.wait()
            return "encoded"

        @worker("refunds")
        async def refund(ctx: Context) -> str:
            if not ctx.resumed:
                await ctx.park("Refund 120 EUR?", yes_or_no=ctx.data == "yes or no")
            return f"answered {ctx.answer}"

        for queue in ("emails", "videos", "refunds"):
            await self.ctl("topics", "create", queue, "--intent", "task_queue")
        self.client = await self.enterAsyncContext(Client(self.broker.url))
        await self.enterAsyncContext(self.client.working(send, encode, refund))
        self.addCleanup(self.release.set)
        self.main = self.page.locator("main")

    async def test_a_queue_is_paused_and_resumed(self) -> None:
        await self.page.goto("/topics/default/videos")
        await self.page.get_by_role("button", name="Pause the topic").click()
        await expect(self.main).to_contain_text("nothing is delivered until the topic is resumed")
        task = await self.client.submit("videos", "clip")
        await self.page.get_by_role("link", name="workers", exact=True).click()
        await expect(self.page.get_by_label("Delivery status")).to_contain_text("Paused")
        await self.page.get_by_role("button", name="Resume the topic").click()
        await expect(self.page.get_by_role("button", name="Pause the subscription")).to_be_visible()
        self.release.set()
        self.assertEqual(await self.client.result(task, timeout=60), "encoded")

    async def test_workers_and_the_failing_queue_are_found(self) -> None:
        for number in range(3):
            await self.client.submit("videos", number)
            await self.client.submit("emails", {"error": "no customer"})
        await self.page.goto("/workers")
        await expect(self.page.locator("tbody tr")).to_have_count(1)
        for text in ("danube-tasks-python", "/default/emails", "/default/videos workers, 1 running", "Connected"):
            await expect(self.row(f"process {os.getpid()}")).to_contain_text(text)
        await self.page.goto("/topics?sort=failures")
        await expect(self.page.locator("tbody tr").first).to_contain_text(re.compile(r"/default/emails.*100%"))
        await self.follow("/default/emails")
        await expect(self.page.locator("figcaption")).to_contain_text(["Wait time", "Run time", "Failure rate 100%"])
        await self.inspect("topic-times")

    async def test_failed_tasks_are_explained_and_retried(self) -> None:
        errors = [f"no customer {number}" for number in range(4)] + [HOSTILE]
        tasks = [await self.client.submit("emails", {"to": "ann@example.com", "error": error}) for error in errors]
        await self.page.goto("/tasks")
        await self.open_tab("Failed")
        await expect(self.row("dead-lettered")).to_have_count(5)
        await expect(self.row(tasks[0])).to_contain_text("ValueError: no customer 0")
        await expect(self.tab("Failed")).to_have_text("Failed 5")
        await self.inspect("tasks-failed")
        await self.follow(tasks[4])
        await expect(self.page.locator(".timeline strong")).to_have_text(
            ["Submitted", "Attempt 1 failed", "Attempt 2 failed", "Dead-lettered"]
        )
        for text in ("raise ValueError(", HOSTILE, "ann@example.com"):
            await expect(self.main).to_contain_text(text)
        await self.inspect("task-failed")

        self.is_fixed = True
        await self.page.goto("/topics/default/emails-dlq/dead-letters")
        await expect(self.page.locator("section.group h2")).to_have_text(["ValueError: no customer …", f"ValueError: {HOSTILE}"])
        await self.inspect("dead-letters-by-cause")
        await self.press("Replay this group")
        await self.press("Confirm")
        await expect(self.main).to_contain_text("1 dead letter pending")

        await self.page.goto("/tasks?state=failed")
        await self.row(tasks[4]).get_by_role("button", name="Retry").click()
        await expect(self.page.locator(".notice.good")).to_contain_text(f"Retried {tasks[4]}")
        await expect(self.tab("Failed")).to_have_text("Failed 0")
        await self.open_tab("Done")
        await expect(self.row("done")).to_have_count(5)
        await self.inspect("tasks-done")
        await self.follow("/default/emails@9")
        await expect(self.main).to_contain_text('"receipt": "<script>')
        await self.inspect("task-done")

        # Without the queue's messages, only a failed task still has a payload: that of its dead letter.
        await self.ctl("topics", "purge", "emails", "--yes")
        await self.page.reload()
        await expect(self.main).to_contain_text("The payload is no longer stored")
        await self.page.goto(f"/tasks?id={tasks[2]}")
        await expect(self.main).to_contain_text('"error": "no customer 2"')
        await expect(self.main).to_contain_text("retried as a new task")
        await self.main.locator("dt:text-is('Retried as') + dd a").click()
        await expect(self.main.locator("dt:text-is('Retry of') + dd")).to_have_text(tasks[2])
        await expect(self.page.get_by_role("button", name="Retry")).to_have_count(0)

    async def test_a_queue_suggests_nothing_that_takes_its_tasks_and_shows_purged_ones(self) -> None:
        await self.ctl("topics", "create", "unattended", "--intent", "task_queue")
        task = await self.client.submit("unattended")
        await self.page.goto("/topics/default/unattended")
        await expect(self.main).to_contain_text("danube ctl tasks list --topic /default/unattended")
        await expect(self.main).not_to_contain_text("danube consume")
        await self.ctl("topics", "purge", "unattended", "--yes")
        await self.page.goto(f"/tasks?id={task}")
        await expect(self.main).to_contain_text("Purged: its queue was purged")

    async def test_a_blocked_task_is_retried(self) -> None:
        policy = ("--max-redelivery-count", "0", "--poison-policy", "block")
        await self.ctl("topics", "set-failure-policy", "emails", "-s", "workers", *policy)
        task = await self.client.submit("emails", {"error": "no customer"})
        await self.page.goto(f"/tasks?id={task}")
        await expect(self.page.locator(".because")).to_contain_text("blocked")
        self.is_fixed = True
        await self.press("Retry")
        await expect(self.main).to_contain_text('"receipt"')

    async def test_tasks_are_searched_watched_and_cancelled(self) -> None:
        running, waiting = [await self.client.submit("videos", {"file": name}) for name in ("a.mp4", "b.mp4")]
        parked = await self.client.submit("refunds", {"order": 7}, root="order-7")
        await self.page.goto("/tasks?limit=1")
        await self.follow("Show more")
        await expect(self.row(running)).to_contain_text("frame 40 of 100")
        await expect(self.row(parked)).to_contain_text("Refund 120 EUR?")
        await self.inspect("tasks-unfinished")

        # The worker at its concurrency needs no attention, but the approval does.
        await self.follow("Overview")
        await expect(self.page.locator(".chart", has_text="Backlog").locator("strong")).to_have_text("3")
        await expect(self.page.locator(".attention .what")).to_have_text(["/default/refunds"])
        await self.inspect("overview-parked")

        await self.follow("Tasks")
        await self.page.get_by_label("Queue").fill("nowhere")
        await self.press("Search")
        await expect(self.page.get_by_role("alert")).to_contain_text("/default/nowhere")
        await self.page.get_by_label("Queue").fill("vid")
        await self.press("Search")
        await self.follow("/default/videos")
        await expect(self.page.locator("tbody th a")).to_have_text([running, waiting])
        await self.row(waiting).get_by_role("button", name="Cancel").click()
        await self.press("Confirm")
        await self.open_tab("Cancelled")
        await expect(self.page.locator("tbody th a")).to_have_text([waiting])

        await self.page.get_by_label("Task ID").fill(" videos@0 ")
        await self.press("Search")
        await expect(self.page.locator(".timeline strong")).to_have_text(["Submitted", "Running", "Progress"])
        await expect(self.page.locator(".facts dt")).to_contain_text(["Worker", "Attempts", "Progress"])
        await self.inspect("task-running")
        self.release.set()
        await expect(self.main).to_contain_text("encoded")
        for query, status in [("queue=videos&id=0", 200), ("id=videos@99", 404), ("id=videos@x", 400), ("state=x", 400)]:
            self.assertEqual((await self.page.request.get(f"/tasks?{query}")).status, status, query)

    async def test_tabs_count_tasks_and_follow_changes(self) -> None:
        counts = self.page.locator(".tabs .count")
        await self.page.goto("/tasks?queue=videos")
        await expect(counts).to_have_text(["0"] * 12 + [""])
        await self.follow("Submit a task")
        await self.page.get_by_label("Message").fill('{"file": "a.mp4"}')
        await self.press("Submit")
        await self.client.submit("refunds", "in another queue")
        await self.client.submit("videos", "later", delay=3600)
        await expect(counts).to_have_text(["2", "0", "1", "0", "1", "0", "0", "0", "0", "0", "0", "0", ""])
        await asyncio.gather(*(self.client.submit("videos", number) for number in range(150)))
        await expect(counts).to_have_text(["152", "0", "1", "150", "1", "0", "0", "0", "0", "0", "0", "0", ""])
        self.release.set()
        await expect(counts).to_have_text(["1", "0", "0", "0", "1", "0", "0", "0", "0", "151", "0", "0", ""])

    async def test_tasks_are_found_by_key_and_shown_as_a_timeline(self) -> None:
        @worker("/default/search-the-web", concurrency=50, retries=1, backoff=0.05)
        async def search(ctx: Context) -> str:
            if ctx.data == 60:
                raise ValueError(f"/default/search-the-web@59 has found nothing in {HOSTILE}")
            return "found"

        await self.enterAsyncContext(self.client.working(search))
        root = await self.client.submit("refunds", "plan", key=HOSTILE)
        below = {"x-danube-parent-msg-id": root}
        for number in range(61):
            failed = await self.client.submit("search-the-web", number, root=root, key=f"tenant-{number % 2}", attributes=below)
        await self.page.goto(f"/tasks?root={root}")
        await expect(self.page.locator(".states a")).to_contain_text(["62 tasks", "1 parked", "1 dead-lettered", "60 done"])
        await expect(self.page.locator("tbody th[data-depth='1']")).to_have_count(61)
        await expect(self.row(root).locator("rect.parked")).to_have_count(1)
        await expect(self.row(failed).locator("rect.failed")).to_have_count(2)
        await expect(self.row(failed).locator("td.n")).to_have_text([re.compile(r"\d m?s$")] * 2)
        await self.inspect("tree")
        await self.page.locator(".states a", has_text="dead-lettered").click()
        await expect(self.page.locator("tbody th")).to_have_text([failed])

        await self.follow("/default/search-the-web@59")
        await expect(self.page.locator("h1")).to_have_text("/default/search-the-web@59")
        await self.follow("tenant-1")
        await expect(self.tab("All")).to_have_text("All 30")
        await self.page.get_by_label("Key").fill("tenant-0")
        await self.press("Search")
        await expect(self.tab("Done")).to_have_text("Done 30")

        await self.page.set_viewport_size(PHONE)
        for link in [self.tab("Failed"), self.page.get_by_role("link", name="Operations")]:
            await expect(link).to_be_in_viewport(ratio=1)
        await self.open_tab("Failed")
        await expect(self.page.locator("tbody th a")).to_have_text([failed])
        # However narrow its column is, an offset stays on one line.
        offset = self.page.locator("tbody th a").get_by_text("@60")
        squeezed = "end => { end.closest('th').style.cssText = 'flex: none; width: 1px'; return end.getClientRects().length; }"
        self.assertEqual(await offset.evaluate(squeezed), 1)
        await self.page.goto("/tasks?" + urlencode({"key": HOSTILE}))
        await expect(self.page.locator("tbody th a")).to_have_text([root])
        await self.inspect("tasks-by-key")

    async def test_an_inexact_search_leads_on(self) -> None:
        await self.client.submit("videos", {"file": "a.mp4"})
        for query, text in [
            ("queue=videos@0", "a.mp4"),
            ("queue=vid*", "/default/videos"),
            ("id=0", "task ID is a queue and an offset"),
            ("id=videos@9", "if the queue has partitions"),
        ]:
            await self.page.goto(f"/tasks?{query}")
            await expect(self.main).to_contain_text(text)

    async def test_parked_tasks_are_answered(self) -> None:
        tasks = [await self.client.submit("refunds", {"order": order}) for order in range(3)]
        await self.page.goto("/")
        await self.follow("Review and answer")
        await expect(self.row("Refund 120 EUR?")).to_have_count(3)
        for task, button in [(tasks[0], "Approve"), (tasks[1], "Reject")]:
            await self.row(task).get_by_role("button", name=button).click()
            await expect(self.page.locator(".notice.good")).to_contain_text(task)
        for path in ("/operations/tasks/resume?task=", "/tasks?id="):
            await self.page.goto(path + tasks[2])
            await expect(self.main).to_contain_text("Refund 120 EUR?")
            await expect(self.main).to_contain_text('"order": 2')
        await self.inspect("task-parked")
        await self.page.get_by_label("Another answer").fill("half")
        await self.press("Resume")
        results = [await self.client.result(task, timeout=60) for task in tasks]
        self.assertEqual(results, ["answered yes", "answered no", "answered half"])
        await self.wait_for_final_page()

        task = await self.client.submit("refunds", "yes or no")
        await self.page.goto(f"/tasks?id={task}")
        await expect(self.page.locator(".because")).to_contain_text("Refund 120 EUR?")
        await expect(self.page.get_by_label("Another answer")).to_have_count(0)
        await self.press("Reject")
        self.assertEqual(await self.client.result(task, timeout=60), "answered False")
        await self.wait_for_final_page()
        steps = ["Submitted", "Ran for", "Refund 120 EUR?", "Answered by console", "Attempt 1 succeeded", "Done"]
        await expect(self.page.locator("ol.timeline li")).to_contain_text(steps)
        await self.inspect("task-answered")

    async def test_schedules_are_added_and_removed(self) -> None:
        await self.ctl("tasks", "schedule", "videos", "cleanup", "--every", "6h")
        await self.page.goto("/tasks")
        await self.follow("Schedules")
        await self.follow("Add a schedule")
        for label, value in [("Topic", "emails"), ("Name", "digest"), ("Cron", "30 6 * * MON")]:
            await self.page.get_by_label(label).fill(value)
        await self.press("Schedule")
        await expect(self.row("digest")).to_contain_text("30 6 * * MON")
        await self.inspect("schedules")
        await self.row("cleanup").get_by_role("link", name="Remove").click()
        await self.press("Unschedule")
        await expect(self.page.locator("tbody th")).to_have_text(["digest"])
