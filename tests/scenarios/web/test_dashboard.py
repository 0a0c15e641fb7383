"""The dashboard in a real browser, on a real gateway with real traffic."""

from __future__ import annotations

import asyncio
import json
import re
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Literal

import aiohttp
import pytest
import pytest_asyncio
from aiohttp import web
from playwright.async_api import Browser, Page, expect

from nodegate.lab.load import Load
from nodegate.model import Seconds
from nodegate.model.access import Role
from nodegate.web.dashboard.passwords import Passwords
from support import until
from support.clients.browser import PHONE, THEMES, Tab, chromium, is_live, needs_chromium, open_at, tab
from support.gateway import QUICK, Gateway, ids, quick_lab

pytestmark = [
    pytest.mark.scenario,
    needs_chromium,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.xdist_group("dashboard"),
]

OPERATOR = "an operator's password"
VIEWER = "a viewer's password"
DESK = (1280, 900)
FOCUSED = "(e => (e.getAttribute('aria-label') || e.innerText || e.tagName).trim())(document.activeElement)"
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
HOSTILE = '<img src=x onerror="window.pwned=1">{{7*7}}'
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
IRI = (
    QUICK.replace("[pools.main]\n", '[pools.main]\nkind = "iri"\n')
    + """
[alerts]
group = 0

[alerts.rules.node-down]
hold = 0
"""
)


class Stage:
    """A gateway with a stream of requests, and a browser. One of its nodes is dead; `spare` is the URL of one that it does
    not have."""

    def __init__(self, gateway: Gateway, browser: Browser, load: Load, spare: str) -> None:
        self.gateway = gateway
        self.spare = spare
        self.browser = browser
        self.load = load
        self.url = f"http://{gateway.admin}"
        self.token = (gateway.state / "token").read_text().strip()

    @asynccontextmanager
    async def logged_in(
        self, path: str = "/ui/", *, password: str = OPERATOR, **options: Any
    ) -> AsyncIterator[Tab]:
        """A window that is logged in and shows that page."""
        async with tab(self.browser, **options) as window:
            await self.log_in(window.page, password, path)
            yield window

    async def log_in(self, page: Page, password: str, path: str = "/ui/") -> None:
        await page.goto(self.url + path)
        await page.get_by_label("Password or admin token").fill(password)
        await page.get_by_role("button", name="Log in").click()
        await is_live(page)

    async def refused_request(self) -> str:
        """Send a request that the policy refuses; its id, once the access log has it."""
        async with (
            aiohttp.ClientSession(headers={"X-IOTA-API-Version": "1"}) as session,
            session.post(self.gateway.url, json={"command": "attachToTangle", "trytes": ["A"]}) as response,
        ):
            assert response.status == 403
            request = response.headers["X-Request-Id"]
        log = self.gateway.state / "access.log"
        await until(lambda: request in log.read_text(), what="the request is logged")
        return request

    async def cookie(self, password: str = OPERATOR) -> str:
        """The cookie of a login without a browser."""
        async with (
            aiohttp.ClientSession(headers={"Origin": self.url}) as session,
            session.post(
                f"{self.url}/ui/login", data={"password": password}, allow_redirects=False
            ) as answer,
        ):
            assert answer.status == 303
            return answer.headers["Set-Cookie"].partition(";")[0]


@asynccontextmanager
async def hostile_node(honest: str) -> AsyncIterator[str]:
    """A node that says what an honest one does, but of a version that is a script."""

    async def answer(request: web.Request) -> web.Response:
        async with (
            aiohttp.ClientSession() as session,
            session.post(honest, data=await request.read(), headers={"X-IOTA-API-Version": "1"}) as reply,
        ):
            document = await reply.json(content_type=None)
        if "appVersion" in document:
            document["appVersion"] = HOSTILE
        return web.json_response(document)

    app = web.Application()
    app.router.add_post("/", answer)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


@contextmanager
def refusing() -> Iterator[str]:
    """The URL of a port that is taken, so that nobody else gets it, and that refuses connections."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{taken.getsockname()[1]}"


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def browser() -> AsyncIterator[Browser]:
    async with chromium() as browser:
        yield browser


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def stage(browser: Browser) -> AsyncIterator[Stage]:
    """Shared by the tests that change nothing."""
    async with new_stage(browser) as shared:
        yield shared


@pytest_asyncio.fixture(loop_scope="module")
async def own_stage(browser: Browser) -> AsyncIterator[Stage]:
    """For one test: bans, alerts, policies and logged errors outlast an undo, and a failure."""
    async with new_stage(browser) as own:
        yield own


@asynccontextmanager
async def new_stage(browser: Browser) -> AsyncIterator[Stage]:
    async with AsyncExitStack() as stack:
        lab = await stack.enter_async_context(quick_lab())
        await lab.start(5)
        *nodes, spare = lab.nodes
        evil = await stack.enter_async_context(hostile_node(lab.nodes[0].url))
        gateway = await stack.enter_async_context(Gateway(toml=IRI, start=False))
        await gateway.start()
        places = {node.id: node.url for node in nodes}
        for name, url in {**places, "evil": evil, "dead": stack.enter_context(refusing())}.items():
            await gateway.api("POST", "/api/v1/nodes", {"id": name, "url": url, "kind": "iri"})
        await gateway.api("POST", "/api/v1/keys", {"name": "acme", "calls_per_day": 1000, "per_10s": 500})
        for role, password in ((Role.OPERATOR, OPERATOR), (Role.VIEWER, VIEWER)):
            await asyncio.to_thread(Passwords(gateway.state).put, role, password)
        await gateway.until_serving(*ids(nodes), "evil")
        await gateway.until_out("dead")
        load = await stack.enter_async_context(gateway.load(rate=30.0, duration=Seconds(86_400)))
        yield Stage(gateway, browser, load, spare.url)


async def test_every_page_is_complete_in_both_themes_and_on_a_phone_and_contacts_no_other_host(
    stage: Stage,
) -> None:
    async with stage.logged_in(size=DESK, theme="dark", bypass_csp=True) as window:
        page = window.page
        for name, path in PATHS.items():
            await open_at(page, stage.url + path)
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
        assert window.hosts == {stage.gateway.admin}


async def test_the_overview_shows_each_node_and_keeps_its_layout_at_both_widths(stage: Stage) -> None:
    async with stage.logged_in(bypass_csp=True) as window:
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
        await open_at(page, f"{stage.url}/ui/nodes")
        box = await page.locator("tbody tr", has_text="iri-1").bounding_box()
        assert box is not None
        assert box["height"] < PHONE[1] / 5
        assert window.faults == []


async def arrives(page: Page, title: str) -> None:
    """Wait until a link has led to the page of that title, and that page takes input: the former one was live, too."""
    await expect(page.get_by_role("heading", level=1)).to_have_text(title)
    await is_live(page)


async def in_theme(page: Page, theme: Literal["dark", "light"]) -> None:
    """The device asks for a theme, and the page has followed."""
    await page.emulate_media(color_scheme=theme)
    is_dark = "document.body.classList.contains('body--dark')"
    await until(
        lambda: page.evaluate(is_dark if theme == "dark" else f"!{is_dark}"), what=f"the page is {theme}"
    )


async def test_the_login_page_is_whole_without_any_script(stage: Stage) -> None:
    async with tab(stage.browser, java_script_enabled=False) as window:
        await window.page.goto(stage.url)
        await expect(window.page.get_by_label("Password or admin token")).to_be_focused()
        await window.screenshot("dashboard-login-dark-1360")
    async with tab(stage.browser, size=PHONE, theme="light", bypass_csp=True) as window:
        await window.page.goto(stage.url)
        await window.screenshot("dashboard-login-light-390")
        assert await window.axe() == []


async def test_the_pages_own_policy_lets_their_scripts_run_and_no_others(stage: Stage) -> None:
    async with stage.logged_in("/ui/nodes") as window:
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


async def test_a_wrong_password_shows_an_error_and_the_right_one_leads_to_the_page(stage: Stage) -> None:
    async with tab(stage.browser) as window:
        page = window.page
        await page.goto(f"{stage.url}/ui/nodes/iri-2")
        await page.get_by_label("Password or admin token").fill("not this one")
        await page.get_by_role("button", name="Log in").click()
        await expect(page.get_by_role("alert")).to_contain_text("neither a password")
        await page.get_by_label("Password or admin token").fill(stage.token)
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


async def test_a_node_is_drained_weighted_and_removed_and_undo_brings_it_back(own_stage: Stage) -> None:
    async with own_stage.logged_in("/ui/nodes") as window:
        page = window.page
        await page.get_by_role("button", name="Change iri-2").click()
        dialog = page.get_by_role("dialog")
        apply = dialog.get_by_role("button", name="Apply")
        await expect(apply).to_be_disabled()
        await dialog.get_by_role("radio", name="Drain: no new requests").click()
        await expect(dialog).to_contain_text("4 other nodes of the pool main are serving")
        await own_stage.gateway.intend("iri-4", "drain")  # somebody else, while the dialog is open
        await expect(dialog).to_contain_text("3 other nodes of the pool main are serving")
        await own_stage.gateway.intend("iri-4", "serve")
        await expect(dialog).to_contain_text("4 other nodes of the pool main are serving")
        for weight in ("900", "3.7"):
            await dialog.get_by_label("Weight, 0 to 256").fill(weight)
            await expect(dialog).to_contain_text("The weight must be a whole number from 0 to 256.")
            await expect(apply).to_be_disabled()
            await dialog.get_by_label("Weight, 0 to 256").fill("100")
            await expect(apply).to_be_enabled()
        await apply.click()
        await expect(page.locator(".message")).to_contain_text("iri-2 is draining")
        await own_stage.gateway.until_node("iri-2", lambda row: row["serving"] is False, "is out of HAProxy")
        servers = (await own_stage.gateway.api("GET", "/api/v1/nodes/iri-2"))["servers"]
        assert {server["state"] for server in servers} == {"drain"}
        await expect(page.locator("tr", has_text="iri-2").locator(".s-draining")).to_have_text("draining")
        await page.get_by_role("button", name="Undo").click()
        await expect(page.locator(".message")).to_contain_text("was reverted")
        await own_stage.gateway.until_serving("iri-2")

        await open_at(page, f"{own_stage.url}/ui/nodes/iri-3")
        await page.get_by_role("button", name="Change", exact=True).click()
        await dialog.get_by_label("Weight, 0 to 256").fill("7")
        await apply.click()
        await expect(page.locator(".message")).to_contain_text("weight of iri-3 is 7")
        await until(lambda: weight_of(own_stage, "iri-3", 7), what="HAProxy has the weight")
        await page.get_by_role("button", name="Undo").click()
        await until(lambda: weight_of(own_stage, "iri-3", 100), what="HAProxy has the former weight")
        await page.get_by_role("button", name="Drain").click()
        await own_stage.gateway.until_node("iri-3", lambda row: row["serving"] is False, "is out of HAProxy")
        await page.get_by_role("button", name="Serve").click()
        await own_stage.gateway.until_serving("iri-3")
        await page.get_by_role("button", name="Change", exact=True).click()
        await dialog.get_by_role("radio", name="Remove: drain, then delete").click()
        await apply.click()
        await expect(page.locator(".message")).to_contain_text("will then be removed")
        await expect(page.locator(".s-gone")).to_have_text("gone")
        await expect(page.get_by_text("The node is not in HAProxy.")).to_be_visible()
        await expect(page.get_by_role("button", name="Change", exact=True)).to_be_hidden()
        await page.get_by_role("button", name="Undo").click()
        await own_stage.gateway.until_serving("iri-3")
        await expect(page.get_by_role("button", name="Change", exact=True)).to_be_visible()


async def test_a_node_is_added_by_its_address_and_an_alert_is_silenced_for_one_node_alone(
    own_stage: Stage,
) -> None:
    async with own_stage.logged_in("/ui/add", size=PHONE, bypass_csp=True) as window:
        page = window.page
        address = page.get_by_label("URL of the node's API")
        answer = page.locator("p.effect")
        with refusing() as nobody:
            await address.fill(nobody)
            await page.keyboard.press("Enter")
            await expect(answer).to_contain_text("refused")
        await address.fill(f' "{own_stage.spare.removeprefix("http://")}/", ')
        await page.keyboard.press("Enter")
        await expect(answer).to_contain_text(f"{own_stage.spare} is a node of kind iri")
        assert await window.axe() == []
        await address.fill("http://192.0.2.1")
        await expect(answer).to_contain_text("Probe the address first")
        await expect(page.get_by_role("button", name="Add", exact=True)).to_be_hidden()
        await address.fill(own_stage.spare)
        await page.keyboard.press("Enter")
        await page.get_by_role("textbox", name="Name").fill("spare")
        await page.get_by_role("button", name="Add", exact=True).click()
        await expect(page.locator(".message")).to_contain_text("spare is added")
        await own_stage.gateway.until_serving("spare")
        await page.get_by_role("button", name="Undo").click()
        await expect(page.locator(".message")).to_contain_text("spare is being removed")

        await until(lambda: counts_alerts(page, own_stage, dead=True), what="the header counts the dead node")
        await page.locator(".top").get_by_role("link", name="alert").click()
        await arrives(page, "Alerts")
        await page.get_by_role("button", name="Silence node-down of dead").click()
        await expect(page.get_by_role("radio", name="Only node-down of dead")).to_be_checked()
        await window.screenshot("dashboard-silence-dark-390")
        assert await window.axe() == []
        await page.get_by_role("dialog").get_by_role("button", name="Silence").click()
        await expect(page.locator(".message")).to_contain_text("node-down of node/dead is silenced for 2 h")
        await until(
            lambda: counts_alerts(page, own_stage, dead=False), what="the header leaves the dead node out"
        )
        [silence] = (await own_stage.gateway.api("GET", "/api/v1/alerts"))["silences"]
        assert (silence["rule"], silence["subject"]) == ("node-down", "node/dead")
        await page.get_by_role("button", name="End the silence of node-down of node/dead").click()
        await until(lambda: counts_alerts(page, own_stage, dead=True), what="the header counts it again")
        assert window.faults == []


async def counts_alerts(page: Page, stage: Stage, *, dead: bool) -> bool:
    """Whether the header counts what fires and is not silenced, with or without the dead node. A busy machine may
    bring other alerts."""
    alerts = (await stage.gateway.api("GET", "/api/v1/alerts"))["alerts"]
    loud = [
        alert["subject"]
        for alert in alerts
        if alert["state"] == "firing" and not alert["muted"] and not alert["silenced_until"]
        if alert["severity"] != "info"
    ]
    # In one read: the link is hidden as soon as nothing fires.
    shown = "".join(await page.locator(".top").get_by_role("link", name="alert").all_inner_texts())
    expected = f"{len(loud)} alert{'s' if len(loud) > 1 else ''}" if loud else ""
    return shown == expected and ("node/dead" in loud) is dead


async def weight_of(stage: Stage, node: str, weight: int) -> bool:
    servers = (await stage.gateway.api("GET", f"/api/v1/nodes/{node}"))["servers"]
    return bool(servers) and {server["weight"] for server in servers} == {weight}


async def test_a_viewer_sees_everything_and_can_change_nothing(stage: Stage) -> None:
    async with stage.logged_in("/ui/nodes", password=VIEWER) as window:
        page = window.page
        await expect(page.locator(".top")).to_contain_text("read-only")
        await expect(page.get_by_role("link", name="iri-1")).to_be_visible()
        await expect(page.get_by_role("button", name=re.compile("Change .*"))).to_have_count(0)
        for path, change in (
            ("/ui/nodes/iri-1", "Change"),
            ("/ui/clients", "Ban a client"),
            ("/ui/add", "Probe"),
        ):
            await open_at(page, stage.url + path)
            await expect(page.get_by_role("button", name=change)).to_have_count(0)


async def test_a_client_is_banned_and_set_free(own_stage: Stage) -> None:
    async with own_stage.logged_in("/ui/clients") as window:
        page = window.page
        await expect(page.get_by_role("table", name="Clients", exact=True)).to_contain_text("127.0.0.")
        await page.get_by_role("button", name="Ban a client").dblclick()
        dialog = page.get_by_role("dialog")
        await expect(dialog).to_be_visible()
        await page.mouse.click(5, 5)  # where the second press comes later, it falls beside the dialog
        ban = dialog.get_by_role("button", name="Ban", exact=True)
        await dialog.get_by_label("IP address").fill("198.51.100.9")
        for minutes in ("0", "-5", "2.5", "40000", ""):
            await dialog.get_by_label("Minutes").fill(minutes)
            await expect(dialog).to_contain_text("must be a whole number from 1 to 34,560.")
            await expect(ban).to_be_disabled()
            await dialog.get_by_label("Minutes").fill("90")
            await expect(ban).to_be_enabled()
        await ban.click()
        await expect(page.locator(".message")).to_contain_text("198.51.100.9 is banned for 90 minutes.")
        await expect(dialog).to_have_count(0)
        await expect(page.get_by_role("button", name="Lift the ban of 198.51.100.9")).to_be_visible()
        assert [ban["client"] for ban in (await own_stage.gateway.api("GET", "/api/v1/bans"))["bans"]] == [
            "198.51.100.9"
        ]
        await page.get_by_role("button", name="Lift the ban of 198.51.100.9").click()
        await expect(page.get_by_text("No clients are banned.")).to_be_visible()
        assert (await own_stage.gateway.api("GET", "/api/v1/bans"))["bans"] == []
        await page.get_by_role("button", name="Ban a client").click()
        await page.get_by_role("dialog").get_by_label("IP address").fill(HOSTILE)
        await page.get_by_role("button", name="Ban", exact=True).click()
        await expect(page.locator(".message")).to_contain_text("is not an IP address")


async def test_a_request_can_be_dry_run_and_untrusted_text_is_escaped(stage: Stage) -> None:
    async with stage.logged_in("/ui/policy") as window:
        page = window.page
        await page.get_by_role("button", name="Validate").click()
        await expect(page.get_by_text("allowed", exact=True)).to_be_visible()
        await page.get_by_label("Body", exact=True).fill(
            json.dumps({"command": "addNeighbors", "uris": [HOSTILE]})
        )
        await page.get_by_role("button", name="Validate").click()
        await expect(page.get_by_text("(rule method-denied, status 403)")).to_be_visible()

        await open_at(page, f"{stage.url}/ui/nodes/evil")
        await expect(page.locator("dd", has_text="onerror")).to_have_text(HOSTILE)
        assert await page.evaluate("window.pwned") is None
        await open_at(page, f"{stage.url}/ui/nodes/%3Cimg%20src=x%20onerror=window.pwned=1%3E")
        await expect(page.get_by_text("There is no such node")).to_be_visible()
        assert await page.evaluate("window.pwned") is None
        assert [fault for fault in window.faults if "404" not in fault] == []


class Keyboard:
    """Somebody without a mouse. `presses` counts what others would click."""

    def __init__(self, page: Page) -> None:
        self.page = page
        self.presses = 0

    async def go(self, name: str) -> None:
        """Walk to what has that name, as a pattern, once the page shows it."""
        whole = re.compile(f"^{name}$")
        by_role = partial(self.page.get_by_role, name=whole)
        await expect(by_role("link").or_(by_role("button")).or_(by_role("searchbox")).first).to_be_visible()
        seen: list[str] = []
        while len(seen) < 150:
            await self.page.keyboard.press("Tab")
            seen.append(await self.page.evaluate(FOCUSED))
            if whole.match(seen[-1]):
                return
        raise AssertionError(f"there is no {name}: {seen}")

    async def press(self, name: str) -> None:
        await self.go(name)
        await self.page.keyboard.press("Enter")
        self.presses += 1

    async def find(self, text: str) -> None:
        """Type into the field for everything, slower than the page is updated."""
        await self.go("Search request, key, client, node")
        state = self.page.locator(".state")
        await self.page.keyboard.type(text[:3])
        await state.evaluate(
            "e => new Promise(done => new MutationObserver(done).observe(document.body, {subtree: true, childList: true, characterData: true, attributes: true}))"
        )
        await self.page.keyboard.type(text[3:])
        await self.page.keyboard.press("Enter")
        self.presses += 1


async def test_each_job_of_an_operator_takes_three_presses_from_the_overview_by_keyboard_alone(
    own_stage: Stage,
) -> None:
    async with own_stage.logged_in(bypass_csp=True) as window:
        page = window.page

        @asynccontextmanager
        async def job() -> AsyncIterator[Keyboard]:
            await open_at(page, f"{own_stage.url}/ui/")
            keyboard = Keyboard(page)
            yield keyboard
            assert keyboard.presses <= 3

        async with job() as keyboard:  # a request by its id
            await keyboard.find(await own_stage.refused_request())
            await expect(page.get_by_text("requested attachToTangle")).to_be_visible()
        async with job() as keyboard:  # the cause of a client's errors
            await keyboard.find("127.0.0.1")
            await expect(page.get_by_text("the method attachToTangle does not exist").first).to_be_visible()
        async with job() as keyboard:  # a bad node out, and in again
            await keyboard.press("dead is down.*")
            await arrives(page, "dead")
            await keyboard.press("Drain")
            await expect(page.get_by_role("button", name="Serve")).to_be_visible()
            await keyboard.press("Serve")
            await expect(page.get_by_role("button", name="Drain")).to_be_visible()
        async with job() as keyboard:  # a ban, and its end
            await own_stage.refused_request()
            await keyboard.press("Clients")
            await arrives(page, "Clients")
            await keyboard.press("Ban 10 min: 127.0.0.1")
            await keyboard.press("Lift the ban of 127.0.0.1")
            await expect(page.get_by_text("No clients are banned.")).to_be_visible()
        async with job() as keyboard:  # a change of the policy, tried and applied
            await keyboard.find("attachToTangle")
            await arrives(page, "Search")
            await keyboard.press("Allow it")
            form = page.locator("#change")
            await expect(form).to_contain_text("methods.attachToTangle: open, was closed")
            await is_live(page)
            await keyboard.press("Apply")
            await expect(page.locator(".message")).to_contain_text("the policy of iri is active")
        await page.get_by_role("button", name="Undo").click()
        await expect(page.locator(".message")).to_contain_text("was reverted")


async def test_a_clients_errors_lead_to_their_cause_and_a_policy_that_ends_them_is_previewed_applied_and_undone(
    own_stage: Stage,
) -> None:
    request = await own_stage.refused_request()
    async with own_stage.logged_in(bypass_csp=True) as window:
        page = window.page
        field = page.get_by_role("searchbox")
        await field.fill("127.0.0.1")
        await page.keyboard.press("Enter")
        await arrives(page, "Search")
        await expect(page.get_by_text("the method attachToTangle does not exist").first).to_be_visible()
        await field.fill(f" {request} ")
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("requested attachToTangle")).to_be_visible()
        await page.get_by_role("link", name="Allow it").click()
        await arrives(page, "Policy")
        form = page.locator("#change")
        await expect(form).to_contain_text("methods.attachToTangle: open, was closed")
        assert await window.axe() == []
        before = (await own_stage.gateway.api("GET", "/api/v1/policies/iri"))["version"]
        await form.get_by_role("button", name="Apply").click()
        await expect(page.locator(".message")).to_contain_text("the policy of iri is active: 1 change")
        assert (await own_stage.gateway.api("GET", "/api/v1/policies/iri"))["version"] != before
        await page.get_by_role("button", name="Undo").click()
        await expect(page.locator(".message")).to_contain_text("was reverted")
        assert (await own_stage.gateway.api("GET", "/api/v1/policies/iri"))["version"] == before

        await form.get_by_label("Policy document").fill(
            'kind = "iri"\n[client]\nallowed = ["198.51.100.0/24"]\n'
        )
        await form.get_by_role("button", name="Preview").click()
        await expect(form).to_contain_text(
            "allowed: 198.51.100.0/24"
        )  # the former preview had enabled Apply, too
        await form.get_by_role("button", name="Apply").click()
        await expect(page.get_by_role("dialog")).to_contain_text("most clients would get errors")
        await page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
        # The dialog gives the focus back when it has closed: an Enter for the search field would then press Apply.
        await expect(page.get_by_role("dialog")).to_have_count(0)
        await expect(form.get_by_role("button", name="Apply")).to_be_focused()
        assert (await own_stage.gateway.api("GET", "/api/v1/policies/iri"))["version"] == before

        await field.fill(HOSTILE)
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("No key, node, method or client matches")).to_be_visible()
        assert await page.evaluate("window.pwned") is None


async def test_allowing_an_admin_method_warns_and_needs_confirmation(browser: Browser) -> None:
    toml = QUICK.replace("[pools.main]\n", '[pools.main]\nkind = "evm"\n')
    async with Gateway(toml=toml) as gateway, tab(browser) as window:
        call = {"jsonrpc": "2.0", "id": 1, "method": "debug_setHead", "params": ["0x0"]}
        async with aiohttp.ClientSession() as session, session.post(gateway.url, json=call) as response:
            request = response.headers["X-Request-Id"]
        await until(lambda: request in (gateway.state / "access.log").read_text(), what="it is logged")

        async def is_open() -> bool:
            return (
                "debug_setHead" in (await gateway.api("GET", "/api/v1/policies/evm"))["effective"]["methods"]
            )

        page = window.page
        warning = "debug_setHead: controls the node: it rewinds"
        await page.goto(f"http://{gateway.admin}/ui/")
        await page.get_by_label("Password or admin token").fill((gateway.state / "token").read_text().strip())
        await page.get_by_role("button", name="Log in").click()
        await is_live(page)
        await open_at(page, f"http://{gateway.admin}/ui/search?q={request}")
        await expect(page.get_by_text("Warning: debug_setHead controls the node")).to_be_visible()
        await page.get_by_role("link", name="Allow it").click()
        await arrives(page, "Policy")
        form, dialog = page.locator("#change"), page.get_by_role("dialog")
        await expect(form).to_contain_text(f"Warning: methods.{warning}")
        await form.get_by_role("button", name="Apply").click()
        await expect(dialog).to_contain_text(warning)
        await window.screenshot("dashboard-controls-dark-1360")
        await dialog.get_by_role("button", name="Cancel").click()
        await expect(dialog).to_have_count(0)
        assert not await is_open()
        await form.get_by_role("button", name="Apply").click()
        await dialog.get_by_role("button", name="Open it anyway").click()
        await expect(page.locator(".message")).to_contain_text("the policy of evm is active")
        assert await is_open()


async def test_a_filter_is_in_the_address_for_back_and_for_a_colleague(stage: Stage) -> None:
    async with stage.logged_in("/ui/nodes") as window:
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

        await open_at(page, f"{stage.url}/ui/events")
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


async def test_everything_can_be_reached_by_keyboard(stage: Stage) -> None:
    async with stage.logged_in("/ui/nodes") as window:
        page = window.page
        await stage.gateway.until_serving(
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


async def test_the_table_of_nodes_is_sorted_and_filtered_and_a_row_that_moves_keeps_the_focus(
    own_stage: Stage,
) -> None:
    async with own_stage.logged_in("/ui/nodes") as window:
        page = window.page
        names = page.locator("tbody tr td:first-child a")
        await page.get_by_role("button", name="Node", exact=True).click()
        await expect(page.locator("th[aria-sort=ascending]")).to_contain_text("Node")
        await expect(names.first).to_have_text("dead")
        await page.get_by_role("button", name="Node").click()
        await expect(page.locator("th[aria-sort=descending]")).to_contain_text("Node")
        await expect(names.last).to_have_text("dead")
        await page.get_by_label("Filter nodes").fill("IRI-4")
        await expect(names).to_have_text(["iri-4"])
        await expect(page.get_by_text("1 of 6 nodes")).to_be_visible()
        await page.get_by_label("Filter nodes").fill("")

        await page.get_by_role("button", name="Weight").click()
        await expect(page.locator("th[aria-sort=ascending]")).to_contain_text("Weight")
        await page.get_by_role("button", name="Change iri-4").focus()
        for weight, place in ((200, -1), (1, 0)):
            await own_stage.gateway.api("PATCH", "/api/v1/nodes/iri-4", {"weight": weight})
            await expect(names.nth(place)).to_have_text("iri-4")
            held = await page.evaluate("document.activeElement.getAttribute('aria-label')")
            assert held == "Change iri-4"


async def test_theme_and_time_zone_persist_for_the_session(stage: Stage) -> None:
    async with stage.logged_in(theme="dark", timezone_id="Asia/Kolkata") as window:
        page = window.page
        is_dark = "document.body.classList.contains('body--dark')"
        assert await page.evaluate(is_dark)
        await page.get_by_role("button", name="Theme: Auto").click()
        await until(lambda: page.evaluate(f"!{is_dark}"), what="the page is light")
        await open_at(page, f"{stage.url}/ui/plan")
        assert not await page.evaluate(is_dark)
        await page.get_by_role("button", name="Theme: Light").click()
        await until(lambda: page.evaluate(is_dark), what="the page is dark")
        await open_at(page, f"{stage.url}/ui/events")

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


async def test_a_new_password_sends_open_pages_back_to_the_login(own_stage: Stage) -> None:
    async with own_stage.logged_in("/ui/nodes", password=VIEWER) as window:
        # The same words, but another hash.
        assert (await own_stage.gateway.cli("password", "set", "--role", "viewer", stdin=VIEWER)).code == 0
        await expect(window.page.get_by_role("alert")).to_contain_text("session has ended")


@pytest.mark.parametrize("origin", ["http://evil.example", "null", None])
async def test_another_site_cannot_open_the_websocket(stage: Stage, origin: str | None) -> None:
    cookie = await stage.cookie()
    place = f"{stage.url.replace('http', 'ws')}/ui/_nicegui_ws/socket.io/?EIO=4&transport=websocket"
    async with aiohttp.ClientSession() as session:
        good = {"Cookie": cookie, "Origin": stage.url}
        async with session.ws_connect(place, headers=good) as socket:
            assert (await socket.receive_str()).startswith("0{")
        bad = {"Cookie": cookie} | ({"Origin": origin} if origin is not None else {})
        for headers in (bad, {"Origin": stage.url}, {"Cookie": "x=y", "Origin": stage.url}):
            with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
                await session.ws_connect(place, headers=headers)
            assert refused.value.status == 403


async def test_nothing_of_it_is_on_the_public_listener(stage: Stage) -> None:
    async with aiohttp.ClientSession() as session:
        for path in ("/ui/", "/ui/login", "/ui/_nicegui_ws/socket.io/"):
            async with session.get(stage.gateway.url + path) as answer:
                assert answer.status >= 400
                assert "nodegate" not in (await answer.text()).lower()


async def test_the_first_page_is_light_and_so_are_all_others_together(stage: Stage) -> None:
    async with tab(stage.browser) as window:
        session = await window.context.new_cdp_session(window.page)
        await session.send("Network.enable")
        sizes: list[float] = []
        session.on("Network.loadingFinished", lambda event: sizes.append(event["encodedDataLength"]))
        await stage.log_in(window.page, OPERATOR, "/ui/nodes")
        assert 0 < sum(sizes) < 1_000_000
        await open_at(window.page, f"{stage.url}/ui/")
        await expect(window.page.locator(".chart svg").first).to_be_attached()  # its library loads lazily
        sizes.clear()
        for path in ("/ui/", "/ui/policy", "/ui/events"):
            await open_at(window.page, stage.url + path)
        assert 0 < sum(sizes) < 500_000


async def test_switched_off_it_is_not_there() -> None:
    async with (
        Gateway(toml=QUICK + "\n[dashboard]\nenabled = false\n") as gateway,
        aiohttp.ClientSession() as session,
        session.get(f"http://{gateway.admin}/ui/login") as answer,
    ):
        assert answer.status == 401  # a path like any other
