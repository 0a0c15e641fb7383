"""The dashboard in a real browser, on a real gateway with real traffic. These cases change nothing."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from datetime import datetime, timedelta
from typing import Literal

import aiohttp
import pytest
from playwright.async_api import Page, expect

from support import until
from support.clients.browser import PHONE, THEMES, is_live, needs_chromium, open_at, tab
from support.clients.dashboard import (
    FOCUSED,
    HOSTILE,
    OPERATOR,
    VIEWER,
    Dashboard,
    arrives,
    busy_pool,
)
from support.gateway import QUICK, Gateway
from support.sharing import ON_FILE_LOOP, per_file

pytestmark = [pytest.mark.scenario, needs_chromium, ON_FILE_LOOP]

DESK = (1280, 900)
SCROLLING = (
    "[...document.querySelectorAll('.tablebox')].filter(box => box.scrollWidth > box.clientWidth).length"
)
LAYOUT_FAULTS = """() => {
  const all = (selector) => [...document.querySelectorAll(selector)];
  const box = (element) => element.getBoundingClientRect();
  const below = (element) => Math.round(box(element.closest(".card")).bottom - box(element).bottom);
  const faults = {
    "sparklines are at different heights": new Set(all(".trend").map(below)).size !== 1,
    "a chart does not fill its card": all(".plot").some((plot) => below(plot) > 20),
    "a legend overlaps its chart": all(".legend").some((one) => box(one).bottom > box(one.nextElementSibling).top),
    "something is cut off": all(".events, .tile, .pool .tablebox").some(
      (one) => one.scrollHeight > one.clientHeight + 1 || one.scrollWidth > one.clientWidth + 1),
    "a node takes too much space": all(".pool tbody tr").some((row) => box(row).height > innerHeight / 5),
  };
  return Object.keys(faults).filter((fault) => faults[fault]);
}"""
PATHS = {
    "overview": "/ui/",
    "alerts": "/ui/alerts",
    "add": "/ui/add",
    "nodes": "/ui/nodes",
    "node": "/ui/nodes/iri-1",
    "clients": "/ui/clients",
    "keys": "/ui/keys",
    "key": "/ui/keys/acme",
    "policy": "/ui/policy",
    "plan": "/ui/plan",
    "events": "/ui/events",
    "cache": "/ui/cache",
    "cluster": "/ui/cluster",
    "registrations": "/ui/registrations",
    "search": "/ui/search",
}


@per_file
async def dashboard() -> AsyncIterator[Dashboard]:
    async with busy_pool() as (_, dashboard):
        yield dashboard


async def test_every_page_is_complete_in_both_themes_and_on_a_phone_and_contacts_no_other_host(
    dashboard: Dashboard,
) -> None:
    async with dashboard.logged_in(size=DESK, theme="dark", bypass_csp=True) as window:
        page = window.page
        for name, path in PATHS.items():
            await open_at(page, dashboard.url + path)
            title = await page.title()
            assert title == await page.get_by_role("heading", level=1).inner_text() + " · nodegate"
            if name in {"nodes", "node", "policy"}:
                await expect(page.locator("tbody tr").first).to_be_visible()
            assert await page.evaluate("window.pwned") is None, name  # one of the nodes tries it
            await in_theme(page, "dark")
            await window.screenshot(f"dashboard-{name}-dark-1280")
            for width in (1024, DESK[0]):
                await page.set_viewport_size({"width": width, "height": DESK[1]})
                assert await page.evaluate(SCROLLING) == 0, f"at {width} px a table of {name} is too wide"
            assert await window.axe() == [], name
            await in_theme(page, "light")
            await page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
            wide = await page.evaluate("document.documentElement.scrollWidth")
            assert wide <= PHONE[0], f"{name} is {wide} px wide"
            for current in await page.locator(".menu [aria-current]").all():
                await expect(current).to_be_in_viewport(ratio=0.9)
            await window.screenshot(f"dashboard-{name}-light-390")
            assert await window.axe() == [], name
            await page.set_viewport_size({"width": DESK[0], "height": DESK[1]})
        assert window.faults == []
        assert window.hosts == {dashboard.gateway.admin}


async def test_the_overview_shows_each_node_and_keeps_its_layout_at_both_widths(dashboard: Dashboard) -> None:
    async with dashboard.logged_in(bypass_csp=True) as window:
        page = window.page
        rows = page.get_by_role("table", name="Nodes of pool main").locator("tbody tr")
        await expect(rows).to_have_count(6)
        await expect(rows.first).to_contain_text(re.compile(r"dead\s*down"))
        for label, value in (("Lag", r"\d"), ("Latency", r"\d m?s"), ("Error rate", "%"), ("Traffic", "%")):
            cells = rows.locator(f"td[data-label='{label}']")
            await expect(cells.filter(has_text=re.compile(value)).first).to_be_visible()
        await expect(page.locator(".tile", has_text="Cache hit rate")).to_contain_text(
            "no cacheable calls yet"
        )
        await expect(page.locator(".plot svg")).to_have_count(5)
        await page.evaluate("document.fonts.ready")

        for width, height in ((1440, 900), PHONE):
            await page.set_viewport_size({"width": width, "height": height})
            for theme in THEMES:
                await in_theme(page, theme)
                assert await window.axe() == [], (width, theme)
            assert await page.evaluate(LAYOUT_FAULTS) == [], width

        await page.get_by_role("button", name="errors", exact=True).click()
        await expect(page.get_by_role("button", name="errors", exact=True, pressed=False)).to_be_visible()
        await open_at(page, f"{dashboard.url}/ui/nodes")
        box = await page.locator("tbody tr", has_text="iri-1").bounding_box()
        assert box is not None
        assert box["height"] < PHONE[1] / 5
        assert window.faults == []


async def in_theme(page: Page, theme: Literal["dark", "light"]) -> None:
    """The device asks for a theme, and the page has followed."""
    await page.emulate_media(color_scheme=theme)
    is_dark = "document.body.classList.contains('body--dark')"
    await until(
        lambda: page.evaluate(is_dark if theme == "dark" else f"!{is_dark}"), what=f"the page is {theme}"
    )


async def test_the_login_page_is_whole_without_any_script(dashboard: Dashboard) -> None:
    async with tab(dashboard.browser, java_script_enabled=False) as window:
        await window.page.goto(dashboard.url)
        await expect(window.page.get_by_label("Password or admin token")).to_be_focused()
        await window.screenshot("dashboard-login-dark-1360")
    async with tab(dashboard.browser, size=PHONE, theme="light", bypass_csp=True) as window:
        await window.page.goto(dashboard.url)
        await window.screenshot("dashboard-login-light-390")
        assert await window.axe() == []


async def test_the_pages_own_policy_lets_their_scripts_run_and_no_others(dashboard: Dashboard) -> None:
    async with dashboard.logged_in("/ui/nodes") as window:
        await expect(window.page.locator("tbody tr").first).to_be_visible()
        assert window.faults == []
        await window.page.evaluate(
            "() => { const s = document.createElement('script'); s.textContent = 'window.pwned = 1';"
            " document.body.append(s); const i = document.createElement('img'); i.setAttribute('onerror', 'window.pwned = 1');"
            " i.src = 'x'; document.body.append(i); }"
        )
        await until(
            lambda: any("Content Security Policy" in fault for fault in window.faults), what="it is refused"
        )
        assert await window.page.evaluate("window.pwned") is None


async def test_a_wrong_password_shows_an_error_and_the_right_one_leads_to_the_page(
    dashboard: Dashboard,
) -> None:
    async with tab(dashboard.browser) as window:
        page = window.page
        await page.goto(f"{dashboard.url}/ui/nodes/iri-2")
        await page.get_by_label("Password or admin token").fill("not this one")
        await page.get_by_role("button", name="Log in").click()
        await expect(page.get_by_role("alert")).to_contain_text("neither a password")
        await page.get_by_label("Password or admin token").fill(dashboard.gateway.token)
        await page.get_by_role("button", name="Log in").click()
        await arrives(page, "iri-2")
        cookies = await window.context.cookies()
        assert [(one["httpOnly"], one["sameSite"], one["path"]) for one in cookies] == [
            (True, "Strict", "/ui")
        ]
        assert await page.evaluate("document.cookie") == ""
        await page.get_by_role("button", name="Log out").click()
        await expect(page.get_by_role("button", name="Log in")).to_be_visible()
        await page.go_back()
        await expect(page.get_by_role("button", name="Log in")).to_be_visible()


async def test_a_viewer_sees_everything_and_can_change_nothing(dashboard: Dashboard) -> None:
    async with dashboard.logged_in("/ui/nodes", password=VIEWER) as window:
        page = window.page
        await expect(page.locator(".top")).to_contain_text("read-only")
        await expect(page.get_by_role("link", name="iri-1")).to_be_visible()
        await expect(page.get_by_role("button", name=re.compile("Change .*"))).to_have_count(0)
        for path, change in (
            ("/ui/nodes/iri-1", "Change"),
            ("/ui/clients", "Ban a client"),
            ("/ui/add", "Probe"),
        ):
            await open_at(page, dashboard.url + path)
            await expect(page.get_by_role("button", name=change)).to_have_count(0)


async def test_a_request_can_be_dry_run_and_untrusted_text_is_escaped(dashboard: Dashboard) -> None:
    async with dashboard.logged_in("/ui/policy") as window:
        page = window.page
        await page.get_by_role("button", name="Validate").click()
        await expect(page.get_by_text("allowed", exact=True)).to_be_visible()
        await page.get_by_label("Body", exact=True).fill(
            json.dumps({"command": "addNeighbors", "uris": [HOSTILE]})
        )
        await page.get_by_role("button", name="Validate").click()
        await expect(page.get_by_text("(rule method-denied, status 403)")).to_be_visible()

        await open_at(page, f"{dashboard.url}/ui/nodes/evil")
        await expect(page.locator("dd", has_text="onerror")).to_have_text(HOSTILE)
        assert await page.evaluate("window.pwned") is None
        await open_at(page, f"{dashboard.url}/ui/nodes/%3Cimg%20src=x%20onerror=window.pwned=1%3E")
        await expect(page.get_by_text("There is no such node")).to_be_visible()
        assert await page.evaluate("window.pwned") is None
        assert [fault for fault in window.faults if "404" not in fault] == []


async def test_a_filter_is_in_the_address_for_back_and_for_a_colleague(dashboard: Dashboard) -> None:
    async with dashboard.logged_in("/ui/nodes") as window:
        page = window.page
        await page.get_by_label("Filter nodes").fill("iri-3")
        await expect(page.locator("tbody tr")).to_have_count(1)
        await page.wait_for_url(re.compile(r"nodes=iri-3"))
        await page.get_by_role("link", name="iri-3").click()
        await expect(page.get_by_role("heading", level=1)).to_have_text("iri-3")
        await page.go_back()
        await is_live(page)
        await expect(page.get_by_label("Filter nodes")).to_have_value("iri-3")
        await expect(page.locator("tbody tr")).to_have_count(1)

        await open_at(page, f"{dashboard.url}/ui/events")
        rows = page.locator("tbody tr")
        await expect(rows.first).to_be_visible()
        await page.get_by_label("To", exact=True).fill("2020-02-29T12:30")
        await expect(rows).to_have_count(0)
        await page.wait_for_url(re.compile(r"to=2020-02-29T12%3A30"))
        await page.reload()
        await is_live(page)
        await expect(page.get_by_label("To", exact=True)).to_have_value("2020-02-29T12:30")
        await expect(rows).to_have_count(0)
        await page.get_by_label("To", exact=True).fill("")
        await expect(rows.first).to_be_visible()


async def test_everything_can_be_reached_by_keyboard(dashboard: Dashboard) -> None:
    async with dashboard.logged_in("/ui/nodes") as window:
        page = window.page
        await dashboard.gateway.until_serving(
            *(f"iri-{number}" for number in range(1, 5))
        )  # rows stay where they are
        await expect(page.locator("tr", has_text="iri-4")).to_contain_text("up")
        walked: list[str] = []
        for _ in range(60):
            await page.keyboard.press("Tab")
            walked.append(await page.evaluate(FOCUSED))
            if walked[-1] == "Change iri-4":
                break
        assert walked[0] == "Skip to content"
        assert {"Nodes", "Log out", "Filter nodes", "Latency", "iri-1", "Change iri-1"} <= set(walked), walked
        assert walked[-1] == "Change iri-4"
        outline = await page.evaluate("getComputedStyle(document.activeElement).outlineStyle")
        assert outline == "solid"
        count = page.locator("tr", has_text="iri-4").locator("td[data-label=Requests]")
        for _ in range(2):  # the table is redrawn, and keeps its position
            before = await count.inner_text()
            await expect(count).not_to_have_text(before)
        await until(
            lambda: page.evaluate("document.activeElement.getAttribute('aria-label') === 'Change iri-4'"),
            what="the place is kept",
        )
        await page.keyboard.press("Enter")
        dialog = page.get_by_role("dialog")
        await expect(dialog).to_be_visible()
        await until(
            lambda: page.evaluate("!!document.activeElement.closest('.q-dialog')"),
            what="focus is in the dialog",
        )
        await page.keyboard.press("Escape")
        await expect(dialog).to_have_count(0)
        await until(
            lambda: page.evaluate("document.activeElement.getAttribute('aria-label') === 'Change iri-4'"),
            what="focus is back where it was",
        )


async def test_theme_and_time_zone_persist_for_the_session(dashboard: Dashboard) -> None:
    async with dashboard.logged_in(theme="dark", timezone_id="Asia/Kolkata") as window:
        page = window.page
        is_dark = "document.body.classList.contains('body--dark')"
        assert await page.evaluate(is_dark)
        await page.get_by_role("button", name="Theme: Auto").click()
        await until(lambda: page.evaluate(f"!{is_dark}"), what="the page is light")
        await open_at(page, f"{dashboard.url}/ui/plan")
        assert not await page.evaluate(is_dark)
        await page.get_by_role("button", name="Theme: Light").click()
        await until(lambda: page.evaluate(is_dark), what="the page is dark")
        await open_at(page, f"{dashboard.url}/ui/events")

        async def started() -> datetime:
            """When the gateway was started, as the page says. Setting the time zone reloads the page without a filter."""
            await is_live(page)
            await page.get_by_label("Filter events").fill("was started")
            row = page.locator("tbody tr", has_text="was started").first
            return datetime.fromisoformat(await row.locator("td").first.inner_text())

        utc = await started()
        await page.get_by_role("button", name="Time zone: UTC").click()
        await expect(page.get_by_role("button", name="Time zone: IST")).to_be_visible()
        assert await started() - utc == timedelta(hours=5, minutes=30)


@pytest.mark.parametrize("origin", ["http://evil.example", "null", None])
async def test_another_site_cannot_open_the_websocket(dashboard: Dashboard, origin: str | None) -> None:
    cookie = await dashboard.cookie()
    place = f"{dashboard.url.replace('http', 'ws')}/ui/_nicegui_ws/socket.io/?EIO=4&transport=websocket"
    async with aiohttp.ClientSession() as session:
        good = {"Cookie": cookie, "Origin": dashboard.url}
        async with session.ws_connect(place, headers=good) as socket:
            assert (await socket.receive_str()).startswith("0{")
        bad = {"Cookie": cookie} | ({"Origin": origin} if origin is not None else {})
        for headers in (bad, {"Origin": dashboard.url}, {"Cookie": "x=y", "Origin": dashboard.url}):
            with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
                await session.ws_connect(place, headers=headers)
            assert refused.value.status == 403


async def test_nothing_of_it_is_on_the_public_listener(dashboard: Dashboard) -> None:
    async with aiohttp.ClientSession() as session:
        for path in ("/ui/", "/ui/login", "/ui/_nicegui_ws/socket.io/"):
            async with session.get(dashboard.gateway.url + path) as answer:
                assert answer.status >= 400
                assert "nodegate" not in (await answer.text()).lower()


async def test_the_first_page_is_light_and_so_are_all_others_together(dashboard: Dashboard) -> None:
    async with tab(dashboard.browser) as window:
        session = await window.context.new_cdp_session(window.page)
        await session.send("Network.enable")
        sizes: list[float] = []
        session.on("Network.loadingFinished", lambda event: sizes.append(event["encodedDataLength"]))
        await dashboard.log_in(window.page, OPERATOR, "/ui/nodes")
        assert 0 < sum(sizes) < 1_000_000
        await open_at(window.page, f"{dashboard.url}/ui/")
        await expect(window.page.locator(".chart svg").first).to_be_attached()  # its library loads lazily
        sizes.clear()
        for path in ("/ui/", "/ui/policy", "/ui/events"):
            await open_at(window.page, dashboard.url + path)
        assert 0 < sum(sizes) < 500_000


async def test_switched_off_it_is_not_there() -> None:
    async with (
        Gateway(toml=QUICK + "\n[dashboard]\nenabled = false\n") as gateway,
        aiohttp.ClientSession() as session,
        session.get(f"http://{gateway.admin}/ui/login") as answer,
    ):
        assert answer.status == 401  # a path like any other
