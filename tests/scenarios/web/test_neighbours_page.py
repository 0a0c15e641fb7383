"""A node's neighbours in the dashboard, in a real browser."""

from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from playwright.async_api import expect

from nodegate.model.access import Role
from nodegate.web.dashboard.passwords import Passwords
from support.clients.browser import PHONE, chromium, is_live, needs_chromium, tab
from support.gateway import Gateway, quick_lab
from support.nodes.rebased_metrics import FIRST, METRICS

pytestmark = [pytest.mark.scenario, needs_chromium]

NEW = "192.0.2.77:15600"


@asynccontextmanager
async def node_page(gateway, node_id, role=Role.OPERATOR):
    Passwords(gateway.state).put(role, f"the password of the {role}")
    async with chromium() as browser, tab(browser, bypass_csp=True) as window:
        await window.page.goto(f"http://{gateway.admin}/ui/nodes/{node_id}")
        await window.page.get_by_label("Password or admin token").fill(f"the password of the {role}")
        await window.page.get_by_role("button", name="Log in").click()
        await is_live(window.page)
        yield window


async def test_an_operator_adds_and_removes_a_neighbour_and_a_viewer_only_watches():
    async with quick_lab(trust_loopback=True) as lab:
        (node,) = await lab.start(1)
        async with Gateway([node]) as gateway:
            await gateway.until_serving(node.id)
            async with node_page(gateway, node.id) as window:
                page = window.page
                card = page.get_by_role("region", name="Neighbours")
                rows = card.locator("tbody tr")
                await expect(rows).to_have_count(3)
                await expect(rows.first).to_contain_text("live", timeout=20_000)
                await expect(card).to_contain_text("IRI forgets each change when it restarts")

                await card.get_by_role("button", name="Add a neighbour").click()
                await page.get_by_role("dialog").get_by_label("Address").fill(f"tcp://{NEW}")
                await page.get_by_role("button", name="Add", exact=True).click()
                await expect(rows).to_have_count(4)
                await expect(page.locator(".message")).to_contain_text("until the node restarts")
                await expect(page.get_by_role("dialog")).to_have_count(0)
                await expect(rows.last).not_to_contain_text("unknown", timeout=20_000)
                await expect(rows.first).to_contain_text("live")
                await page.get_by_role("button", name="Close").click()
                await window.screenshot("dashboard-neighbours")
                assert await window.axe() == []

                await card.get_by_role("button", name=f"Remove {NEW}").click()
                await page.get_by_role("button", name="Remove it").click()
                await expect(rows).to_have_count(3)
                await page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
                assert await page.evaluate("document.documentElement.scrollWidth") <= PHONE[0]

            events = (await gateway.api("GET", "/api/v1/events?actor=operator"))["events"]
            kinds = [each["kind"] for each in events if each["subject"] == f"node/{node.id}"]
            assert kinds == ["neighbour-added", "neighbour-removed"]

            async with node_page(gateway, node.id, Role.VIEWER) as window:
                card = window.page.get_by_role("region", name="Neighbours")
                await expect(card.locator("tbody tr")).to_have_count(3)
                await expect(card.get_by_role("button")).to_have_count(0)
                await lab.stop()
                await expect(card.get_by_role("alert")).to_contain_text("no current figures", timeout=20_000)
                await expect(card.locator("tbody tr", has_text="unknown")).to_have_count(3)


async def test_the_page_of_a_rebased_node_shows_the_peers_in_its_metrics():
    async def metrics(request):
        return web.Response(text=METRICS)

    async with quick_lab() as lab, RawTestServer(metrics) as server, Gateway() as gateway:
        (node,) = await lab.start(1, "rebased")
        record = {"id": "own", "url": node.url, "kind": "rebased", "options": {"metrics_port": server.port}}
        await gateway.api("POST", "/api/v1/nodes", record)
        async with node_page(gateway, "own") as window:
            card = window.page.get_by_role("region", name="Peers")
            await expect(card).to_contain_text("The node is connected to 4 peers.")
            await expect(card.get_by_role("row", name=FIRST)).to_contain_text("18,250")
            assert await window.axe() == []
