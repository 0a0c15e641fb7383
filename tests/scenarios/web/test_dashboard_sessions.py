"""Sessions of the dashboard end by themselves: after a while without a click, and after a while in any case."""

from __future__ import annotations

import aiohttp
import pytest
from playwright.async_api import expect

from support import until
from support.clients.browser import chromium, needs_chromium, tab
from support.gateway import QUICK, Gateway

pytestmark = pytest.mark.scenario

IDLE = 10
LONGEST = 25
SETTINGS = f"{QUICK}\n[dashboard]\nsession_idle = {IDLE}\nsession_max = {LONGEST}\n"


class Visitor:
    """Somebody who logs in with the token, without a browser."""

    def __init__(self, gateway: Gateway, http: aiohttp.ClientSession) -> None:
        self._url = f"http://{gateway.admin}"
        self._token = (gateway.state / "token").read_text().strip()
        self._http = http

    async def log_in(self) -> None:
        headers = {"Origin": self._url}
        data = {"password": self._token}
        async with self._http.post(
            f"{self._url}/ui/login", data=data, headers=headers, allow_redirects=False
        ) as answer:
            assert answer.status == 303

    async def click(self) -> bool:
        """Go to a page, which counts as a sign of life; whether it was shown."""
        async with self._http.get(f"{self._url}/ui/plan", allow_redirects=False) as answer:
            return answer.status == 200

    async def is_in(self) -> bool:
        """Whether the session holds; asking for a file that there is not is no sign of life."""
        async with self._http.get(f"{self._url}/ui/_nicegui/none.js", allow_redirects=False) as answer:
            assert answer.status in {401, 404}
            return answer.status == 404


@needs_chromium
async def test_a_session_ends_without_a_click_and_in_any_case_and_an_open_page_says_so() -> None:
    jars = [aiohttp.CookieJar(unsafe=True) for _ in range(2)]
    async with (
        Gateway(toml=SETTINGS) as gateway,
        aiohttp.ClientSession(cookie_jar=jars[0]) as one,
        aiohttp.ClientSession(cookie_jar=jars[1]) as other,
        chromium() as browser,
        tab(browser) as window,
    ):
        await window.page.goto(f"http://{gateway.admin}/ui/login")
        await window.page.get_by_label("Password or admin token").fill(
            (gateway.state / "token").read_text().strip()
        )
        await window.page.get_by_role("button", name="Log in").click()
        await expect(window.page.get_by_role("navigation")).to_be_visible()
        idle = Visitor(gateway, one)
        busy = Visitor(gateway, other)
        await idle.log_in()
        await busy.log_in()
        assert await idle.is_in()
        assert await busy.click()

        async def idle_is_out() -> bool:
            assert await busy.click(), "who clicks stays in"
            return not await idle.is_in()

        await until(idle_is_out, every=0.5, what="the session without a click has ended")
        # A page that only stands open is no click: it goes back to the login by itself, and says why.
        await expect(window.page.get_by_role("alert")).to_contain_text("session has ended")

        async def busy_is_out() -> bool:
            return not await busy.click()

        await until(busy_is_out, every=0.5, what="the session of who clicks has ended too")
        assert not await busy.is_in()
        await busy.log_in()
        assert await busy.click()


@needs_chromium
async def test_an_open_page_turns_grey_without_its_gateway_and_goes_to_the_login_when_that_is_back() -> None:
    async with Gateway() as gateway, chromium() as browser, tab(browser) as window:
        page = window.page
        token = (gateway.state / "token").read_text().strip()
        await page.clock.install()
        await page.goto(f"http://{gateway.admin}/ui/")
        await page.get_by_label("Password or admin token").fill(token)
        await page.get_by_role("button", name="Log in").click()
        state = page.locator(".state")
        await expect(state).to_have_text("Healthy")
        await expect(page.get_by_role("link", name="Add the first node")).to_be_visible()
        await window.screenshot("dashboard-empty-dark-1360")
        await page.wait_for_load_state("networkidle")  # its scripts, too
        await gateway.terminate()
        await until(lambda: page.evaluate("!window.socket.connected"), what="the page knows")
        await page.get_by_role("button", name="Theme").click()
        await expect(page.locator(".top").get_by_role("alert")).to_contain_text("nothing was done")
        await page.clock.fast_forward("05:00")
        await expect(state).to_have_text("No data for 5 min")
        assert "stale" in (await page.locator("body").get_attribute("class") or "")
        await gateway.start()
        await expect(page.get_by_text("session has ended")).to_be_visible()
        await page.get_by_label("Password or admin token").fill(token)
        await page.get_by_role("button", name="Log in").click()
        await expect(page.get_by_role("heading", level=1)).to_contain_text("Overview")
        await expect(page.locator(".state")).not_to_be_empty()
