"""The dashboard's pages about others: gateways of a real cluster, and owners who wait for a decision."""

from __future__ import annotations

import re
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import expect

from nodegate.lab.lab import Lab
from support import free_port, until
from support.clients.browser import chromium, needs_chromium, open_at, tab
from support.clients.dashboard import Dashboard
from support.cluster.consul import ConsulAgent, consul_binary
from support.daemon.portal_rig import MailServer, portal_toml, register
from support.gateway import QUICK, Gateway, quick_lab
from support.sharing import ON_FILE_LOOP, per_case, per_file

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.timeout(900),
    needs_chromium,
    ON_FILE_LOOP,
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


@dataclass(frozen=True)
class Fleet(Dashboard):
    """The dashboard of a gateway with a registration page. `second` is the other gateway of its cluster."""

    second: Gateway
    portal: str
    mails: MailServer
    lab: Lab
    alert_log: Path
    """What the alerts' channel was given, one document a line."""

    async def rows(self) -> dict[str, dict[str, Any]]:
        """Registrations by their owners' addresses."""
        document = await self.gateway.api("GET", "/api/v1/registrations")
        return {row["email"]: row for row in document["registrations"]}


@per_file
async def fleet() -> AsyncIterator[Fleet]:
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
        yield Fleet(gateways[0], browser, gateways[1], f"http://{listen}", mails, lab, alert_log)


def said(alert_log: Path) -> str:
    """All that the channel was given so far."""
    return alert_log.read_text() if alert_log.exists() else ""


async def test_an_operator_approves_one_owner_and_rejects_another_by_clicks(fleet: Fleet) -> None:
    async with tab(fleet.browser, java_script_enabled=False) as owner:
        for email, node in zip(MEMBERS, fleet.lab.nodes, strict=True):
            await register(owner.page, fleet.portal, node.url, email)
            await owner.page.goto((await fleet.mails.mail(email, "Confirm your node")).link)
            await owner.page.get_by_role("button", name="Confirm and join").click()
            await expect(owner.page.get_by_role("heading", level=1)).to_have_text("My nodes")
    assert await fleet.gateway.nodes() == {}
    await until(
        lambda: (
            len(re.findall("is registered and is waiting for approval", said(fleet.alert_log)))
            >= len(MEMBERS)
        ),
        what="the operator is notified of both",
    )
    friend, outsider = (node.url for node in fleet.lab.nodes)
    async with fleet.logged_in("/ui/registrations", password=fleet.gateway.token, bypass_csp=True) as window:
        page = window.page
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
        [name] = await until(fleet.gateway.nodes, what="the gateway has the node")
        await fleet.gateway.until_serving(name)
        row = (await fleet.rows())["friend@example.org"]
        assert (row["state"], row["node"]) == ("active", name)
        await fleet.mails.mail("friend@example.org", "is in")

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
        assert (await fleet.rows())["outsider@example.org"]["state"] == "rejected"
        assert list(await fleet.gateway.nodes()) == [name]
        assert "members only" in (await fleet.mails.mail("outsider@example.org", "was not accepted")).text
        await window.screenshots("dashboard-registrations-decided")
        assert await window.axe() == []

        await open_at(page, f"{fleet.url}/ui/events")
        await expect(page.get_by_text(f"the registration of {friend} is approved")).to_be_visible()
        assert window.faults == []
    await fleet.second.until_serving(name)  # the other gateway has it too


@per_case
async def restart_afterwards(fleet: Fleet) -> AsyncIterator[None]:
    yield
    if not fleet.second.alive:
        await fleet.second.start()


@pytest.mark.usefixtures("restart_afterwards")
async def test_the_other_gateways_are_shown_with_what_is_wrong_with_them(fleet: Fleet) -> None:
    async with fleet.logged_in("/ui/cluster", password=fleet.gateway.token, bypass_csp=True) as window:
        page = window.page
        rows = page.get_by_role("table", name="Gateways").locator("tbody tr")
        await expect(rows).to_have_count(2)
        await expect(rows.filter(has_text="east (this one)")).to_contain_text("alive")
        await expect(rows.filter(has_text="west")).to_contain_text(fleet.second.listen)
        await expect(rows.filter(has_text="west")).to_contain_text("alive")
        await window.screenshots("dashboard-cluster-alive")
        assert await window.axe() == []
        await fleet.second.kill()
        await expect(rows.filter(has_text="west")).to_contain_text("gone")
        await window.screenshots("dashboard-cluster-gone")
        assert await window.axe() == []

        async def loss_is_logged() -> bool:
            # Where the machine is busy it may have been missed for a moment before.
            path = "/api/v1/events?kind=peer-lost&kind=peer-back&subject=peer/west"
            found = (await fleet.gateway.api("GET", path))["events"]
            return bool(found) and found[-1]["kind"] == "peer-lost"

        await until(loss_is_logged, what="the loss is an event")
        assert window.faults == []
