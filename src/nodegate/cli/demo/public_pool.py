"""The chapters about a public pool of IRI nodes: a volunteer who lies, and the attack of January 2018."""

from __future__ import annotations

import html
import re
import time
from itertools import cycle
from typing import Any

import aiohttp

from nodegate.cli.demo.environment import TIMEOUT, Stage, until
from nodegate.cli.demo.mailbox import Mailbox
from nodegate.errors import Unavailable
from nodegate.lab.faults import FaultName
from nodegate.lab.iri.tangle import OLD_REFERENCE
from nodegate.lab.load import IRI_HEADERS
from nodegate.lab.process import LabNode
from nodegate.views.models import NodeDetail

WALLET_ADDRESSES = tuple(f"127.0.1.{number}" for number in range(1, 255))
ATTACKER_ADDRESS = "127.0.2.1"
CALLS_PER_POLL = 10
BALANCE_CALL = {"command": "getBalances", "addresses": ["A" * 81], "threshold": 100}
TRUE_BALANCES = ["0"]

STALL_COMMAND = "getTransactionsToApprove"
STALL_CALL = {"command": STALL_COMMAND, "depth": 3, "reference": OLD_REFERENCE}


async def lying_volunteer(stage: Stage) -> None:
    node = await stage.lab.remote.add("iri", name="volunteer")
    name = await _join(stage, node)
    await stage.lab.remote.fault(node.id, FaultName.WRONG_STATE)
    began = time.monotonic()
    lies = await _lies_until_suspended(stage, name)
    detail = await stage.gateway.call_api(lambda client: client.call(NodeDetail, "GET", f"nodes/{name}"))
    if detail.suspension is None:
        raise Unavailable(f"{name} is suspended without evidence")
    stage.report(
        "the volunteer lies",
        f"an audit suspends it after {lies} false balances: {detail.suspension.difference}",
        time.monotonic() - began,
    )


async def _join(stage: Stage, node: LabNode) -> str:
    """Register `node` on the registration page, wait until it serves, and return its id."""
    assert stage.mailbox is not None
    began = time.monotonic()
    await register(stage.gateway.page_url, node, stage.mailbox)

    async def serving() -> list[str]:
        rows = await stage.gateway.nodes()
        return [row.id for row in rows.values() if row.url == node.url and row.serving]

    (name,) = await stage.until(serving, bool, "the volunteer's node to serve")
    stage.report(
        "a volunteer joins",
        f"it registered at {stage.gateway.page_url}, confirmed by mail, and serves",
        time.monotonic() - began,
    )
    return name


async def _lies_until_suspended(stage: Stage, name: str) -> int:
    """Request balances until the gateway suspends the lying node `name`, and return the number of false responses.

    The gateway spot-checks responses at its usual rate, so this takes a few dozen lies. Only one call is in flight, so
    that a busy machine is not overloaded.
    """
    wallets = cycle(WALLET_ADDRESSES)
    wallet = next(wallets)
    lies = 0

    async def read_balances() -> None:
        nonlocal wallet, lies
        for _ in range(CALLS_PER_POLL):
            response, body = await _call(stage, BALANCE_CALL, wallet)
            if not response.ok:
                raise Unavailable(f"a wallet's request failed with {response.status}: {body}")
            if body["balances"] == TRUE_BALANCES:
                # Switch to another client address, because sticky sessions keep this one on an honest node.
                wallet = next(wallets)
            else:
                lies += 1

    await until(
        stage.gateway.nodes,
        lambda rows: rows[name].suspended and not rows[name].serving,
        "an audit to suspend the volunteer",
        stage.gateway.raise_if_exited,
        read_balances,
    )
    return lies


async def attack_of_2018(stage: Stage) -> None:
    response, _ = await _call(stage, STALL_CALL, ATTACKER_ADDRESS)
    rule = response.headers.get("X-Nodegate-Rule")
    reached = [node["id"] for node in await stage.lab.remote.nodes() if STALL_COMMAND in node["requests"]]
    if reached:
        raise Unavailable(f"the attack reached {', '.join(reached)}")
    stage.report(
        "the attack of 2018",
        f"the call that stalled IOTA's public nodes gets {response.status} ({rule}), and reaches no node",
    )


async def _call(stage: Stage, call: object, client_address: str) -> tuple[aiohttp.ClientResponse, Any]:
    """Return the gateway's response and its JSON body."""
    connector = aiohttp.TCPConnector(local_addr=(client_address, 0))
    try:
        async with (
            aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(TIMEOUT)) as session,
            session.post(stage.gateway.url, json=call, headers=IRI_HEADERS) as response,
        ):
            return response, await response.json()
    except (aiohttp.ClientError, TimeoutError) as error:
        raise Unavailable(f"a call to the gateway failed: {error}") from error


# Registers a node as its owner would in a browser: the form, the link in the mail, and the button.

OWNER = "volunteer@example.org"
FORM_ATTEMPTS = 5
"""Attempts to submit the form. The page checks the node with a fixed timeout, which a busy machine can exceed."""

_FORM_TOKEN = re.compile(r'name="form" value="([^"]+)"')
_CONFIRMATION_LINK = re.compile(r"http://\S+/confirm/\S+")
MAX_QUOTED_CHARS = 400


async def register(page_url: str, node: LabNode, mailbox: Mailbox) -> None:
    """Register `node` and confirm it with the mailed link. Raises Unavailable if the page rejects the node."""

    async def links() -> list[str]:
        return _CONFIRMATION_LINK.findall("\n".join(mailbox.texts))

    cookies = aiohttp.CookieJar(unsafe=True)  # accept cookies from an IP address
    async with aiohttp.ClientSession(cookie_jar=cookies, timeout=aiohttp.ClientTimeout(TIMEOUT)) as browser:
        for attempt in range(1, FORM_ATTEMPTS + 1):
            try:
                await _submit(browser, f"{page_url}/", email=OWNER, place=node.url, kind=node.kind)
                break
            except Unavailable:
                if attempt == FORM_ATTEMPTS:
                    raise
        found = await until(links, bool, "the confirmation mail")
        await _submit(browser, found[-1])


async def _submit(browser: aiohttp.ClientSession, url: str, **fields: str) -> None:
    """Load a form for its CSRF token and cookie, and send it."""
    try:
        async with browser.get(url) as response:
            token = _FORM_TOKEN.search(await _read_page(response))
        if token is None:
            raise Unavailable("the registration page has no form")
        async with browser.post(url, data={"form": token[1], **fields}) as response:
            await _read_page(response)
    except (aiohttp.ClientError, TimeoutError) as error:
        raise Unavailable(f"the registration page does not respond: {error}") from error


async def _read_page(response: aiohttp.ClientResponse) -> str:
    page = await response.text()
    if not response.ok:
        text = " ".join(html.unescape(re.sub(r"<[^>]*>", " ", page)).split())
        raise Unavailable(f"the registration page responds with {response.status}: {text[:MAX_QUOTED_CHARS]}")
    return page
