"""A gateway's dashboard in a browser."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
from aiohttp import web
from playwright.async_api import Browser, Page, expect

from nodegate.model import Seconds
from nodegate.model.access import Role
from nodegate.web.dashboard.passwords import Passwords
from support.clients.browser import Tab, chromium, is_live, tab
from support.gateway import STEADY, Gateway, ids
from support.site import Site, site

OPERATOR = "an operator's password"
VIEWER = "a viewer's password"
FOCUSED = "(e => (e.getAttribute('aria-label') || e.innerText || e.tagName).trim())(document.activeElement)"
HOSTILE = '<img src=x onerror="window.pwned=1">{{7*7}}'
IRI = f"""{STEADY}kind = "iri"

[alerts]
group = 0

[alerts.rules.node-down]
hold = 0
"""


@dataclass(frozen=True)
class Dashboard:
    """A gateway takes seconds of CPU to load its dashboard, so the cases of a file should share one."""

    gateway: Gateway
    browser: Browser

    @property
    def url(self) -> str:
        return f"http://{self.gateway.admin}"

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
async def dashboard_of(gateway: Gateway) -> AsyncIterator[Dashboard]:
    """Set the passwords `OPERATOR` and `VIEWER` on a running gateway, and start a browser."""
    for role, password in ((Role.OPERATOR, OPERATOR), (Role.VIEWER, VIEWER)):
        await asyncio.to_thread(Passwords(gateway.state).put, role, password)
    async with chromium() as browser:
        yield Dashboard(gateway, browser)


@asynccontextmanager
async def busy_pool() -> AsyncIterator[tuple[Site, Dashboard]]:
    """A gateway with a stream of requests, the key acme, and the nodes iri-1 to iri-4, evil and dead."""
    async with site(toml=IRI) as pool, AsyncExitStack() as stack:
        gateway = pool.gateway
        nodes = await pool.lab.start(4)
        await pool.register(nodes)
        evil = await stack.enter_async_context(hostile_node(nodes[0].url))
        for name, url in (("evil", evil), ("dead", stack.enter_context(refusing()))):
            await gateway.api("POST", "/api/v1/nodes", {"id": name, "url": url, "kind": "iri"})
        await gateway.api("POST", "/api/v1/keys", {"name": "acme", "calls_per_day": 1000, "per_10s": 500})
        await gateway.until_serving(*ids(nodes), "evil")
        await gateway.until_out("dead")
        async with gateway.load(rate=10.0, duration=Seconds(86_400)), dashboard_of(gateway) as dashboard:
            yield pool, dashboard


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
    server = web.TCPSite(runner, "127.0.0.1", 0)
    await server.start()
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


async def arrives(page: Page, title: str) -> None:
    """Wait until a link has led to the page of that title, and that page takes input: the former one was live, too."""
    await expect(page.get_by_role("heading", level=1)).to_have_text(title)
    await is_live(page)
