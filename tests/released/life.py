"""Gateways that keep something of everything: a release fills them, and every later version must know it all."""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Mapping
from contextlib import closing
from typing import Any

import aiohttp

from nodegate.lab.lab import Lab
from support import free_port, until
from support.cluster.consul import ConsulAgent
from support.daemon.portal_rig import MailServer, portal_toml
from support.gateway import Gateway

NOBODY = "127.40.0.1:1"
"""On the loopback, where nobody listens: nodes that stand here disturb no other test."""
BASE_PORT = 14_900
"""Of the node that an owner registers: below the ports that tests are given."""
OWNER = "owner@example.org"
LATE = "late@example.org"
PASSWORD = "correct horse battery"
FOR_EVER = 4_102_444_800.0
"""The year 2100, in seconds since the epoch."""

SETTINGS = f"""
[alerts]
keep_days = 3650

[alerts.channels.away]
kind = "webhook"
url = "http://{NOBODY}/"

[pools.main]
kind = "iri"

[pools.web]
kind = "http"
hosts = ["web.example"]

[pools.auto]
kind = "http"
hosts = ["auto.example"]

[pools.auto.scaling]
size = 1
start = ["/bin/echo", '{{"url": "http://{NOBODY}"}}']
stop = ["/bin/true"]
"""
CLUSTER = """
[registry]
url = "consul://{place}"

[cluster]
name = "gw1"

[pools.main]
kind = "iri"
"""
POLICY = 'kind = "iri"\n[methods.getTips]\ndeny = true\n[methods.getTransactionsToApprove]\nrate = "5/10s"\n'
NODES: tuple[dict[str, Any], ...] = (
    {"id": "iri-a", "url": "http://127.40.0.2:1", "kind": "iri", "weight": 50, "options": {"pow": True}},
    {"id": "iri-b", "url": "http://127.40.0.3:1", "kind": "iri", "maxconn": 20, "intent": "drain"},
    {"id": "web-a", "url": f"https://{NOBODY}", "kind": "http", "pool": "web", "tls_verify": False,
     "options": {"path": "/health"}},
)  # fmt: skip


def alone(mail_port: int, *, scales: bool = False) -> Gateway:
    """A gateway with a registry of its own, a portal and channels; nothing of it runs yet."""
    toml = SETTINGS if scales else SETTINGS + "dry_run = true\n"
    return Gateway(toml=toml + portal_toml(mail_port, f"127.0.0.1:{free_port()}"), start=False)


def on_consul(place: str) -> Gateway:
    """A gateway whose registry is the Consul at `place`; nothing of it runs yet."""
    return Gateway(toml=CLUSTER.format(place=place), start=False)


async def fill(gateway: Gateway, mails: MailServer) -> None:
    """Give a running gateway of `alone` something to keep in each of its files, and stop it."""
    await _nodes_and_policy(gateway)
    async with Lab() as lab:
        nodes = await lab.start(2, base_port=BASE_PORT)
        await _register(gateway, mails, *(node.url for node in nodes))
        await _more(gateway)
        await gateway.terminate()
    with closing(sqlite3.connect(gateway.state / "events.db")) as events, events:
        events.execute("UPDATE silences SET until = ?", (FOR_EVER,))  # the API bounds them to a year


async def _more(gateway: Gateway) -> None:
    await gateway.api("POST", "/api/v1/registrations/bans", {"subject": "@spam.example", "reason": "spam"})
    silence = {"rule": "node-down", "subject": "node/iri-a", "seconds": 3600, "reason": "new disk"}
    await gateway.api("POST", "/api/v1/alerts/silences", silence)
    result = await gateway.cli("password", "set", "--role", "operator", stdin=PASSWORD + "\n")
    assert result.code == 0, result.err

    async def complete() -> bool:
        alerts = await gateway.api("GET", "/api/v1/alerts")
        owned = any("auto-auto-" in name for name in await gateway.nodes())
        return bool(owned and any(row["waiting"] for row in alerts["channels"]))

    await until(complete, what="a node is started, and an alert waits", within=300)


async def fill_cluster(gateway: Gateway) -> None:
    """The same for a gateway of `on_consul`."""
    await _nodes_and_policy(gateway)
    await until(gateway.state.joinpath("inventory.json").exists, what="the inventory is kept")
    await gateway.terminate()


async def _nodes_and_policy(gateway: Gateway) -> None:
    for node in NODES:
        await gateway.api("POST", "/api/v1/nodes", node)
    await gateway.api("PUT", "/api/v1/policies/iri", {"toml": POLICY, "file": "iri.toml"})


async def _register(gateway: Gateway, mails: MailServer, first: str, second: str) -> None:
    """An owner registers a node and confirms; the mail to another one waits."""
    base = re.search(r'public_url = "(.+)"', gateway.config.read_text())
    assert base is not None
    mails.refuse = lambda address: "451 later" if address == LATE else None
    cookies = aiohttp.CookieJar(unsafe=True)  # those of an IP address too
    async with aiohttp.ClientSession(base_url=base[1], cookie_jar=cookies) as browser:
        await send_form(browser, "/", "/", email=OWNER, place=first, kind="iri")
        link = (await mails.mail(OWNER, "Confirm your node")).link.removeprefix(base[1])
        await send_form(browser, link, link)
        await mails.mail(OWNER, "is in")
        await send_form(browser, "/", "/", email=LATE, place=second, kind="iri")


async def send_form(browser: aiohttp.ClientSession, page: str, path: str, **fields: str) -> None:
    """Send the form that stands on the page."""
    async with browser.get(page) as shown:
        token = re.search(r'name="form" value="([^"]+)"', await shown.text())
    assert token is not None
    async with browser.post(path, data={"form": token[1], **fields}) as answer:
        assert answer.status == 200, await answer.text()


async def remembered(gateway: Gateway) -> dict[str, Any]:
    """All that a gateway of `alone` knew when it was started, as its API returns it."""
    registrations = await gateway.api("GET", "/api/v1/registrations")
    bans = await gateway.api("GET", "/api/v1/registrations/bans")
    alerts = await gateway.api("GET", "/api/v1/alerts")
    events = (await gateway.api("GET", "/api/v1/events?limit=10000"))["events"]
    started = max(place for place, row in enumerate(events) if row["kind"] == "started")
    scaling = await gateway.api("GET", "/api/v1/scaling")
    return await shared(gateway) | {
        "registrations": [
            picked(row, "id", "state", "email", "url", "node", "created_at")
            for row in registrations["registrations"]
        ],
        "registration bans": [picked(row, "subject", "reason") for row in bans["bans"]],
        "silences": [picked(row, "rule", "subject", "until", "reason") for row in alerts["silences"]],
        "events": [picked(row, "id", "at", "kind", "subject", "text") for row in events[:started]],
        "started by scaling": [row["id"] for pool in scaling["pools"] for row in pool["own"]],
        "password": await _may_log_in(gateway, PASSWORD),
    }


async def shared(gateway: Gateway) -> dict[str, Any]:
    """The part of it that a gateway on Consul has too."""
    policy = await gateway.api("GET", "/api/v1/policies/iri")
    fields = ("id", "url", "kind", "pool", "weight", "maxconn", "intent", "tls_verify", "address", "options")
    nodes = await gateway.nodes()
    return {"nodes": [picked(row, *fields) for row in nodes.values()], "policy": policy["document"]}


def picked(row: Mapping[str, Any], *names: str) -> dict[str, Any]:
    return {name: row[name] for name in names}


async def _may_log_in(gateway: Gateway, password: str) -> bool:
    place = f"http://{gateway.admin}"
    async with (
        aiohttp.ClientSession(headers={"Origin": place}) as browser,
        browser.post(f"{place}/ui/login", data={"password": password}, allow_redirects=False) as answer,
    ):
        return answer.status == 303


def keys_of(agent: ConsulAgent) -> dict[str, str]:
    """All keys of nodegate in Consul, their values as Consul's API has them: base64."""
    return {row["Key"]: row["Value"] for row in agent.get("/v1/kv/nodegate/?recurse")}


def as_text(document: object) -> str:
    """A document as it is kept here: one that can be read, and compared by lines."""
    return json.dumps(document, indent=1, sort_keys=True) + "\n"
