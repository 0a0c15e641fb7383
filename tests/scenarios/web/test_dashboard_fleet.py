"""The dashboard's pages about others: gateways of a real cluster, and owners who wait for a decision."""

from __future__ import annotations

import re
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Browser, expect

from nodegate.lab.lab import Lab
from support import free_port, until
from support.clients.browser import Tab, chromium, needs_chromium, open_at, tab
from support.cluster.consul import ConsulAgent, consul_binary
from support.daemon.portal_rig import MailServer, portal_toml, register
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.timeout(900),
    needs_chromium,
]

CLUSTER = """
[registry]
url = "{consul}"

[cluster]
name = "{name}"
service = "{service}"
peers = "127.0.0.1:{peers}"
"""
ALERTS = """
[alerts]
group = 0

[alerts.channels.file]
kind = "command"
command = ["/bin/sh", "-c", "cat >> {alert_log}; echo >> {alert_log}"]
severity = "info"
"""
MEMBERS = "friend@example.org", "outsider@example.org"


@dataclass
class Stage:
    """Two gateways of one cluster, the first with a registration page, and a browser."""

    first: Gateway
    second: Gateway
    portal: str
    mails: MailServer
    lab: Lab
    browser: Browser
    alert_log: Path
    """What the alerts' channel was given, one document a line."""

    @asynccontextmanager
    async def logged_in(self) -> AsyncIterator[Tab]:
        """A window of the first gateway's operator."""
        token = (self.first.state / "token").read_text().strip()
        async with tab(self.browser, bypass_csp=True) as window:
            await window.page.goto(f"http://{self.first.admin}/ui/login")
            await window.page.get_by_label("Password or admin token").fill(token)
            await window.page.get_by_role("button", name="Log in").click()
            await expect(window.page.get_by_role("navigation")).to_be_visible()
            yield window

    async def rows(self) -> dict[str, dict[str, Any]]:
        """Registrations by their owners' addresses."""
        document = await self.first.api("GET", "/api/v1/registrations")
        return {row["email"]: row for row in document["registrations"]}


@pytest.fixture
async def stage() -> AsyncIterator[Stage]:
    consul_binary()
    async with AsyncExitStack() as stack:
        consul = stack.enter_context(ConsulAgent())
        mails = stack.enter_context(MailServer())
        lab = await stack.enter_async_context(quick_lab())
        await lab.start(2)
        listen = f"127.0.0.1:{free_port()}"
        service = f"gw{free_port()}"
        gateways = []
        alert_log = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ngalert-"))) / "alerts"
        portal = portal_toml(mails.port, listen, approval=True) + ALERTS.format(alert_log=alert_log)
        for name, more in (("east", portal), ("west", "")):
            cluster = CLUSTER.format(consul=consul.url, name=name, service=service, peers=free_port())
            toml = cluster + QUICK.replace("[pools.main]\n", '[pools.main]\nkind = "iri"\n') + more
            gateways.append(await stack.enter_async_context(Gateway(toml=toml)))
        browser = await stack.enter_async_context(chromium())
        yield Stage(*gateways, f"http://{listen}", mails, lab, browser, alert_log)


def said(alert_log: Path) -> str:
    """All that the channel was given so far."""
    return alert_log.read_text() if alert_log.exists() else ""


async def test_an_operator_approves_one_owner_and_rejects_another_by_clicks(stage: Stage) -> None:
    async with tab(stage.browser, java_script_enabled=False) as owner:
        for email, node in zip(MEMBERS, stage.lab.nodes, strict=True):
            await register(owner.page, stage.portal, node.url, email)
            await owner.page.goto((await stage.mails.mail(email, "Confirm your node")).link)
            await owner.page.get_by_role("button", name="Confirm and join").click()
            await expect(owner.page.get_by_role("heading", level=1)).to_have_text("My nodes")
    assert await stage.first.nodes() == {}
    await until(
        lambda: (
            len(re.findall("is registered and is waiting for approval", said(stage.alert_log)))
            >= len(MEMBERS)
        ),
        what="the operator is notified of both",
    )
    friend, outsider = (node.url for node in stage.lab.nodes)
    async with stage.logged_in() as window:
        page = window.page
        await open_at(page, f"http://{stage.first.admin}/ui/registrations")
        waiting = page.get_by_role("table", name="Waiting registrations")
        await expect(waiting.locator("tbody tr")).to_have_count(2)
        badge = page.get_by_role("link", name="Registrations 2 pending")
        await expect(badge).to_be_visible()
        await window.screenshots("dashboard-registrations-waiting")
        assert await window.axe() == []

        await page.get_by_role("button", name=f"Review the registration of {friend}").click()
        dialog = page.get_by_role("dialog")
        await expect(dialog).to_contain_text(
            "If rejected, it is removed and its owner is notified by e-mail."
        )
        await window.screenshot("dashboard-decide-dark-1360")
        await dialog.get_by_role("button", name="Approve").click()
        await expect(page.locator(".message")).to_contain_text(f"the node {friend} is approved")
        [name] = await until(stage.first.nodes, what="the gateway has the node")
        await stage.first.until_serving(name)
        row = (await stage.rows())["friend@example.org"]
        assert (row["state"], row["node"]) == ("active", name)
        await stage.mails.mail("friend@example.org", "is in")

        await page.get_by_role("button", name=f"Review the registration of {outsider}").click()
        await dialog.get_by_label("Reason, e-mailed to the owner").fill("<b>members only</b>")
        await dialog.get_by_role("button", name="Reject").click()
        await expect(page.locator(".message")).to_contain_text(f"the registration of {outsider} has ended")
        await expect(waiting.locator("tbody tr")).to_have_count(0)
        await expect(page.get_by_text("No pending registrations.")).to_be_visible()
        others = page.get_by_role("table", name="Registrations", exact=True)
        await expect(others.locator("tr", has_text=outsider)).to_contain_text("<b>members only</b>")
        await expect(others.locator("tr", has_text=friend)).to_contain_text("active")
        await expect(page.get_by_role("button", name=f"End the registration of {friend}")).to_be_in_viewport(
            ratio=1
        )
        assert (await stage.rows())["outsider@example.org"]["state"] == "rejected"
        assert list(await stage.first.nodes()) == [name]
        assert "members only" in (await stage.mails.mail("outsider@example.org", "was not accepted")).text
        await window.screenshots("dashboard-registrations-decided")
        assert await window.axe() == []

        await open_at(page, f"http://{stage.first.admin}/ui/events")
        await expect(page.get_by_text(f"the registration of {friend} is approved")).to_be_visible()
        assert window.faults == []
    await stage.second.until_serving(name)  # the other gateway has it too


async def test_the_other_gateways_are_shown_with_what_is_wrong_with_them(stage: Stage) -> None:
    async with stage.logged_in() as window:
        page = window.page
        await open_at(page, f"http://{stage.first.admin}/ui/cluster")
        rows = page.get_by_role("table", name="Gateways").locator("tbody tr")
        await expect(rows).to_have_count(2)
        await expect(rows.filter(has_text="east (this one)")).to_contain_text("alive")
        await expect(rows.filter(has_text="west")).to_contain_text(stage.second.listen)
        await expect(rows.filter(has_text="west")).to_contain_text("alive")
        await window.screenshots("dashboard-cluster-alive")
        assert await window.axe() == []
        await stage.second.kill()
        await expect(rows.filter(has_text="west")).to_contain_text("gone")
        await window.screenshots("dashboard-cluster-gone")
        assert await window.axe() == []

        async def loss_is_logged() -> bool:
            # Where the machine is busy it may have been missed for a moment before.
            path = "/api/v1/events?kind=peer-lost&kind=peer-back&subject=peer/west"
            found = (await stage.first.api("GET", path))["events"]
            return bool(found) and found[-1]["kind"] == "peer-lost"

        await until(loss_is_logged, what="the loss is an event")
        assert window.faults == []
