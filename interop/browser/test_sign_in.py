"""Signing in and out over TLS, where the browser speaks HTTP/2 and sends each cookie in a field of its own."""

import pathlib

from browser_case import BrowserCase
from playwright.async_api import expect


class SignIn(BrowserCase):
    broker_arguments = ("--auth-mode", "auto-tls")
    scheme = "https"

    async def asyncSetUp(self):
        await super().asyncSetUp()
        tls = pathlib.Path(self.broker.home, "data", "tls")
        self.admin_token = (tls / "bootstrap_admin.token").read_text().strip()
        self.environment["DANUBE_ADMIN_CA"] = str(tls / "ca.pem")
        self.environment["DANUBE_ADMIN_TOKEN"] = self.admin_token
        await self.page.goto("/topics")
        self.assertEqual(await self.page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol"), "h2")

    async def expect_page(self, title):
        await expect(self.page.get_by_role("heading", level=1)).to_have_text(title)

    async def sign_in(self, token):
        await self.expect_page("Sign in")
        await self.page.locator("[name=caller]").fill(token)
        await self.press("Sign in")
        await self.expect_page("Topics")

    async def test_a_user_with_a_theme_signs_in_and_out(self):
        await self.page.get_by_label("Theme").select_option("dark")
        await expect(self.page.locator("html")).to_have_attribute("data-theme", "dark")
        await self.page.goto("/topics")
        await self.sign_in(self.admin_token)
        await expect(self.page.locator("html")).to_have_attribute("data-theme", "dark")
        await self.press("Sign out")
        await self.page.goto("/topics")
        await self.expect_page("Sign in")
        self.assertEqual([cookie["name"] for cookie in await self.page.context.cookies()], ["theme"])

    async def test_a_user_signs_in_again_after_a_revocation(self):
        principal = ("--principal-type", "user", "--principal-name", "ann")
        await self.ctl("security", "bindings", "create", "ann", "--roles", "admin", *principal, "--scope", "cluster")
        token = await self.ctl("security", "tokens", "issue", "--subject", "ann", "--type", "user")
        await self.sign_in(token.strip())
        await self.ctl("security", "tokens", "revoke", "--subject", "ann", "--yes")
        await self.page.goto("/topics")
        await self.sign_in(self.admin_token)
        await expect(self.page.get_by_role("button", name="Sign out")).to_be_visible()
