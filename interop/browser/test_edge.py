"""The Edge and Lakehouse pages of an edge whose cluster is down."""

import socket

from browser_case import BrowserCase
from playwright.async_api import expect


class Edge(BrowserCase):
    async def asyncSetUp(self) -> None:
        # A port that is reserved, and refuses connections.
        cluster = self.enterContext(socket.socket())
        cluster.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{cluster.getsockname()[1]}"
        self.broker_arguments = ("--mode", "edge", "--edge-name", "plant", "--cloud-endpoint", url, "--mqtt-addr", "127.0.0.1:0")
        await super().asyncSetUp()

    async def test_the_backlog_and_the_export_lag_are_shown(self) -> None:
        main = self.page.locator("main")
        await self.ctl("topics", "create", "/plant/orders", "--intent", "event_stream")
        await self.ctl("topics", "create-subscription", "/plant/orders", "-s", "lakehouse")
        await self.page.goto("/broker")
        await self.open_tab("Edge")
        await expect(main).to_contain_text("Not connected")
        await self.ctl("topics", "publish", "/plant/orders", "-m", "one")
        await expect(main).to_contain_text("1 message,")
        await self.inspect("edge-offline")
        await self.open_tab("Lakehouse")
        await expect(main).to_contain_text("1 message is not yet committed")
        await expect(self.row("/plant/orders")).to_be_visible()
        await self.inspect("lakehouse-lag")
