"""A test case with a broker, a browser page on its console, and checks for any page."""

import asyncio
import os
import unittest

from axe_playwright_python.base import AXE_SCRIPT
from inspection import SERIOUS_VIOLATIONS, save_picture, set_look
from playwright.async_api import Locator, async_playwright, expect
from scene import Broker
from test_console import PATIENCE_MS, PHONE, WIDE


class BrowserCase(unittest.IsolatedAsyncioTestCase):
    broker_arguments: tuple[str, ...] = ()
    scheme = "http"

    async def asyncSetUp(self) -> None:
        # Debug mode, which the base class turns on, records a stack trace for every callback.
        asyncio.get_running_loop().set_debug(False)
        self.broker = await Broker.start(*self.broker_arguments)
        self.addAsyncCleanup(self.broker.close)
        self.environment = {"DANUBE_ADMIN_ENDPOINT": self.broker.admin_url, "HOME": self.broker.home}
        playwright = await async_playwright().start()
        self.addAsyncCleanup(playwright.stop)
        browser = await playwright.chromium.launch(executable_path=os.environ["DANUBE_CHROMIUM"], args=["--no-sandbox"])
        self.addAsyncCleanup(browser.close)
        # The browser does not know the CA that a broker has generated.
        console = f"{self.scheme}://{self.broker.listen[-1]}"
        self.page = await browser.new_page(base_url=console, viewport=WIDE, ignore_https_errors=True)
        self.page.set_default_timeout(PATIENCE_MS)
        errors: list[str] = []
        self.page.on("pageerror", lambda error: errors.append(str(error)))
        self.addCleanup(self.assertEqual, errors, [])

    async def danube(self, *words: str, **environment: str) -> str:
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            os.environ["DANUBE_BIN"], *words, env=self.environment | environment, stdout=pipe, stderr=pipe
        )
        out, err = await asyncio.wait_for(process.communicate(), PATIENCE_MS / 1000)
        self.assertEqual(process.returncode, 0, f"{words}: {err.decode()}")
        return out.decode()

    async def ctl(self, *words: str) -> str:
        return await self.danube("ctl", *words)

    def row(self, text: str) -> Locator:
        return self.page.get_by_role("row").filter(has_text=text)

    async def follow(self, link: str) -> None:
        await self.page.get_by_role("link", name=link, exact=True).first.click()
        await self.page.wait_for_load_state()

    def tab(self, name: str) -> Locator:
        return self.page.locator(".tabs a", has_text=name)

    async def open_tab(self, name: str) -> None:
        await self.tab(name).click()
        await self.page.wait_for_load_state()

    async def press(self, button: str) -> None:
        await self.page.get_by_role("button", name=button).click()
        await self.page.wait_for_load_state()

    async def wait_for_final_page(self) -> None:
        """Waits until a task's page has reloaded because the task has ended. The reload would interrupt a navigation."""
        await expect(self.page.locator("#live")).to_have_count(0)
        await self.page.wait_for_load_state()

    async def inspect(self, name: str) -> None:
        """Checks the page's width, its accessibility and that no text became markup."""
        self.assertEqual(await self.page.locator("main script, main img").count(), 0)
        await self.page.evaluate(AXE_SCRIPT)
        for look, size, scheme in [("phone-dark", PHONE, "dark"), ("wide", WIDE, "light")]:
            label = f"{name}-{look}"
            await set_look(self.page, size, scheme)
            await save_picture(self.page, label)
            self.assertLessEqual(await self.page.evaluate("document.documentElement.scrollWidth"), size["width"], label)
            self.assertEqual(await self.page.evaluate(SERIOUS_VIOLATIONS), [], label)
