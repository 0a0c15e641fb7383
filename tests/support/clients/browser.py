"""Chromium for tests: pages, screenshots for whoever wants them, axe-core."""

from __future__ import annotations

import re
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import pytest
from playwright.async_api import Browser, BrowserContext, Error, Page, async_playwright, expect

from support import TEST_TIMEOUT, until

ROOT = Path(__file__).parents[3]
SCREENSHOTS = ROOT / ".cache" / "screenshots"
"""Pages are photographed once you have made this folder. Nothing is asserted of the pictures, and they take long."""
AXE = ROOT / "tests" / "js" / "node_modules" / "axe-core" / "axe.min.js"
CHROMIUM = shutil.which("chromium-headless-shell")
"""Chromium without its windows: it starts in a third of the time."""
DEAF = Path(__file__).with_name("deafchromium.py")
OPTIONS = ("--no-sandbox", "--disable-gpu", "--disable-software-rasterizer", "--js-flags=--max-opt=1")
"""A page lives for seconds here, so the optimising compilers would cost more than they save."""
IN_TRANSITION = ".q-dialog[aria-modal=false], [class*=-enter-active], [class*=-leave-active]"
"""A dialog that is opening or closing: it is half transparent, or has lost its title already."""
WIDE = (1360, 900)
PHONE = (390, 844)
THEMES: tuple[Literal["dark", "light"], ...] = ("dark", "light")

expect.set_options(timeout=1000 * TEST_TIMEOUT)

needs_chromium = pytest.mark.skipif(
    CHROMIUM is None, reason="there is no Chromium; apt-get install chromium-headless-shell"
)


@asynccontextmanager
async def chromium() -> AsyncIterator[Browser]:
    """One browser process."""
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=DEAF, args=OPTIONS)
        try:
            yield browser
        finally:
            await browser.close()


@dataclass
class Tab:
    """One page of one browser context, and what went wrong in it."""

    page: Page
    context: BrowserContext
    theme: Literal["dark", "light"] = "dark"
    faults: list[str] = field(default_factory=list)
    hosts: set[str] = field(default_factory=set)

    async def screenshot(self, name: str) -> None:
        """Keep a picture of the whole page."""
        if not SCREENSHOTS.is_dir():
            return
        await self.page.screenshot(path=SCREENSHOTS / f"{name}.png", full_page=True)

    async def screenshots(self, name: str) -> None:
        """Pictures of the page as it is now, dark and light, wide and as on a phone; it is as before afterwards."""
        if not SCREENSHOTS.is_dir():
            return
        size = self.page.viewport_size or {"width": WIDE[0], "height": WIDE[1]}
        for theme in THEMES:
            await self.page.emulate_media(color_scheme=theme)
            for width, height in ((size["width"], size["height"]), PHONE):
                await self.page.set_viewport_size({"width": width, "height": height})
                await self.screenshot(f"{name}-{theme}-{width}")
            await self.page.set_viewport_size(size)
        await self.page.emulate_media(color_scheme=self.theme)

    async def axe(self) -> list[str]:
        """What axe-core finds wrong, one sentence each. Skips where it is not installed."""
        if not AXE.is_file():
            pytest.skip("axe-core is not installed; `make setup` does it")
        await expect(self.page.locator(IN_TRANSITION)).to_have_count(0)
        if not await self.page.evaluate("'axe' in window"):
            await self.page.evaluate(AXE.read_text("utf-8"))
        report: dict[str, Any] = await self.page.evaluate("axe.run({resultTypes: ['violations']})")
        return [
            f"{rule['id']}: {rule['help']}: {node['html'][:160]}"
            for rule in report["violations"]
            for node in rule["nodes"]
        ]


@asynccontextmanager
async def tab(
    browser: Browser,
    *,
    size: tuple[int, int] = WIDE,
    theme: Literal["dark", "light"] = "dark",
    **options: Any,
) -> AsyncIterator[Tab]:
    """A new window with cookies of its own. Faults of scripts and refused requests are collected."""
    width, height = size
    context = await browser.new_context(
        viewport={"width": width, "height": height}, color_scheme=theme, reduced_motion="reduce", **options
    )
    context.set_default_timeout(1000 * TEST_TIMEOUT)
    page = await context.new_page()
    found = Tab(page, context, theme)
    page.on("pageerror", lambda error: found.faults.append(f"script: {error}"))
    page.on(
        "console",
        lambda message: found.faults.append(f"console: {message.text}") if message.type == "error" else None,
    )
    page.on("request", lambda request: found.hosts.add(re.sub(r"^\w+://([^/]*)/?.*", r"\1", request.url)))
    try:
        yield found
    except BaseException:
        print(f"{page.url} had the faults {found.faults}")
        raise
    finally:
        await context.close()


async def open_at(page: Page, url: str) -> None:
    """A page of the dashboard once it is there and has been shown its first look."""
    await page.goto(url)
    await expect(page.get_by_role("heading", level=1)).to_be_visible()
    await is_live(page)


async def is_live(page: Page) -> None:
    """Wait until a page of the dashboard has its connection: what is typed before is not heard of."""
    await expect(page.locator(".state")).not_to_be_empty()

    async def connected() -> bool:
        with suppress(Error):  # the browser is still on its way there
            return bool(await page.evaluate("window.did_handshake"))
        return False

    await until(connected, what="the page is connected", every=0.1)
