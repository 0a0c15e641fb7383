"""A node's neighbours in the dashboard, in a real browser."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from playwright.async_api import expect

from support.clients.browser import PHONE, needs_chromium
from support.clients.dashboard import VIEWER, dashboard_of
from support.gateway import STEADY, Gateway, quick_lab
from support.nodes.rebased_metrics import FIRST, METRICS
from support.sharing import ON_FILE_LOOP, per_file

pytestmark = [pytest.mark.scenario, needs_chromium, ON_FILE_LOOP]

NEW = "192.0.2.77:15600"


@per_file
async def lab():
    async with quick_lab(trust_loopback=True) as lab:
        await lab.start(1)
        yield lab


@per_file
async def dashboard(lab):
    """Of a gateway with the lab's IRI node, and the empty pool `rebased`."""
    toml = STEADY + '[pools.rebased]\nkind = "rebased"\npaths = ["/rebased"]\n'
    async with Gateway(lab.nodes, toml=toml) as gateway, dashboard_of(gateway) as dashboard:
        yield dashboard


async def test_an_operator_adds_and_removes_a_neighbour_and_a_viewer_only_watches(lab, dashboard):
    (node,) = lab.nodes
    gateway = dashboard.gateway
    await gateway.until_serving(node.id)
    async with dashboard.logged_in(f"/ui/nodes/{node.id}", bypass_csp=True) as window:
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

    async with dashboard.logged_in(f"/ui/nodes/{node.id}", password=VIEWER) as window:
        card = window.page.get_by_role("region", name="Neighbours")
        await expect(card.locator("tbody tr")).to_have_count(3)
        await expect(card.get_by_role("button")).to_have_count(0)
        await lab.stop()
        await expect(card.get_by_role("alert")).to_contain_text("no current figures", timeout=20_000)
        await expect(card.locator("tbody tr", has_text="unknown")).to_have_count(3)


async def test_the_page_of_a_rebased_node_shows_the_peers_in_its_metrics(dashboard):
    async def metrics(request):
        return web.Response(text=METRICS)

    async with quick_lab() as lab, RawTestServer(metrics) as server:
        (node,) = await lab.start(1, "rebased")
        record = {"id": "own", "url": node.url, "kind": "rebased", "options": {"metrics_port": server.port}}
        await dashboard.gateway.api("POST", "/api/v1/nodes", record | {"pool": "rebased"})
        async with dashboard.logged_in("/ui/nodes/own", bypass_csp=True) as window:
            card = window.page.get_by_role("region", name="Peers")
            await expect(card).to_contain_text("The node is connected to 4 peers.")
            await expect(card.get_by_role("row", name=FIRST)).to_contain_text("18,250")
            assert await window.axe() == []
