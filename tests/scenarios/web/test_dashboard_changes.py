"""An operator changes nodes, bans, silences and policies in the dashboard, in a real browser."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import aiohttp
import pytest
from playwright.async_api import Page, expect

from support import until
from support.clients.browser import PHONE, is_live, needs_chromium, open_at, tab
from support.clients.dashboard import (
    FOCUSED,
    HOSTILE,
    VIEWER,
    Dashboard,
    arrives,
    busy_pool,
    refusing,
)
from support.dataplane.rpc_nodes import rpc
from support.gateway import QUICK, Gateway
from support.sharing import ON_FILE_LOOP, per_case, per_file
from support.site import Client, Site

pytestmark = [pytest.mark.scenario, needs_chromium, ON_FILE_LOOP]


@per_file
async def shared() -> AsyncIterator[tuple[Site, Dashboard]]:
    async with busy_pool() as both:
        yield both


@per_case
async def dashboard(shared: tuple[Site, Dashboard]) -> AsyncIterator[Dashboard]:
    """Afterwards the gateway has its former nodes and the shipped policy, and no bans or silences."""
    _, dashboard = shared
    gateway = dashboard.gateway
    before = await gateway.nodes()
    yield dashboard
    after = await gateway.nodes()
    for name in after.keys() - before.keys():
        await gateway.cli("nodes", "remove", name, "--now")
        await gateway.until_removed(name)
    for name, row in before.items():
        if name not in after:
            await gateway.api("POST", "/api/v1/nodes", {"id": name, "url": row["url"], "kind": "iri"})
        elif (after[name]["weight"], after[name]["intent"]) != (100, "serve"):
            await gateway.api("PATCH", f"/api/v1/nodes/{name}", {"weight": 100, "intent": "serve"})
    for ban in (await gateway.api("GET", "/api/v1/bans"))["bans"]:
        await gateway.api("DELETE", f"/api/v1/bans/{ban['client']}")
    for silence in (await gateway.api("GET", "/api/v1/alerts"))["silences"]:
        await gateway.api("DELETE", f"/api/v1/alerts/silences/{silence['id']}")
    if (await gateway.api("GET", "/api/v1/policies/iri"))["source"] != "shipped":
        await gateway.api("DELETE", "/api/v1/policies/iri")
    await gateway.until_serving(*before.keys() - {"dead"})


@per_case
async def client(shared: tuple[Site, Dashboard]) -> Client:
    return shared[0].client(**{"X-IOTA-API-Version": "1"})


@per_case
async def spare(shared: tuple[Site, Dashboard]) -> str:
    """The URL of a node that the gateway does not have."""
    return (await shared[0].lab.add("iri")).url


async def refused_request(gateway: Gateway, client: Client) -> str:
    """Send a request that the policy refuses; its id, once the access log has it."""
    response = await client.request("POST", json={"command": "attachToTangle", "trytes": ["A"]})
    assert response.status == 403
    request = response.headers["x-request-id"]
    log = gateway.state / "access.log"
    await until(lambda: request in log.read_text(), what="the request is logged", every=0.1)
    return request


async def test_a_node_is_drained_weighted_and_removed_and_undo_brings_it_back(dashboard: Dashboard) -> None:
    async with dashboard.logged_in("/ui/nodes") as window:
        page = window.page
        await page.get_by_role("button", name="Change iri-2").click()
        dialog = page.get_by_role("dialog")
        apply = dialog.get_by_role("button", name="Apply")
        await expect(apply).to_be_disabled()
        await dialog.get_by_role("radio", name="Drain: no new requests").click()
        await expect(dialog).to_contain_text("4 other nodes of the pool main are serving")
        await dashboard.gateway.intend("iri-4", "drain")  # somebody else, while the dialog is open
        await expect(dialog).to_contain_text("3 other nodes of the pool main are serving")
        await dashboard.gateway.intend("iri-4", "serve")
        await expect(dialog).to_contain_text("4 other nodes of the pool main are serving")
        for weight in ("900", "3.7"):
            await dialog.get_by_label("Weight, 0 to 256").fill(weight)
            await expect(dialog).to_contain_text("The weight must be a whole number from 0 to 256.")
            await expect(apply).to_be_disabled()
            await dialog.get_by_label("Weight, 0 to 256").fill("100")
            await expect(apply).to_be_enabled()
        await apply.click()
        await expect(page.locator(".message")).to_contain_text("iri-2 is draining")
        await dashboard.gateway.until_node("iri-2", lambda row: row["serving"] is False, "is out of HAProxy")
        servers = (await dashboard.gateway.api("GET", "/api/v1/nodes/iri-2"))["servers"]
        assert {server["state"] for server in servers} == {"drain"}
        await expect(page.locator("tr", has_text="iri-2").locator(".s-draining")).to_have_text("draining")
        await page.get_by_role("button", name="Undo").click()
        await expect(page.locator(".message")).to_contain_text("was reverted")
        await dashboard.gateway.until_serving("iri-2")

        await open_at(page, f"{dashboard.url}/ui/nodes/iri-3")
        await page.get_by_role("button", name="Change", exact=True).click()
        await dialog.get_by_label("Weight, 0 to 256").fill("7")
        await apply.click()
        await expect(page.locator(".message")).to_contain_text("weight of iri-3 is 7")
        await until(lambda: weight_of(dashboard, "iri-3", 7), what="HAProxy has the weight")
        await page.get_by_role("button", name="Undo").click()
        await until(lambda: weight_of(dashboard, "iri-3", 100), what="HAProxy has the former weight")
        await page.get_by_role("button", name="Drain").click()
        await dashboard.gateway.until_node("iri-3", lambda row: row["serving"] is False, "is out of HAProxy")
        await page.get_by_role("button", name="Serve").click()
        await dashboard.gateway.until_serving("iri-3")
        await page.get_by_role("button", name="Change", exact=True).click()
        await dialog.get_by_role("radio", name="Remove: drain, then delete").click()
        await apply.click()
        await expect(page.locator(".message")).to_contain_text("will then be removed")
        await expect(page.locator(".s-gone")).to_have_text("gone")
        await expect(page.get_by_text("The node is not in HAProxy.")).to_be_visible()
        await expect(page.get_by_role("button", name="Change", exact=True)).to_be_hidden()
        await page.get_by_role("button", name="Undo").click()
        await dashboard.gateway.until_serving("iri-3")
        await expect(page.get_by_role("button", name="Change", exact=True)).to_be_visible()


async def test_a_node_is_added_by_its_address_and_an_alert_is_silenced_for_one_node_alone(
    dashboard: Dashboard, spare: str
) -> None:
    async with dashboard.logged_in("/ui/add", size=PHONE, bypass_csp=True) as window:
        page = window.page
        address = page.get_by_label("URL of the node's API")
        answer = page.locator("p.effect")
        with refusing() as nobody:
            await address.fill(nobody)
            await page.keyboard.press("Enter")
            await expect(answer).to_contain_text("refused")
        await address.fill(f' "{spare.removeprefix("http://")}/", ')
        await page.keyboard.press("Enter")
        await expect(answer).to_contain_text(f"{spare} is a node of kind iri")
        assert await window.axe() == []
        await address.fill("http://192.0.2.1")
        await expect(answer).to_contain_text("Probe the address first")
        await expect(page.get_by_role("button", name="Add", exact=True)).to_be_hidden()
        await address.fill(spare)
        await page.keyboard.press("Enter")
        await page.get_by_role("textbox", name="Name").fill("spare")
        await page.get_by_role("button", name="Add", exact=True).click()
        await expect(page.locator(".message")).to_contain_text("spare is added")
        await dashboard.gateway.until_serving("spare")
        await page.get_by_role("button", name="Undo").click()
        await expect(page.locator(".message")).to_contain_text("spare is being removed")

        await until(lambda: counts_alerts(page, dashboard, dead=True), what="the header counts the dead node")
        await page.locator(".top").get_by_role("link", name="alert").click()
        await arrives(page, "Alerts")
        await page.get_by_role("button", name="Silence node-down of dead").click()
        await expect(page.get_by_role("radio", name="Only node-down of dead")).to_be_checked()
        await window.screenshot("dashboard-silence-dark-390")
        assert await window.axe() == []
        await page.get_by_role("dialog").get_by_role("button", name="Silence").click()
        await expect(page.locator(".message")).to_contain_text("node-down of node/dead is silenced for 2 h")
        await until(
            lambda: counts_alerts(page, dashboard, dead=False), what="the header leaves the dead node out"
        )
        [silence] = (await dashboard.gateway.api("GET", "/api/v1/alerts"))["silences"]
        assert (silence["rule"], silence["subject"]) == ("node-down", "node/dead")
        await page.get_by_role("button", name="End the silence of node-down of node/dead").click()
        await until(lambda: counts_alerts(page, dashboard, dead=True), what="the header counts it again")
        assert window.faults == []


async def counts_alerts(page: Page, dashboard: Dashboard, *, dead: bool) -> bool:
    """Whether the header counts what fires and is not silenced, with or without the dead node. A busy machine may
    bring other alerts."""
    alerts = (await dashboard.gateway.api("GET", "/api/v1/alerts"))["alerts"]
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


async def weight_of(dashboard: Dashboard, node: str, weight: int) -> bool:
    servers = (await dashboard.gateway.api("GET", f"/api/v1/nodes/{node}"))["servers"]
    return bool(servers) and {server["weight"] for server in servers} == {weight}


async def test_a_client_is_banned_and_set_free(dashboard: Dashboard) -> None:
    async with dashboard.logged_in("/ui/clients") as window:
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
        assert [ban["client"] for ban in (await dashboard.gateway.api("GET", "/api/v1/bans"))["bans"]] == [
            "198.51.100.9"
        ]
        await page.get_by_role("button", name="Lift the ban of 198.51.100.9").click()
        await expect(page.get_by_text("No clients are banned.")).to_be_visible()
        assert (await dashboard.gateway.api("GET", "/api/v1/bans"))["bans"] == []
        await page.get_by_role("button", name="Ban a client").click()
        await page.get_by_role("dialog").get_by_label("IP address").fill(HOSTILE)
        await page.get_by_role("button", name="Ban", exact=True).click()
        await expect(page.locator(".message")).to_contain_text("is not an IP address")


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
    dashboard: Dashboard, client: Client
) -> None:
    async with dashboard.logged_in(bypass_csp=True) as window:
        page = window.page

        @asynccontextmanager
        async def job() -> AsyncIterator[Keyboard]:
            await open_at(page, f"{dashboard.url}/ui/")
            keyboard = Keyboard(page)
            yield keyboard
            assert keyboard.presses <= 3

        async with job() as keyboard:  # a request by its id
            await keyboard.find(await refused_request(dashboard.gateway, client))
            await expect(page.get_by_text("requested attachToTangle")).to_be_visible()
        async with job() as keyboard:  # the cause of a client's errors
            await keyboard.find(client.address)
            await expect(page.get_by_text("the method attachToTangle does not exist").first).to_be_visible()
        async with job() as keyboard:  # a bad node out, and in again
            await keyboard.press("dead is down.*")
            await arrives(page, "dead")
            await keyboard.press("Drain")
            await expect(page.get_by_role("button", name="Serve")).to_be_visible()
            await keyboard.press("Serve")
            await expect(page.get_by_role("button", name="Drain")).to_be_visible()
        async with job() as keyboard:  # a ban, and its end
            await refused_request(dashboard.gateway, client)
            await keyboard.press("Clients")
            await arrives(page, "Clients")
            await keyboard.press(f"Ban 10 min: {client.address}")
            await keyboard.press(f"Lift the ban of {client.address}")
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
    dashboard: Dashboard, client: Client
) -> None:
    request = await refused_request(dashboard.gateway, client)
    async with dashboard.logged_in(bypass_csp=True) as window:
        page = window.page
        field = page.get_by_role("searchbox")
        await field.fill(client.address)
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
        before = (await dashboard.gateway.api("GET", "/api/v1/policies/iri"))["version"]
        await form.get_by_role("button", name="Apply").click()
        await expect(page.locator(".message")).to_contain_text("the policy of iri is active: 1 change")
        assert (await dashboard.gateway.api("GET", "/api/v1/policies/iri"))["version"] != before
        await page.get_by_role("button", name="Undo").click()
        await expect(page.locator(".message")).to_contain_text("was reverted")
        assert (await dashboard.gateway.api("GET", "/api/v1/policies/iri"))["version"] == before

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
        assert (await dashboard.gateway.api("GET", "/api/v1/policies/iri"))["version"] == before

        await field.fill(HOSTILE)
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("No key, node, method or client matches")).to_be_visible()
        assert await page.evaluate("window.pwned") is None


async def test_allowing_an_admin_method_warns_and_needs_confirmation(dashboard: Dashboard) -> None:
    toml = QUICK.replace("[pools.main]\n", '[pools.main]\nkind = "evm"\n')
    async with Gateway(toml=toml) as gateway, tab(dashboard.browser) as window:
        call = rpc("debug_setHead", "0x0")
        async with aiohttp.ClientSession() as session, session.post(gateway.url, json=call) as response:
            request = response.headers["X-Request-Id"]
        await until(lambda: request in (gateway.state / "access.log").read_text(), what="it is logged")

        async def is_open() -> bool:
            return (
                "debug_setHead" in (await gateway.api("GET", "/api/v1/policies/evm"))["effective"]["methods"]
            )

        page = window.page
        warning = "debug_setHead: controls the node: it rewinds"
        await Dashboard(gateway, dashboard.browser).log_in(page, gateway.token)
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


async def test_the_table_of_nodes_is_sorted_and_filtered_and_a_row_that_moves_keeps_the_focus(
    dashboard: Dashboard,
) -> None:
    async with dashboard.logged_in("/ui/nodes") as window:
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
            await dashboard.gateway.api("PATCH", "/api/v1/nodes/iri-4", {"weight": weight})
            await expect(names.nth(place)).to_have_text("iri-4")
            held = await page.evaluate("document.activeElement.getAttribute('aria-label')")
            assert held == "Change iri-4"


async def test_a_new_password_sends_open_pages_back_to_the_login(dashboard: Dashboard) -> None:
    async with dashboard.logged_in("/ui/nodes", password=VIEWER) as window:
        # The same words, but another hash.
        assert (await dashboard.gateway.cli("password", "set", "--role", "viewer", stdin=VIEWER)).code == 0
        await expect(window.page.get_by_role("alert")).to_contain_text("session has ended")
