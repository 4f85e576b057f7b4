"""A tenant manages its namespace in the console and the shell, and sees nothing of another tenant."""

import pathlib

from browser_case import BrowserCase
from playwright.async_api import expect


class Tenant(BrowserCase):
    broker_arguments = ("--auth-mode", "auto-tls")

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        tls = pathlib.Path(self.broker.home, "data", "tls")
        self.environment["DANUBE_ADMIN_CA"] = str(tls / "ca.pem")
        self.environment["DANUBE_ADMIN_TOKEN"] = (tls / "bootstrap_admin.token").read_text().strip()
        for namespace in ("shop", "globex"):
            queue = f"/{namespace}/jobs"
            await self.ctl("namespaces", "create", namespace)
            await self.ctl("topics", "create", queue, "--intent", "task_queue")
            await self.ctl("topics", "create-subscription", queue, "-s", "workers")
            await self.ctl("topics", "publish", queue, "-m", "refund")
            await self.ctl("tasks", "park", f"{queue}@0", "--reason", "Above the limit")
            await self.ctl("tasks", "schedule", queue, "yearly", "--cron", "0 0 1 7 *")
            await self.ctl("schemas", "register", f"{namespace}/ids", "--schema-type", "string")

    async def token(self, role: str) -> str:
        """Returns the token of a user who has `role` on the namespace `shop`."""
        user = f"shop-{role}"
        principal = ("--principal-type", "user", "--principal-name", user)
        scope = ("--scope", "namespace", "--resource", "shop")
        await self.ctl("security", "bindings", "create", user, "--roles", role, *principal, *scope)
        return (await self.ctl("security", "tokens", "issue", "--subject", user, "--type", "user")).strip()

    async def test_the_console_shows_and_changes_only_its_namespace(self) -> None:
        await self.page.goto("/")
        await self.page.locator("[name=caller]").fill(await self.token("admin"))
        await self.press("Sign in")
        sections = ["Overview", "Topics", "Tasks", "Workers", "Schemas", "Namespaces", "Operations"]
        await expect(self.page.locator(".top nav a")).to_have_text(sections)
        await self.inspect("tenant-overview")

        lists = ["/", "/topics", "/topics/new", "/tasks", "/tasks?queue=job", "/tasks/schedules", "/schemas", "/namespaces"]
        tabs = ["", "/messages", "/messages/0", "/settings", "-dlq/dead-letters", "/subscriptions/workers"]
        objects = ["/topics/{}/jobs" + tab for tab in tabs] + ["/tasks?id=/{}/jobs@0", "/schemas/{}%2Fids", "/namespaces/{}"]
        for path in lists + [path.format("shop") for path in objects]:
            response = await self.page.goto(path)
            text = await self.page.locator("main").inner_html()
            self.assertEqual((response.status, "shop" in text, "globex" in text), (200, True, False), f"{path}: {text}")
        for path in ["/cluster", "/access"] + [path.format(name) for path in objects for name in ("globex", "absent")]:
            self.assertEqual((await self.page.goto(path)).status, 403, path)
        await self.page.goto("/operations/tasks/resume?task=/globex/jobs@0")
        await expect(self.page.locator("main")).not_to_contain_text("Above the limit")
        await self.press("Resume")
        await expect(self.page.get_by_role("alert")).to_contain_text("lacks ReadPayload")

        await self.follow("Tasks")
        await expect(self.tab("Parked")).to_have_text("Parked 1")
        await expect(self.page.locator("footer a")).to_have_text(["health"])
        await self.open_tab("Schedules")
        await self.follow("Add a schedule")
        for label, value in [("Topic", "jobs"), ("Name", "digest"), ("Cron", "0 0 2 7 *")]:
            await self.page.get_by_label(label).fill(value)
        await self.press("Schedule")
        await expect(self.row("digest")).to_contain_text("/shop/jobs")

        await self.page.goto("/tasks?id=jobs@0")
        await self.press("Approve")
        await expect(self.page.locator("ol.timeline")).to_contain_text("Answered by user:shop-admin")
        await expect(self.page.locator(".because")).to_contain_text("waiting")
        await self.follow("Schemas")
        await self.follow("Register a schema")
        await self.page.get_by_label("Subject").fill("shop/notes")
        await self.page.get_by_label("Schema type").select_option("string")
        await self.press("Register")
        await expect(self.page.locator("tbody th")).to_have_text(["shop/ids", "shop/notes"])
        await self.page.goto("/topics/new")
        await self.page.get_by_label("Name").fill("notes")
        await self.page.get_by_text("Task queue").click()
        await self.page.get_by_text("More", exact=True).click()
        await self.page.get_by_label("Schema").select_option("shop/notes")
        await self.press("Create the topic")
        await expect(self.page.get_by_role("heading", level=1)).to_have_text("/shop/notes")
        await self.inspect("tenant-topic")
        await self.press("Sign out")
        await expect(self.page.get_by_role("heading", level=1)).to_have_text("Sign in")

    async def test_the_shell_completes_only_its_names(self) -> None:
        for role, subjects in [("admin", ["shop/ids"]), ("producer", [])]:
            shell = {"DANUBE_ADMIN_TOKEN": await self.token(role), "DANUBE_COMPLETE": "bash", "_CLAP_COMPLETE_INDEX": "4"}
            for command, names in [
                ("topics publish", ["/shop/jobs", "/shop/jobs-dlq"]),
                ("namespaces topics", ["shop"]),
                ("schemas versions", subjects),
            ]:
                offered = await self.danube("--", "danube", "ctl", *command.split(), "", **shell)
                self.assertEqual([word for word in offered.split() if not word.startswith("-")], names, f"{role}: {command}")
