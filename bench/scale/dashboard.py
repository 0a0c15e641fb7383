"""Dashboard with 1,000 nodes and 20 viewers: daemon CPU, first page load, bytes sent, and the effect on clients.

It takes seven minutes, mostly in fixed waits for pages to expire and for the load to settle, so it reports each round."""

from __future__ import annotations

import ast
import asyncio
import json
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Any
from uuid import uuid4

import aiohttp

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome, median
from bench.harness.fleet import declare
from bench.harness.hammer import hammer
from bench.harness.rig import TRUSTING_POLICY, Daemon, Usage, until
from nodegate.errors import Unavailable
from nodegate.lab.load import GET_NODE_INFO
from nodegate.lab.process import LabProcess
from nodegate.model import Node

if TYPE_CHECKING:
    from playwright.async_api import Page

Measure = Callable[[], Awaitable[float]]

NODES = 1000
VIEWERS = 20
PATHS = ("/ui/", "/ui/nodes", "/ui/clients", "/ui/policy")
INTERVAL = 10.0
SETTLE_SECONDS = 4.0
"""Wait after opening or closing pages, to measure the steady state."""
PAGE_EXPIRY_SECONDS = 40.0
"""The daemon keeps a disconnected page for up to this long."""
SECONDS = 10.0
CPU_ROUNDS = 3
LOAD_SECONDS = 3.0
ROUNDS = 10
VIEWS = 3
START_TIMEOUT = 120.0
SETTINGS = f'[probe]\ninterval = {INTERVAL}\n[pools.main]\nkind = "iri"\npolicy = "policy.toml"\n'
_QUERY = re.compile(r"query: (\{[^\n]*\}),")


async def run() -> Outcome:
    """Raises NodegateError when the fleet is not up in time."""
    async with await LabProcess.start(NODES, arguments=("--addresses",)) as lab:
        with scratch() as directory:
            await declare(
                directory / "s", [Node(id=node.id, url=node.url, kind=node.kind) for node in lab.nodes]
            )
            (directory / "policy.toml").write_text(TRUSTING_POLICY, encoding="utf-8")
            async with Daemon(directory, SETTINGS) as daemon:
                await until(
                    lambda: _all_up(daemon), what="all nodes are up", timeout=START_TIMEOUT, interval=0.5
                )
                return await _measure(daemon)


async def _measure(daemon: Daemon) -> Outcome:
    await asyncio.sleep(SETTLE_SECONDS)
    views, sizes = await _first_views(daemon)
    received = [0]
    pushed: list[float] = []

    async def watched_cores() -> float:
        await asyncio.sleep(SETTLE_SECONDS)
        before = received[0]
        cores = await _cores(daemon)
        pushed.append((received[0] - before) / SECONDS / VIEWERS)
        return cores

    async def lone_cores() -> float:
        await asyncio.sleep(PAGE_EXPIRY_SECONDS)
        return await _cores(daemon)

    cores = await _alternate(daemon, received, lone_cores, watched_cores, CPU_ROUNDS, what="CPU")
    viewer_cores: list[float] = []

    async def quiet_throughput() -> float:
        await asyncio.sleep(SETTLE_SECONDS)
        return await _throughput(daemon)

    async def watched_throughput() -> float:
        await asyncio.sleep(SETTLE_SECONDS)
        before = time.process_time()
        began = time.monotonic()
        found = await _throughput(daemon)
        viewer_cores.append((time.process_time() - before) / (time.monotonic() - began))
        return found

    rounds = await _alternate(
        daemon, received, quiet_throughput, watched_throughput, ROUNDS, what="throughput"
    )
    extra = [max(0.0, watched - alone) for alone, watched in cores]
    alone, watched = (median(side) for side in zip(*cores, strict=True))
    ratios = [busy / quiet for quiet, busy in rounds]
    memory = Usage.of(daemon.pid).memory
    return Outcome(
        figures=(
            Figure(
                what="CPU of 20 viewers of 1,000 nodes",
                value=median(extra),
                unit="cores",
                at_most=0.3,
                note=f"{alone:.2f} without them, {watched:.2f} with them",
            ),
            Figure(
                what="first view after login, NiceGUI loaded, cold Chromium cache",
                value=median(views),
                unit="s",
                at_most=1.5,
                note=f"{min(views):.2f} to {max(views):.2f} s for {VIEWS}; the daemon's first: {views[0]:.2f} s",
            ),
            Figure(
                what="largest page after the first, all transfers",
                value=max(sizes) / 1e6,
                unit="MB",
                at_most=1.0,
            ),
            Figure(what="sent to one viewer", value=median(pushed) / 1000, unit="kB/s"),
            Figure(
                what="requests per second through the gateway with 20 viewers",
                value=median(busy for _, busy in rounds),
                ratio=median(ratios),
                peer="no viewers",
                note=f"{min(ratios):.2f} to {max(ratios):.2f} in {ROUNDS} rounds; "
                f"the viewers used {median(viewer_cores):.2f} cores of a machine saturated by clients, HAProxy and nodes",
            ),
            Figure(what="memory of the nodegate process", value=memory / 1e6, unit="MB"),
        ),
        details={
            "sizes": dict(zip(PATHS, sizes, strict=True)),
            "first views": views,
            "cores": cores,
            "requests": rounds,
        },
    )


async def _alternate(
    daemon: Daemon, received: list[int], quiet: Measure, busy: Measure, rounds: int, *, what: str
) -> list[tuple[float, float]]:
    """Measure pairs of `quiet` (no viewers) and `busy` (all viewers), alternating their order to even out noise."""
    found = []
    for number in range(rounds):
        print(f"  {what}: round {number + 1} of {rounds}", flush=True)
        before = await quiet() if number % 2 == 0 else None
        async with _viewers(daemon, received):
            during = await busy()
        found.append((before if before is not None else await quiet(), during))
    return found


async def _all_up(daemon: Daemon) -> bool:
    metrics = await daemon.metrics()
    return metrics.get('nodegate_nodes{kind="iri",pool="main",status="up"}') == NODES


async def _cores(daemon: Daemon) -> float:
    before = Usage.of(daemon.pid)
    await asyncio.sleep(SECONDS)
    return Usage.of(daemon.pid).cores_since(before)


async def _throughput(daemon: Daemon) -> float:
    """Requests per second with 20 connections; the clients run in a separate process from the viewers."""
    found = await hammer(
        daemon.url, [GET_NODE_INFO], connections=20, seconds=LOAD_SECONDS, workdir=daemon.state.parent
    )
    return found.requests / found.seconds


async def _first_views(daemon: Daemon) -> tuple[list[float], list[float]]:
    """Seconds from login to a rendered table with a cold browser cache, and each page's bytes with a warm one."""
    from playwright.async_api import async_playwright

    views = []
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(
            executable_path="/usr/bin/chromium-headless-shell", args=["--no-sandbox"]
        )
        for _ in range(VIEWS):
            context = await browser.new_context()
            page = await context.new_page()
            views.append(await _first_view(daemon, page))
        session = await context.new_cdp_session(page)
        await session.send("Network.enable")
        sizes: list[float] = []
        session.on("Network.loadingFinished", lambda event: sizes.append(event["encodedDataLength"]))
        after = []
        for path in (*PATHS, *PATHS):  # the first round warms the cache
            sizes.clear()
            await page.goto(daemon.admin_url + path)
            await page.get_by_role("heading", level=1).wait_for()
            await page.wait_for_load_state("networkidle")
            after.append(sum(sizes))
        await browser.close()
    return views, after[len(PATHS) :]


async def _first_view(daemon: Daemon, page: Page) -> float:
    token = (daemon.state / "token").read_text().strip()
    await page.goto(f"{daemon.admin_url}/ui/login?next=/ui/nodes")
    await page.get_by_label("Password or admin token").fill(token)
    await asyncio.sleep(3)  # typing time, during which NiceGUI loads
    began = time.monotonic()
    await page.get_by_role("button", name="Log in").click()
    await page.locator("tbody tr").first.wait_for()
    return time.monotonic() - began


@asynccontextmanager
async def _viewers(daemon: Daemon, received: list[int]) -> AsyncIterator[None]:
    """Simulate viewers with one open page each: a browser's traffic, without rendering."""
    async with AsyncExitStack() as stack:
        http = await stack.enter_async_context(
            aiohttp.ClientSession(
                headers={"Origin": daemon.admin_url}, cookie_jar=aiohttp.CookieJar(unsafe=True)
            )
        )
        token = (daemon.state / "token").read_text().strip()
        async with http.post(f"{daemon.admin_url}/ui/login", data={"password": token}) as response:
            assert response.status == 200
        tasks = [
            asyncio.create_task(_watch(http, daemon.admin_url, PATHS[number % len(PATHS)], received))
            for number in range(VIEWERS)
        ]
        try:
            yield
            for task in tasks:
                if task.done():
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def _watch(http: aiohttp.ClientSession, url: str, path: str, received: list[int]) -> None:
    async with http.get(url + path) as response:
        found = _QUERY.search(await response.text())
    assert found is not None
    query: dict[str, Any] = ast.literal_eval(found[1])  # JavaScript defines True and None
    query |= {"EIO": "4", "transport": "websocket", "tab_id": str(uuid4()), "document_id": str(uuid4())}
    params = {name: json.dumps(value).strip('"') for name, value in query.items()}
    socket_url = f"{url.replace('http', 'ws')}/ui/_nicegui_ws/socket.io/"
    # Browsers never open a WebSocket on a connection that has carried something else.
    async with (
        aiohttp.ClientSession(headers=http.headers, cookie_jar=http.cookie_jar) as fresh,
        fresh.ws_connect(socket_url, params=params, max_msg_size=0) as socket,
    ):
        await socket.receive_str()
        await socket.send_str("40")
        count = 0
        async for message in socket:
            text = str(message.data)
            received[0] += len(text)
            if text == "2":
                await socket.send_str("3")
            elif text.startswith("42"):
                count += 1
                if count % 3 == 0:
                    ack = {"client_id": query["client_id"], "next_message_id": count}
                    await socket.send_str("42" + json.dumps(["ack", ack]))
        raise Unavailable(f"the page {path} was closed with {socket.close_code} after {count} messages")
