"""What the tests need to check a page's accessibility, and to save pictures of it."""

import os
from pathlib import Path
from typing import Literal

from playwright.async_api import Page, ViewportSize

#: Filters in the page, because copying axe's whole report to Python is slow.
SERIOUS_VIOLATIONS = """async () => {
    const report = await axe.run(document, {resultTypes: ['violations']});
    return report.violations.filter(rule => ['serious', 'critical'].includes(rule.impact));
}"""


def picture_path(name: str) -> Path | None:
    """Returns None unless DANUBE_PICTURES names a folder. Pictures are slow to take, and no test reads them."""
    folder = os.environ.get("DANUBE_PICTURES")
    return Path(folder, f"{name}.png") if folder else None


async def set_look(page: Page, size: ViewportSize, scheme: Literal["light", "dark"]) -> None:
    await page.set_viewport_size(size)
    await page.emulate_media(color_scheme=scheme)
    await page.evaluate("new Promise(requestAnimationFrame)")


async def save_picture(page: Page, name: str) -> None:
    await page.wait_for_load_state()
    if path := picture_path(name):
        await page.screenshot(path=path, full_page=True, animations="disabled")
