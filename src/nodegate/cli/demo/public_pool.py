"""The chapters about a public pool of IRI nodes: a volunteer who lies, and the attack of January 2018."""

from __future__ import annotations

import json
import time
from dataclasses import replace

import aiohttp

from nodegate.cli.demo.environment import TIMEOUT, Stage
from nodegate.cli.demo.registration import register
from nodegate.common.errors import Unavailable
from nodegate.core.views.models import NodeDetail
from nodegate.tools.lab.faults import FaultName
from nodegate.tools.lab.load import IRI_HEADERS, Load
from nodegate.tools.lab.remote import LabNode
from nodegate.tools.lab.tangle import OLD_REFERENCE

WALLETS = 100
"""Enough that sticky sessions give the volunteer some."""
BALANCES_PER_SECOND = 300.0
"""Audits keep their usual sampling rate, so it takes some dozens of lies to catch one."""
BALANCE_CALL = {"command": "getBalances", "addresses": ["A" * 81], "threshold": 100}
TRUE_BALANCE = b'"balances":["0"]'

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
    """Return the id that the registration page gives the node."""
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
    """Let wallets read a balance, and count the false ones that they get."""
    options = replace(
        stage.load.options,
        bodies=(json.dumps(BALANCE_CALL).encode(),),
        connections=WALLETS,
        rate=BALANCES_PER_SECOND,
        expect=TRUE_BALANCE,
    )
    async with Load(options) as wallets:
        await stage.node(name, lambda row: row.suspended and not row.serving, "to be suspended")
    failed = wallets.report().failed
    lies = failed.pop("unexpected", 0)
    if failed:
        raise Unavailable(f"wallets' requests failed: {dict(failed)}")
    return lies


async def attack_of_2018(stage: Stage) -> None:
    try:
        async with aiohttp.request(
            "POST",
            stage.gateway.url,
            json=STALL_CALL,
            headers=IRI_HEADERS,
            timeout=aiohttp.ClientTimeout(TIMEOUT),
        ) as response:
            rule = response.headers.get("X-Nodegate-Rule")
    except (aiohttp.ClientError, TimeoutError) as error:
        raise Unavailable(f"the gateway did not respond to the attack: {error}") from error
    reached = [node["id"] for node in await stage.lab.remote.nodes() if STALL_COMMAND in node["requests"]]
    if reached:
        raise Unavailable(f"the attack reached {', '.join(reached)}")
    stage.report(
        "the attack of 2018",
        f"the call that stalled IOTA's public nodes gets {response.status} ({rule}), and reaches no node",
    )
