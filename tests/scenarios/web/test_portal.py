"""The registration page as owners meet it: a real browser without scripts, real mails, real nodes, real traffic."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

import pytest
import pytest_asyncio
from playwright.async_api import Browser, Page

from nodegate.lab.lab import Lab
from nodegate.lab.server import NodeServer
from support import free_port, until
from support.clients.browser import THEMES, Tab, chromium, needs_chromium, tab
from support.daemon.portal_rig import MailServer, portal_toml, press, register
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.timeout(900),
    pytest.mark.asyncio(loop_scope="module"),
    needs_chromium,
]

KIND = QUICK.replace("[pools.main]\n", '[pools.main]\nkind = "iri"\n')
OWNER = "owner@example.org"
SIZE = (1000, 900)


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def browser() -> AsyncIterator[Browser]:
    async with chromium() as browser:
        yield browser


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def lab() -> AsyncIterator[Lab]:
    async with quick_lab() as lab:
        yield lab


@pytest_asyncio.fixture(loop_scope="module")
async def node(lab: Lab) -> AsyncIterator[NodeServer]:
    """A good node of nobody's."""
    [node] = await lab.start(1)
    yield node
    await lab.remove(node.id)


@pytest_asyncio.fixture(loop_scope="module")
async def window(browser: Browser) -> AsyncIterator[Tab]:
    """A window that runs no scripts."""
    async with tab(browser, size=SIZE, theme="light", java_script_enabled=False) as window:
        yield window


@pytest.fixture
def mails() -> Iterator[MailServer]:
    with MailServer() as server:
        yield server


async def heading(page: Page) -> str:
    return (await page.get_by_role("heading", level=1).inner_text()).strip()


async def test_the_whole_way_from_the_form_to_traffic_and_out_again(
    window: Tab, node: NodeServer, mails: MailServer
) -> None:
    page = window.page
    listen = f"127.0.0.1:{free_port()}"
    base = f"http://{listen}"
    toml = KIND + portal_toml(mails.port, listen, more="probation = 4.0")
    async with Gateway(toml=toml) as gateway:
        await page.goto(base)
        await window.screenshots("portal-form")
        await register(page, base, node.url, OWNER)
        assert "well" in await heading(page)
        await window.screenshots("portal-sent")

        mail = await mails.mail(OWNER, "Confirm your node")
        await page.goto(mail.link)
        await page.goto(mail.link)  # merely opening the link does not consume it
        await window.screenshots("portal-confirm")
        assert await gateway.nodes() == {}
        await press(page, "Confirm and join")
        assert await heading(page) == "My nodes"

        [row] = (await gateway.api("GET", "/api/v1/registrations"))["registrations"]
        name = row["node"]
        assert (row["state"], row["email"], row["url"]) == ("active", OWNER, node.url)
        await gateway.until_serving(name)
        assert f"joins as {name} with weight 10\n" in gateway.log
        alias = (await gateway.nodes())[name]["alias"]  # the id reveals the node's address
        assert (await gateway.cli("nodes", "show", alias, "--json")).json["id"] == name
        async with gateway.load(connections=2, rate=50.0) as stream:
            await until(
                lambda: stream.report().by_node.get(alias, 0) > 20, what="the new node answers clients"
            )
            await gateway.until_node(name, lambda row: row["weight"] == 100, "has its whole weight")
        assert stream.report().failures == 0

        async def shown() -> bool:
            await page.goto(f"{base}/mine")
            if "Your node is healthy and serving." not in await page.inner_text("main"):
                return False
            served = await page.locator("dt:text-is('Requests served') + dd").inner_text()
            return int(served.replace(",", "")) > 20

        await until(shown, what="the owner sees that the node serves, and its requests")
        await window.screenshots("portal-mine")

        await press(page, "Pause")
        await gateway.until_node(name, lambda row: row["intent"] == "drain", "is paused")
        assert "You have paused this node" in await page.inner_text("main")
        await press(page, "Resume")
        await gateway.until_serving(name)

        await page.get_by_text("Leave", exact=True).click()
        await window.screenshots("portal-leave")
        await press(page, "Remove")
        await mails.mail(OWNER, "has left the fleet")
        await gateway.until_removed(name)


async def test_the_page_under_a_path_of_the_gateway_with_approval_bans_and_a_badge(
    window: Tab, node: NodeServer, mails: MailServer
) -> None:
    page = window.page
    listen = f"127.0.0.1:{free_port()}"
    public = f"127.0.0.1:{free_port()}"
    base = f"http://{public}/join"
    toml = KIND + portal_toml(
        mails.port, listen, public_url=base, approval=True, more='path = "/join"\nprobation = 0.0'
    )
    gateway = Gateway(toml=toml, start=False)
    gateway.listen = public
    gateway.url = f"http://{public}"
    async with gateway:
        await gateway.start()
        await register(page, base, node.url, OWNER)
        link = (await mails.mail(OWNER, "Confirm your node")).link
        await page.goto(link)
        await press(page, "Confirm and join")
        log = gateway.state / "access.log"
        await until(
            lambda: log.read_text().count(r'"path":"\/join\/confirm"') >= 2,
            what="the link and the confirmation are logged",
        )
        assert link.rpartition("/")[2] not in log.read_text() + gateway.log
        assert "The operator will review it" in await page.inner_text("main")
        await window.screenshots("portal-waiting")
        await mails.mail(OWNER, "is waiting for approval")
        assert await gateway.nodes() == {}

        said = await gateway.cli("registrations", "list", "--only", "waiting", "--json")
        [row] = said.json["registrations"]
        assert (await gateway.cli("registrations", "approve", row["id"])).code == 0
        await mails.mail(OWNER, "is in")
        [name] = await until(gateway.nodes, what="the gateway has the node")
        await gateway.until_serving(name)
        assert (await gateway.nodes())[name]["weight"] == 100

        answer = await page.goto(f"{base}/badge/{name}.svg")
        assert answer is not None
        assert (answer.status, answer.headers["content-type"]) == (200, "image/svg+xml")
        assert f"{name}: up" in await answer.text()
        missing = await page.goto(f"{base}/badge/nobody.svg")
        assert missing is not None
        assert (missing.status, "unknown" in await missing.text()) == (404, True)

        before = len(mails.mails)
        assert (await gateway.cli("registrations", "ban", "@example.org", "--reason", "spam")).code == 0
        rejection = await mails.mail(OWNER, "was not accepted", after=before)
        assert "spam" in rejection.text
        await gateway.until_removed(name)
        said = await gateway.cli("events", "--kind", "registered", "--kind", "registration", "--json")
        assert [(event["kind"], event["data"]["state"]) for event in said.json["events"]] == [
            ("registered", "waiting"),
            ("registration", "approved"),
            ("registration", "banned"),
        ]
        count = len(mails.mails)
        await register(page, base, node.url, OWNER)  # the banned see what everybody sees, and get no mail
        assert "well" in await heading(page)
        await register(page, base, node.url, "other@example.net")
        await mails.mail("other@example.net", "Confirm your node")
        assert [mail.to for mail in mails.mails[count:]] == ["other@example.net"]
        async with gateway.load(connections=1, requests=1, rate=None) as stream:
            assert (await stream.wait()).failed == {"status 503": 1}  # all other paths lead to the pool
        assert "already exists" not in gateway.log


async def test_invalid_input_gets_a_clear_error_and_no_mail_is_sent(
    window: Tab, lab: Lab, node: NodeServer, mails: MailServer
) -> None:
    page = window.page
    listen = f"127.0.0.1:{free_port()}"
    base = f"http://{listen}"
    async with Gateway(toml=KIND + portal_toml(mails.port, listen)):
        await lab.fault(node.id, "hang")
        await register(page, base, node.url, OWNER)
        assert await heading(page) == "Add your node"
        assert "Your node cannot join yet" in await page.inner_text("main")
        assert "firewall" in await page.inner_text("main")
        await window.screenshots("portal-bad-node")
        hostile = "<script>alert(1)</script>'\"@x"
        await register(page, base, "http://10.0.0.1:14265/<b>", hostile)
        assert await page.get_by_label("Your e-mail address").input_value() == hostile
        assert "<script>alert" not in await page.content()
        await window.screenshots("portal-faults")
        await register(page, base, "192.168.1.1", OWNER)
        assert "a private network" in await page.inner_text("main")
        await page.goto(f"{base}/confirm/nonsense")
        assert await heading(page) == "This link does not work any more"
        await page.goto(f"{base}/nowhere")
        assert await heading(page) == "Not found"
        assert mails.mails == []


async def test_links_that_are_over_offer_a_new_one(window: Tab, node: NodeServer, mails: MailServer) -> None:
    page = window.page
    listen = f"127.0.0.1:{free_port()}"
    base = f"http://{listen}"
    async with Gateway(toml=KIND + portal_toml(mails.port, listen)) as gateway:
        await register(page, base, node.url, OWNER)
        first = await mails.mail(OWNER, "Confirm your node")
        await page.goto(first.link)
        await press(page, "Confirm and join")
        await page.goto(first.link)
        assert await heading(page) == "This link does not work any more"
        await window.screenshots("portal-link-over")
        await press(page, "Send me a new link")
        new = await mails.mail(OWNER, "The link to your nodes")
        assert OWNER not in await page.inner_text(
            "main"
        )  # a third party with the link must not learn whose it is

        await page.context.clear_cookies()
        await page.goto(f"{base}/mine")
        assert await heading(page) == "Get a link to your page"
        await window.screenshots("portal-link")
        await page.goto(new.link[:-1] + ("A" if new.link[-1] != "A" else "B"))
        assert "is invalid, or was altered" in await page.inner_text("main")
        await page.goto(new.link)
        await press(page, "Open my page")
        assert node.url in await page.inner_text("main")
        await press(page, "Sign out")
        await page.goto(f"{base}/mine")
        assert await heading(page) == "Get a link to your page"

        count = len(mails.mails)
        for email in ("nobody@example.org", OWNER):
            await page.goto(f"{base}/link")
            await page.get_by_label("Your e-mail address").fill(email)
            await press(page, "Send me a link")
            assert (await page.inner_text("main")).replace(email, "X").count("X") == 1
        await mails.mail(OWNER, "The link to your nodes", after=count)
        assert {mail.to for mail in mails.mails} == {OWNER}

        async def all_sent() -> bool:
            return (await gateway.api("GET", "/api/v1/registrations"))["mails"]["waiting"] == 0

        await until(all_sent, what="no mail waits")


async def test_registrations_survive_a_mail_server_outage_and_owners_are_notified_of_node_outages(
    window: Tab, lab: Lab, node: NodeServer, mails: MailServer
) -> None:
    page = window.page
    listen = f"127.0.0.1:{free_port()}"
    base = f"http://{listen}"
    toml = KIND + portal_toml(mails.port, listen, more="tell_after = 1.0\nremove_after = 3600.0")
    async with Gateway(toml=toml) as gateway:
        mails.stop()
        await register(page, base, node.url, OWNER)
        assert "well" in await heading(page)

        async def seen() -> bool:
            found = (await gateway.api("GET", "/api/v1/registrations"))["mails"]
            return found["waiting"] == 1 and "mail server" in found["error"]

        await until(seen, what="the operator sees the mail that waits")
        listed = await gateway.cli("registrations", "list")
        assert "1 mails wait to be sent: mail server 127.0.0.1" in listed.err
        assert gateway.log.count("registrations wait, and mails go out later") == 1

        async def event_texts() -> list[str]:
            events = (await gateway.api("GET", "/api/v1/events?kind=channel-failed&kind=channel-back"))[
                "events"
            ]
            return [event["text"] for event in events]

        await until(
            lambda: _says(event_texts, "mail server 127.0.0.1"), what="an event says what mails wait for"
        )
        mails.refuse = lambda address: "554 5.7.1 Relay access denied"
        mails.start()
        await gateway.restart()

        async def refused() -> bool:
            found = (await gateway.api("GET", "/api/v1/registrations"))["mails"]
            return "Relay access denied" in found["error"]

        await until(refused, what="the operator sees what is refused")
        mails.refuse = lambda address: None
        mail = await mails.mail(OWNER, "Confirm your node")
        await page.goto(mail.link)
        await press(page, "Confirm and join")
        await mails.mail(OWNER, "is in")
        await until(lambda: _says(event_texts, "works again"), what="an event says that mails go out")
        [name] = await until(gateway.nodes, what="the gateway has the node")
        await gateway.until_serving(name)
        await lab.fault(node.id, "refuse")
        out = await mails.mail(OWNER, "is down")
        assert "refused" in out.text or "no response" in out.text
        await page.goto(f"{base}/mine")
        assert "Your node gets no traffic" in await page.inner_text("main")
        await window.screenshots("portal-mine-out")
        await lab.heal(node.id)
        await mails.mail(OWNER, "is back")
        await gateway.cli("nodes", "remove", name)
        gone = await mails.mail(OWNER, "has left the fleet")
        assert "The operator" in gone.text


async def test_pages_have_no_accessibility_faults_that_axe_finds(
    browser: Browser, node: NodeServer, mails: MailServer
) -> None:
    listen = f"127.0.0.1:{free_port()}"
    base = f"http://{listen}"
    found: dict[str, list[str]] = {}
    async with (
        # axe is a script, and the pages allow none
        tab(browser, size=SIZE, bypass_csp=True) as window,
        Gateway(toml=KIND + portal_toml(mails.port, listen)),
    ):
        page = window.page
        for theme in THEMES:
            await page.emulate_media(color_scheme=theme)
            await page.goto(base)
            found[f"form {theme}"] = await window.axe()
            await register(page, base, "http://10.0.0.1", "no")
            found[f"faults {theme}"] = await window.axe()
            await register(page, base, "10.0.0.1", OWNER)
            found[f"bad node {theme}"] = await window.axe()
            await page.goto(f"{base}/link")
            found[f"link {theme}"] = await window.axe()
        await register(page, base, node.url, OWNER)
        found["sent"] = await window.axe()
        await page.goto((await mails.mail(OWNER, "Confirm your node")).link)
        found["confirm"] = await window.axe()
        await press(page, "Confirm and join")
        for theme in THEMES:
            await page.emulate_media(color_scheme=theme)
            found[f"mine {theme}"] = await window.axe()
    assert {name: faults for name, faults in found.items() if faults} == {}


async def _says(event_texts: Callable[[], Awaitable[list[str]]], words: str) -> bool:
    texts = await event_texts()
    return bool(texts) and words in texts[-1]
